"""
Database snapshot transfers between members, each on a dedicated connection.

The sender writes the Raft snapshot message, the data chunks, then the length and checksum.  The receiver
acknowledges once the snapshot is durable.  Raft restarts an interrupted transfer from the beginning, because
the database has changed in the meantime.
"""

import struct
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.interfaces import IReactorTime, IStreamClientEndpoint
from twisted.internet.protocol import Factory
from twisted.python.failure import Failure

from twistedetcd.errors import EtcdError, MemberError
from twistedetcd.interfaces import IImage, IImageSink, IRaftReceiver
from twistedetcd.peers.limits import (
    SNAPSHOT_ACK_TIMEOUT_SECONDS,
    PeerConnectionLimits,
)
from twistedetcd.peers.native.connection import CloseReason, ConnectionOwner, PeerConnection
from twistedetcd.peers.native.frames import FrameError, FrameKind, Hello, frame
from twistedetcd.peers.snapshot_pump import SnapshotPump
from twistedetcd.raft.types import Message
from twistedetcd.util.checksum import crc32c
from twistedetcd.util.log_limit import LogLimiter
from twistedetcd.util.logger import Logger
from twistedetcd.util.timer import Timer
from twistedetcd.util.tracebacks import drop_traceback
from twistedetcd.wire import decode_message, encode_message

_SNAPSHOT_TRAILER_STRUCT = struct.Struct(">QI")
_log = Logger()


class OutgoingSnapshot(ConnectionOwner):
    """
    The sending side of a database snapshot transfer.

    Args:
        clock: Schedules writes and timeouts.
        endpoint: The peer's endpoint.
        local_hello: This member's `Hello`.
        limits: The frame size limit and read timeout.
        message: The Raft snapshot message.
        db_snapshot: The database snapshot.
        validate_peer_hello: Validates the peer's handshake; see `ConnectionOwner.greet`.
        on_done: Called once with this transfer, whether it succeeded, and the reason if it failed.
    """

    def __init__(
        self,
        clock: IReactorTime,
        endpoint: IStreamClientEndpoint,
        local_hello: Hello,
        limits: PeerConnectionLimits,
        message: Message,
        db_snapshot: IImage,
        validate_peer_hello: Callable[[Hello], None],
        on_done: Callable[[OutgoingSnapshot, bool, str], None],
    ) -> None:
        self.member = message.to
        self._raft_message = message
        self._db_snapshot = db_snapshot
        self._validate_peer_hello = validate_peer_hello
        self._on_transfer_finished: Callable[[OutgoingSnapshot, bool, str], None] | None = on_done
        self._pump = SnapshotPump(clock, db_snapshot, self)
        self._sent_bytes = self._running_crc = 0
        self._ack_timer = Timer(clock)
        self._connection = connection = PeerConnection(self, clock, limits, local_hello)
        self._protocol_factory = Factory.forProtocol(lambda: connection)
        self._protocol_factory.noisy = False
        self._endpoint = endpoint
        self._pending_dial: Deferred[Any] | None = None

    def start(self) -> None:
        """Connect to the peer.  The endpoint may fail synchronously, which ends the transfer."""
        self._pending_dial = dialing = self._endpoint.connect(self._protocol_factory)
        dialing.addCallbacks(self._on_connected, self._on_connect_failure)

    def _on_connected(self, _: object) -> None:
        self._pending_dial = None
        if self._on_transfer_finished is None:
            self._connection.disconnect(CloseReason("stopped", "connection is no longer needed"))

    def _on_connect_failure(self, failure: Failure) -> None:
        self._pending_dial = None
        self.end_transfer(False, failure.getErrorMessage())
        self._release_connection()
        drop_traceback(failure)

    def greet(self, connection: PeerConnection, theirs: Hello) -> None:
        self._validate_peer_hello(theirs)

    def opened(self, connection: PeerConnection) -> None:
        connection.send([frame(FrameKind.SNAPSHOT_START, encode_message(self._raft_message))])
        self._pump.resume()

    def on_send_queue_drained(self, connection: PeerConnection) -> None:
        self._pump.resume()

    @property
    def is_blocked(self) -> bool:
        """Whether the connection takes no more data for now."""
        return self._connection.is_blocked or self._connection.is_closing

    def send_data(self, parts: list[bytes]) -> None:
        """Send one frame of snapshot data."""
        for part in parts:
            self._sent_bytes += len(part)
            self._running_crc = crc32c(part, self._running_crc)
        self._connection.send([frame(FrameKind.SNAPSHOT_CHUNK, *parts)])

    def send_end(self) -> None:
        """Send the length and checksum, and wait for the acknowledgement."""
        trailer = _SNAPSHOT_TRAILER_STRUCT.pack(self._sent_bytes, self._running_crc)
        self._ack_timer.start(SNAPSHOT_ACK_TIMEOUT_SECONDS, self._on_ack_timeout)
        self._connection.send([frame(FrameKind.SNAPSHOT_END, trailer)])

    def on_read_failed(self, reason: str) -> None:
        """End the transfer after the data that was sent."""
        self.end_transfer(False, reason, flush=True)

    def _on_ack_timeout(self) -> None:
        self.end_transfer(
            False, f"peer did not acknowledge the snapshot within {SNAPSHOT_ACK_TIMEOUT_SECONDS:g} s"
        )

    def taken(self, connection: PeerConnection, kind: FrameKind, body: bytes) -> None:
        if kind is FrameKind.SNAPSHOT_ACK:
            self.end_transfer(True, "")
        elif kind is FrameKind.SNAPSHOT_REJECTED:
            self.end_transfer(False, body.decode(errors="replace"))
        else:
            raise FrameError(f"unexpected {kind.name} frame while sending a snapshot")

    def lost(self, connection: PeerConnection, why: CloseReason | Failure) -> None:
        self.end_transfer(False, why.text if isinstance(why, CloseReason) else why.getErrorMessage())
        self._release_connection()

    def _release_connection(self) -> None:
        """Break the reference cycles, which would keep the snapshot's buffers until a garbage collection."""
        self._connection.owner = ConnectionOwner()  # It ignores the late events of an ended transfer.
        self._connection.factory = None

    def end_transfer(self, delivered: bool, reason: str, flush: bool = False) -> None:
        """End the transfer (idempotent).  With ``flush``, flush written data before closing."""
        on_done, self._on_transfer_finished = self._on_transfer_finished, None
        if on_done is None:
            return
        self._pump.stop()
        self._ack_timer.stop()
        if self._pending_dial is not None:
            self._pending_dial.cancel()
        elif not self._connection.is_closing:
            self._connection.disconnect(CloseReason("stopped", reason or "snapshot transfer finished"), flush)
        self._db_snapshot.close()
        on_done(self, delivered, reason)

    def when_connection_closed(self) -> Deferred[None]:
        """Return a Deferred that fires once the connection is closed."""
        return succeed(None) if self._pending_dial is not None else self._connection.when_connection_closed()


class IncomingSnapshot(ConnectionOwner):
    """
    The receiving side of a database snapshot transfer.

    Args:
        receiver: Stores the snapshot.
        member: The sender's member ID.
        log_limiter: Suppresses duplicate log messages.
        on_closed: Called with this transfer when its connection closes.
    """

    def __init__(
        self,
        receiver: IRaftReceiver,
        member: int,
        log_limiter: LogLimiter,
        on_closed: Callable[[IncomingSnapshot], None],
    ) -> None:
        self._log_limiter = log_limiter
        self.member = member
        self._raft_receiver = receiver
        self._on_connection_closed = on_closed
        self._snapshot_sink: IImageSink | None = None
        self._connection: PeerConnection | None = None
        self._received_bytes = self._running_crc = 0
        self._has_received_end_frame = False

    def greet(self, connection: PeerConnection, theirs: Hello) -> Hello | None:
        raise AssertionError("the transport has already completed the handshake")

    def opened(self, connection: PeerConnection) -> None:
        self._connection = connection
        connection.expect_bulk_data()

    def taken(self, connection: PeerConnection, kind: FrameKind, body: bytes) -> None:
        if self._has_received_end_frame or kind is FrameKind.PING:
            return  # ignore frames that were in flight when we replied
        if kind is FrameKind.SNAPSHOT_START and self._snapshot_sink is None:
            try:
                self._snapshot_sink = self._raft_receiver.receive_snapshot(_decode_raft_message(body))
            except (EtcdError, MemberError, OSError) as error:
                self._reject_snapshot(str(error))
        elif self._snapshot_sink is None or kind not in (FrameKind.SNAPSHOT_CHUNK, FrameKind.SNAPSHOT_END):
            raise FrameError(f"unexpected {kind.name} frame while receiving a snapshot")
        elif kind is FrameKind.SNAPSHOT_CHUNK:
            self._write_chunk(self._snapshot_sink, body)
        else:
            self._verify_and_store_snapshot(self._snapshot_sink, body)

    def _write_chunk(self, sink: IImageSink, body: bytes) -> None:
        self._received_bytes += len(body)
        self._running_crc = crc32c(body, self._running_crc)
        try:
            has_capacity = sink.write(body)
        except (EtcdError, MemberError, OSError) as error:
            self._snapshot_sink = None  # a failed write aborts the sink
            self._reject_snapshot(str(error))
            drop_traceback(error)
        else:
            if has_capacity is not None and self._connection is not None:
                self._connection.pause_reading(has_capacity)

    def _verify_and_store_snapshot(self, sink: IImageSink, body: bytes) -> None:
        if len(body) != _SNAPSHOT_TRAILER_STRUCT.size or _SNAPSHOT_TRAILER_STRUCT.unpack(body) != (
            self._received_bytes,
            self._running_crc,
        ):
            raise FrameError("received snapshot is corrupt: length or checksum mismatch")
        self._has_received_end_frame = True
        self._snapshot_sink = None
        maybeDeferred(sink.finish).addCallbacks(self._on_snapshot_stored, self._on_storage_failure)

    def _on_snapshot_stored(self, _: None) -> None:
        self._send_reply_frame(frame(FrameKind.SNAPSHOT_ACK))

    def _on_storage_failure(self, failure: Failure) -> None:
        if not failure.check(EtcdError, MemberError, OSError):
            _log.failure("unexpected error while storing a received database snapshot", failure)
        self._reject_snapshot(failure.getErrorMessage())
        drop_traceback(failure)

    def _reject_snapshot(self, reason: str) -> None:
        if self._log_limiter.should_log(f"{self.member:x}", reason):
            _log.warn(
                "rejected database snapshot from member {peer}: {reason}",
                peer=f"{self.member:x}",
                reason=reason,
            )
        self._has_received_end_frame = True
        self._send_reply_frame(frame(FrameKind.SNAPSHOT_REJECTED, reason.encode()))

    def _send_reply_frame(self, data: bytes) -> None:
        if self._connection is not None and not self._connection.is_closing:
            self._connection.send([data])

    def lost(self, connection: PeerConnection, why: CloseReason | Failure) -> None:
        sink, self._snapshot_sink = self._snapshot_sink, None
        self._connection = None  # It refers to this transfer.
        if sink is not None:
            sink.abort()
        self._on_connection_closed(self)

    def disconnect(self, why: CloseReason) -> None:
        """Close the connection.  A fully received snapshot is still processed."""
        if self._connection is not None:
            self._connection.disconnect(why)


def _decode_raft_message(body: bytes) -> Message:
    try:
        return decode_message(body)
    except ValueError as error:
        raise FrameError(f"cannot decode Raft message: {error}") from error
