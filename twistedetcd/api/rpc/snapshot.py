"""
Maintenance.Snapshot: streams a database snapshot that etcd's tools can verify and restore.

At most one batch is produced per reactor iteration, after the previous one has been sent. A stalled client
therefore holds one batch in memory and blocks no other client.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import Any, NoReturn

from twisted.internet.defer import CancelledError, Deferred, DeferredSemaphore
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedetcd.api.long_running import LongRunningCall, long_running
from twistedetcd.api.security.access import Access
from twistedetcd.errors import BackendError, SnapshotBrokenOffError
from twistedetcd.interfaces import IImage
from twistedetcd.pb.rpc_pb2 import SnapshotRequest, SnapshotResponse
from twistedetcd.protocols.grpc import Method
from twistedetcd.server.member import EtcdServer

ACTIVE_DOWNLOADS_MAX = 4  # concurrent snapshots; each holds a backend reader
SLOT_WAIT_SECONDS = 60.0  # how long a further request waits, since a download can stall indefinitely
READ_BATCH_BYTES = 128 * 1024  # batch size; may be exceeded by one backend chunk
SNAPSHOT_BYTES_PER_MESSAGE = 32 * 1024  # snapshot bytes per message, as in etcd


class SnapshotAPI:
    """The handler of the Snapshot RPC."""

    _log = Logger()

    def __init__(self, member: EtcdServer, access: Access) -> None:
        self._member = member
        self._authorizer = access
        self._download_semaphore = DeferredSemaphore(ACTIVE_DOWNLOADS_MAX)

    def build_grpc_method(self) -> Method:
        return long_running(self._member, SnapshotRequest, self.snapshot, keep_status_code=True)

    async def snapshot(self, call: LongRunningCall, request: Any) -> bytes:
        """
        Stream a snapshot of the current database.

        Returns:
            The last message, with the digest of the file.

        Raises:
            TooManyRequestsError: `ACTIVE_DOWNLOADS_MAX` snapshots remained in flight for `SLOT_WAIT_SECONDS`.
            SnapshotBrokenOffError: The backend failed.
            StoppedError: The member stops.
            CancelledError: The client has gone.
            EtcdError: The caller lacks the root role.
        """
        await self._authorizer.when_authorized(call.call, self._authorizer.auth.check_root_role)
        if call.call.done:
            raise CancelledError
        slot = self._download_semaphore.acquire().addTimeout(
            SLOT_WAIT_SECONDS, self._member.clock, self._refuse_download
        )
        call.on_abandoned = slot.cancel
        await slot
        sending = Deferred.fromCoroutine(self._stream_snapshot(call))
        call.on_abandoned = sending.cancel
        try:
            return await sending
        except BackendError as error:
            self._log.warn("failed to send database snapshot to client: {error}", error=error)
            raise SnapshotBrokenOffError from error
        finally:
            self._download_semaphore.release()

    def _refuse_download(self, result: object, seconds: float) -> NoReturn:
        raise self._member.overload_rejections.refuse("snapshot_downloads")

    async def _stream_snapshot(self, call: LongRunningCall) -> bytes:
        state, db_snapshot = await self._member.create_db_snapshot()
        start_time, version = self._member.clock.seconds(), self._member.cluster.storage_version
        size = db_snapshot.size_bytes
        try:
            self._log.info(
                "sending database snapshot to client at index {index}, {size} bytes",
                index=state.index,
                size=size,
            )
            digest = hashlib.sha256()
            sent = 0
            for batch in _split_into_batches(db_snapshot):
                digest.update(batch)
                for offset in range(0, len(batch), SNAPSHOT_BYTES_PER_MESSAGE):
                    blob = batch[offset : offset + SNAPSHOT_BYTES_PER_MESSAGE]
                    sent += len(blob)
                    queued_bytes = call.call.send(_encode_snapshot_response(blob, size - sent, version))
                if queued_bytes:
                    await call.when_send_queue_drained()
                await deferLater(self._member.clock, 0)
        finally:
            db_snapshot.close()
        self._member.snapshot_transfer.download_duration_histogram.add(
            self._member.clock.seconds() - start_time
        )
        self._log.info("sent database snapshot to client at index {index}", index=state.index)
        return _encode_snapshot_response(digest.digest(), 0, version)


def _split_into_batches(db_snapshot: IImage) -> Iterator[bytes]:
    """Split a snapshot into batches; all but the last are multiples of `SNAPSHOT_BYTES_PER_MESSAGE`."""
    batch = bytearray()
    for chunk in db_snapshot.chunks():
        batch += chunk
        if len(batch) >= READ_BATCH_BYTES:
            aligned_length = len(batch) - len(batch) % SNAPSHOT_BYTES_PER_MESSAGE
            yield bytes(batch[:aligned_length])
            del batch[:aligned_length]
    if batch:
        yield bytes(batch)


def _encode_snapshot_response(blob: bytes, remaining_bytes: int, version: str) -> bytes:
    response = SnapshotResponse(blob=blob, remaining_bytes=remaining_bytes, version=version)
    return response.SerializeToString()
