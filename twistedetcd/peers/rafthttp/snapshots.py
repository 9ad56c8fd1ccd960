"""
Database snapshot transfers: one POST whose body is the Raft message followed by the database file.

The body has no length or checksum.  HTTP framing reveals truncation, and the sink verifies the file.
"""

from __future__ import annotations

from collections.abc import Iterator

import h11
from twisted.internet.defer import maybeDeferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.errors import EtcdError, MemberError
from twistedetcd.interfaces import IImage, IImageSink, IRaftReceiver
from twistedetcd.peers.limits import (
    SNAPSHOT_ACK_TIMEOUT_SECONDS,
    SNAPSHOT_CHUNK_BYTES,
    SNAPSHOT_CHUNK_FILL_SECONDS_MAX,
)
from twistedetcd.peers.rafthttp.client import ClientConnection, Request, Response
from twistedetcd.peers.rafthttp.codec import RaftStreamDecoder, StreamType, encode
from twistedetcd.peers.rafthttp.headers import RequestRejectedError
from twistedetcd.peers.rafthttp.server import ServerConnection
from twistedetcd.raft.types import Message, MessageType
from twistedetcd.util.timer import Timer

SNAPSHOT_PATH = "/raft/snapshot"
_STORAGE_ERRORS = (EtcdError, MemberError, OSError)
_log = Logger()


class SnapshotUpload:
    """Sends a snapshot on a dedicated connection, one piece per reactor iteration while the peer keeps up."""

    def __init__(self, clock: IReactorTime, connection: ClientConnection, image: IImage) -> None:
        self._clock = clock
        self._next_chunk_timer = Timer(clock)
        self._connection = connection
        self._unsent_chunks = self._read_chunks(image)

    async def send(self, message: Message) -> Response:
        """Return the peer's response, or raise ``HTTPRequestError``.  The connection is closed either way."""
        connection = self._connection
        request = Request("POST", SNAPSHOT_PATH, None, {"content-type": "application/octet-stream"})
        response = connection.request(request)
        connection.send_body(encode(StreamType.MESSAGE, message))
        self._next_chunk_timer.start(0, self._send_chunk)
        connection.on_send_queue_drained = self._schedule_next_chunk
        try:
            return await response
        finally:
            connection.close("snapshot transfer ended")
            self._next_chunk_timer.stop()

    def _read_chunks(self, image: IImage) -> Iterator[bytes]:
        chunk, deadline = bytearray(), self._clock.seconds() + SNAPSHOT_CHUNK_FILL_SECONDS_MAX
        for block in image.chunks():
            chunk += block
            if len(chunk) >= SNAPSHOT_CHUNK_BYTES or self._clock.seconds() > deadline:
                yield bytes(chunk)
                chunk, deadline = bytearray(), self._clock.seconds() + SNAPSHOT_CHUNK_FILL_SECONDS_MAX
        yield bytes(chunk)

    def _schedule_next_chunk(self) -> None:
        if not self._next_chunk_timer.is_pending:
            self._next_chunk_timer.start(0, self._send_chunk)

    def _send_chunk(self) -> None:
        connection = self._connection
        if connection.is_blocked or not connection.open:
            return
        try:
            chunk = next(self._unsent_chunks, None)
        except _STORAGE_ERRORS as error:
            connection.close(f"cannot read the database snapshot: {error}", flush=True)
            return
        if chunk is None:
            connection.on_send_queue_drained = lambda: None
            connection.set_close_timeout(SNAPSHOT_ACK_TIMEOUT_SECONDS)
            connection.send(h11.EndOfMessage())
            return
        if chunk:  # an empty chunk would end the body
            connection.send_body(chunk)
        self._schedule_next_chunk()


class SnapshotBodySink:
    """Writes the body of a snapshot request to the member's sink, and responds once it is durable."""

    def __init__(self, connection: ServerConnection, receiver: IRaftReceiver, bytes_max: int) -> None:
        self._connection = connection
        self._raft_receiver = receiver
        self._raft_message_decoder = RaftStreamDecoder(StreamType.MESSAGE, bytes_max)
        self._snapshot_sink: IImageSink | None = None

    def write(self, data: bytes) -> None:
        try:
            if self._snapshot_sink is not None:
                self._snapshot_sink.write(data)
            elif (message := self._decode_leading_raft_message(data)) is not None:
                self._snapshot_sink = sink = self._raft_receiver.receive_snapshot(message)
                sink.write(self._raft_message_decoder.unparsed_data)
        except _STORAGE_ERRORS as error:
            self._snapshot_sink = None  # a failed write aborts the sink
            raise _build_storage_failure_error(str(error)) from error

    def _decode_leading_raft_message(self, data: bytes) -> Message | None:
        try:
            message = next(self._raft_message_decoder.receive(data), None)
        except ValueError as error:
            raise RequestRejectedError(400, f"cannot decode Raft message: {error}") from error
        if message is not None and message.type is not MessageType.SNAP:
            raise RequestRejectedError(400, "snapshot request does not start with a snapshot message")
        return message

    def end(self) -> None:
        if self._snapshot_sink is None:
            raise RequestRejectedError(400, "snapshot request ends within its Raft message")
        maybeDeferred(self._snapshot_sink.finish).addCallbacks(
            lambda _: self._connection.respond(204), self._on_storage_failure
        )

    def _on_storage_failure(self, failure: Failure) -> None:
        if not failure.check(*_STORAGE_ERRORS):
            _log.failure("unexpected error while storing a received database snapshot", failure)
        self._connection.reject(_build_storage_failure_error(failure.getErrorMessage()))

    def abort(self) -> None:
        if self._snapshot_sink is not None:
            self._snapshot_sink.abort()


def _build_storage_failure_error(reason: str) -> RequestRejectedError:
    return RequestRejectedError(500, f"cannot store the database snapshot: {reason}")
