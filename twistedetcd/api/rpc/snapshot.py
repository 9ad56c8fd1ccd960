"""
Maintenance.Snapshot: the store as one file, which etcd's tools keep, check and restore.

The client sets the pace: the next share of the file is made once all of the last one has gone out, and not
before the next turn of the reactor.  So a client that does not read costs one share, and holds up no other.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedetcd.api.long_running import LongRunningCall, lasting
from twistedetcd.api.security.access import Access
from twistedetcd.errors import BackendError, SnapshotBrokenOffError, TooManyRequestsError
from twistedetcd.interfaces import IImage
from twistedetcd.pb.rpc_pb2 import SnapshotRequest, SnapshotResponse
from twistedetcd.protocols.grpc import Method
from twistedetcd.server.member import EtcdServer

SNAPSHOTS_MAX = 4  # at the same time, each with a reader of the engine, beyond which more are refused
SHARE_BYTES = 128 * 1024  # of a snapshot in one turn, and at most so much more as a chunk of the image has
MESSAGE_BYTES = 32 * 1024  # of the file in one message, as etcd cuts it


class SnapshotAPI:
    """
    Sends snapshots of one member to clients.

    Args:
        member: The member.
        access: Lets callers through.
    """

    _log = Logger()

    def __init__(self, member: EtcdServer, access: Access) -> None:
        self._member = member
        self._access = access
        self._under_way = 0

    def method(self) -> Method:
        """Snapshot."""
        return lasting(self._member, SnapshotRequest, self.snapshot, keep_code=True)

    async def snapshot(self, call: LongRunningCall, request: Any) -> bytes:
        """
        Send the store as it is now.

        Returns:
            The last message, with the digest of the file.

        Raises:
            TooManyRequestsError: `SNAPSHOTS_MAX` snapshots are under way.
            SnapshotBrokenOffError: The engine refused.
            StoppedError: The member stops.
            CancelledError: The client has gone.
            EtcdError: The caller may not see all keys.
        """
        await self._access.admission(call.call, self._access.auth.check_root)
        if self._under_way >= SNAPSHOTS_MAX:
            raise TooManyRequestsError
        self._under_way += 1
        sending = Deferred.fromCoroutine(self._send(call))
        call.on_gone = sending.cancel
        try:
            return await sending
        except BackendError as error:
            self._log.warn("A snapshot broke off: {error}", error=error)
            raise SnapshotBrokenOffError from error
        finally:
            self._under_way -= 1

    async def _send(self, call: LongRunningCall) -> bytes:
        state, image = await self._member.image()
        began, version = self._member.clock.seconds(), self._member.cluster.storage_version
        size = image.size_bytes
        try:
            self._log.info(
                "Send a client the snapshot at {index}, {size} bytes", index=state.index, size=size
            )
            digest = hashlib.sha256()
            sent = 0
            for share in _shares(image):
                digest.update(share)
                for at in range(0, len(share), MESSAGE_BYTES):
                    blob = share[at : at + MESSAGE_BYTES]
                    sent += len(blob)
                    waiting = call.call.send(_message(blob, size - sent, version))
                if waiting:
                    await call.gone_out()
                await deferLater(self._member.clock, 0)
        finally:
            image.close()
        self._member.exchange.streamed.add(self._member.clock.seconds() - began)
        self._log.info("Sent a client the snapshot at {index}", index=state.index)
        return _message(digest.digest(), 0, version)


def _shares(image: IImage) -> Iterator[bytes]:
    """Cut an image into shares, one for each turn; all but the last consist of whole messages."""
    share = bytearray()
    for chunk in image.chunks():
        share += chunk
        if len(share) >= SHARE_BYTES:
            whole = len(share) - len(share) % MESSAGE_BYTES
            yield bytes(share[:whole])
            del share[:whole]
    if share:
        yield bytes(share)


def _message(blob: bytes, remaining_bytes: int, version: str) -> bytes:
    response = SnapshotResponse(blob=blob, remaining_bytes=remaining_bytes, version=version)
    return response.SerializeToString()
