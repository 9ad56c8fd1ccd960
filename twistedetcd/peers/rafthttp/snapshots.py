"""
Database snapshot transfers: one POST whose body is the Raft message followed by the database file.

The body has no length or checksum.  HTTP framing reveals truncation, and the sink verifies the file.
"""

import h11
from twisted.internet.defer import maybeDeferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.errors import EtcdError, MemberError
from twistedetcd.interfaces import IImage, IImageSink, IRaftReceiver
from twistedetcd.peers.limits import (
    SNAPSHOT_ACK_TIMEOUT_SECONDS,
)
from twistedetcd.peers.rafthttp.client import ClientConnection, Request, Response
from twistedetcd.peers.rafthttp.codec import RaftStreamDecoder, StreamType, encode
from twistedetcd.peers.rafthttp.headers import RequestRejectedError
from twistedetcd.peers.rafthttp.server import ServerConnection
from twistedetcd.peers.snapshot_pump import SnapshotPump
from twistedetcd.raft.types import Message, MessageType
from twistedetcd.util.logger import Logger
from twistedetcd.util.tracebacks import drop_traceback

SNAPSHOT_PATH = "/raft/snapshot"
_STORAGE_ERRORS = (EtcdError, MemberError, OSError)
_log = Logger()


class SnapshotUpload:
    """Sends a snapshot on a dedicated connection."""

    def __init__(self, clock: IReactorTime, connection: ClientConnection, image: IImage) -> None:
        self._connection = connection
        self._pump = SnapshotPump(clock, image, self)

    async def send(self, message: Message) -> Response:
        """Return the peer's response, or raise ``HTTPRequestError``.  The connection is closed either way."""
        connection = self._connection
        request = Request("POST", SNAPSHOT_PATH, None, {"content-type": "application/octet-stream"})
        response = connection.request(request)
        connection.send_body(encode(StreamType.MESSAGE, message))
        self._pump.resume()
        connection.on_send_queue_drained = self._pump.resume
        try:
            return await response
        finally:
            connection.close("snapshot transfer ended")
            self._pump.stop()

    @property
    def is_blocked(self) -> bool:
        """Whether the connection takes no more data for now."""
        return self._connection.is_blocked or not self._connection.open

    def send_data(self, parts: list[bytes]) -> None:
        """Send one chunk of the body."""
        self._connection.send_body(b"".join(parts))

    def send_end(self) -> None:
        """End the body, and wait for the response."""
        self._connection.set_close_timeout(SNAPSHOT_ACK_TIMEOUT_SECONDS)
        self._connection.send(h11.EndOfMessage())

    def on_read_failed(self, reason: str) -> None:
        """Close the connection after the data that was sent."""
        self._connection.close(reason, flush=True)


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
            drop_traceback(error)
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
        drop_traceback(failure)

    def abort(self) -> None:
        if self._snapshot_sink is not None:
            self._snapshot_sink.abort()


def _build_storage_failure_error(reason: str) -> RequestRejectedError:
    return RequestRejectedError(500, f"cannot store the database snapshot: {reason}")
