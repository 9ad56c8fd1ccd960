"""
Stop-and-wait transfer of database snapshots over the simulated network.

The sender sends the Raft snapshot message, the chunks, and an end marker.  The receiver acknowledges by
requesting the next chunk number.  Either side may abort at any time, and does so after an idle timeout.
"""

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from twisted.internet.defer import maybeDeferred, succeed
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from twistedetcd.errors import EtcdError, MemberError
from twistedetcd.interfaces import IImage, IImageSink, IRaftReceiver
from twistedetcd.raft.types import Message
from twistedetcd.testing.packets import Lane, Packet
from twistedetcd.util.logger import Logger
from twistedetcd.util.tracebacks import drop_traceback
from twistedetcd.wire import decode_message, encode_message

if TYPE_CHECKING:
    from twistedetcd.testing.peers import SimulatedTransport

TRANSFER_IDLE_TIMEOUT_SECONDS = 5.0
"""Idle timeout after which either side aborts a snapshot transfer."""

SNAPSHOT_SAVE_TIMEOUT_SECONDS = 30.0
"""Time allowed for the receiver to make a complete snapshot durable."""


class OutgoingSnapshots:
    """
    A member's outgoing snapshot transfers, at most one per peer.

    Args:
        transport: The member's transport.
        receiver: Notified of the outcome of each transfer.
    """

    def __init__(self, transport: SimulatedTransport, receiver: IRaftReceiver) -> None:
        self._transport = transport
        self._raft_receiver = receiver
        self._transfers_by_peer: dict[int, _OutgoingSnapshotTransfer] = {}
        self._last_transfer_id = 0

    def send(self, message: Message, image: IImage) -> None:
        """Start a snapshot transfer; it fails if the peer is unknown or already has one in flight."""
        transport = self._transport
        if message.to in self._transfers_by_peer or message.to not in transport.peers:
            image.close()
            transport.clock.callLater(0, self._report_snapshot_outcome, message.to, False)
            return
        self._last_transfer_id += 1
        # Transfer numbers must be unique across restarts, or the peer would treat them as duplicates.
        number = (int(transport.network.clock.seconds() * 1000) << 20) + self._last_transfer_id
        self._transfers_by_peer[message.to] = _OutgoingSnapshotTransfer(
            transport, message, image, number, self._on_transfer_ended
        )

    def _on_transfer_ended(self, outgoing: _OutgoingSnapshotTransfer, delivered: bool) -> None:
        del self._transfers_by_peer[outgoing.recipient]
        self._transport.clock.callLater(0, self._report_snapshot_outcome, outgoing.recipient, delivered)

    def _report_snapshot_outcome(self, member: int, delivered: bool) -> None:
        if self._transport.running:
            self._raft_receiver.snapshot_sent(member, delivered)

    def handle_packet(self, packet: Packet) -> None:
        """Dispatch a response from the receiving peer to its transfer."""
        outgoing = self._transfers_by_peer.get(packet.sender)
        if outgoing is not None and outgoing.transfer_id == packet.number:
            outgoing.handle_packet(packet)

    def abort(self, member: int) -> None:
        """Abort the transfer to a peer that was removed or has disconnected."""
        if member in self._transfers_by_peer:
            self._transfers_by_peer[member].end(False)

    def stop(self) -> None:
        """Abort all transfers without reporting their outcome."""
        sending, self._transfers_by_peer = self._transfers_by_peer, {}
        for outgoing in sending.values():
            outgoing.release_resources()


class _OutgoingSnapshotTransfer:
    """One outgoing snapshot transfer."""

    def __init__(
        self,
        transport: SimulatedTransport,
        message: Message,
        db_snapshot: IImage,
        transfer_id: int,
        transfer_ended_callback: Callable[[_OutgoingSnapshotTransfer, bool], None],
    ) -> None:
        self.recipient = message.to
        self.transfer_id = transfer_id
        self._transport = transport
        self._db_snapshot = db_snapshot
        self._chunk_iterator: Iterator[bytes] | None = None
        self._transfer_ended_callback = transfer_ended_callback
        self._current_chunk_number = 0
        self._idle_timer = transport.clock.callLater(TRANSFER_IDLE_TIMEOUT_SECONDS, self.end, False)
        transport.send_packet(
            self.recipient, Lane.STREAM, "image begins", encode_message(message), transfer_id
        )

    def handle_packet(self, packet: Packet) -> None:
        """Handle the peer's response: a request for the next chunk, an acceptance or a rejection."""
        if packet.kind == "image refused":
            self.end(False, notify=False)
        elif packet.kind == "image taken":
            self.end(True, notify=False)
        elif packet.kind == "image wanted" and packet.chunk_number == self._current_chunk_number + 1:
            self._current_chunk_number = packet.chunk_number
            self._send_next_chunk()

    def _send_next_chunk(self) -> None:
        try:
            if self._chunk_iterator is None:
                self._chunk_iterator = self._db_snapshot.chunks()
            chunk = next(self._chunk_iterator, None)
        except EtcdError, MemberError, OSError:
            self.end(False)
            return
        if chunk is None:
            self._idle_timer.reset(SNAPSHOT_SAVE_TIMEOUT_SECONDS)
            self._send_packet("image ends")
        else:
            self._idle_timer.reset(TRANSFER_IDLE_TIMEOUT_SECONDS)
            self._send_packet("image part", chunk)

    def _send_packet(self, kind: str, body: bytes = b"") -> None:
        self._transport.send_packet(
            self.recipient, Lane.STREAM, kind, body, self.transfer_id, self._current_chunk_number
        )

    def end(self, delivered: bool, notify: bool = True) -> None:
        """End the transfer; with ``notify``, send an abort to the peer."""
        if notify:
            self._send_packet("image given up")
        self.release_resources()
        self._transfer_ended_callback(self, delivered)

    def release_resources(self) -> None:
        """Cancel the idle timer and close the snapshot."""
        if self._idle_timer.active():
            self._idle_timer.cancel()
        self._chunk_iterator = None
        self._db_snapshot.close()


class IncomingSnapshots:
    """
    A member's incoming snapshot transfers, at most one per peer.

    Args:
        transport: The member's transport.
        receiver: Provides the sink for each snapshot.
    """

    def __init__(self, transport: SimulatedTransport, receiver: IRaftReceiver) -> None:
        self._transport = transport
        self._raft_receiver = receiver
        self._transfers_by_sender: dict[int, _IncomingSnapshotTransfer] = {}

    def handle_packet(self, packet: Packet) -> bool:
        """Handle a packet from a snapshot's sender; return false for any other kind of packet."""
        if packet.kind == "image begins":
            self._begin_transfer(packet)
        elif packet.kind in ("image part", "image ends", "image given up"):
            incoming = self._transfers_by_sender.get(packet.sender)
            if incoming is not None and incoming.transfer_id == packet.number:
                incoming.handle_packet(packet)
        else:
            return False
        return True

    def _begin_transfer(self, packet: Packet) -> None:
        before = self._transfers_by_sender.get(packet.sender)
        if before is not None:
            before.abort()  # a new transfer means that the peer abandoned the previous one
        try:
            sink = self._raft_receiver.receive_snapshot(decode_message(packet.body))
        except EtcdError, MemberError, OSError:
            self._transport.send_packet(packet.sender, Lane.STREAM, "image refused", b"", packet.number)
        else:
            incoming = _IncomingSnapshotTransfer(self._transport, packet, sink, self._on_transfer_ended)
            self._transfers_by_sender[packet.sender] = incoming

    def _on_transfer_ended(self, incoming: _IncomingSnapshotTransfer) -> None:
        if self._transfers_by_sender.get(incoming.sender) is incoming:
            del self._transfers_by_sender[incoming.sender]

    def abort(self, member: int) -> None:
        """Abort the transfer from a removed peer."""
        if member in self._transfers_by_sender:
            self._transfers_by_sender[member].abort()

    def stop(self) -> None:
        """Abort all incoming transfers."""
        for incoming in list(self._transfers_by_sender.values()):
            incoming.abort()


class _IncomingSnapshotTransfer:
    """One incoming snapshot transfer."""

    _log = Logger()

    def __init__(
        self,
        transport: SimulatedTransport,
        packet: Packet,
        sink: IImageSink,
        transfer_ended_callback: Callable[[_IncomingSnapshotTransfer], None],
    ) -> None:
        self.sender = packet.sender
        self.transfer_id = packet.number
        self._transport = transport
        self._snapshot_sink = sink
        self._transfer_ended_callback = transfer_ended_callback
        self._current_chunk_number = 0
        self._is_saving_snapshot = False
        self._idle_timer: IDelayedCall = transport.clock.callLater(TRANSFER_IDLE_TIMEOUT_SECONDS, self.abort)
        self._request_next_chunk()

    def _request_next_chunk(self) -> None:
        self._current_chunk_number += 1
        self._send_packet("image wanted")

    def _send_packet(self, kind: str) -> None:
        self._transport.send_packet(
            self.sender, Lane.STREAM, kind, b"", self.transfer_id, self._current_chunk_number
        )

    def handle_packet(self, packet: Packet) -> None:
        """Handle a chunk, the end marker or an abort from the sender."""
        if packet.kind == "image given up":
            self.abort()
        elif self._is_saving_snapshot or packet.chunk_number != self._current_chunk_number:
            return
        elif packet.kind == "image ends":
            self._is_saving_snapshot = True
            self._idle_timer.cancel()
            maybeDeferred(self._snapshot_sink.finish).addCallbacks(
                self._on_snapshot_saved, self._on_sink_failure
            )
        else:
            self._idle_timer.reset(TRANSFER_IDLE_TIMEOUT_SECONDS)
            try:
                has_capacity = self._snapshot_sink.write(packet.body)
            except EtcdError, MemberError, OSError:
                self._on_sink_failure(Failure())
            else:
                (has_capacity or succeed(None)).addCallback(lambda _: self._request_next_chunk())

    def _on_snapshot_saved(self, _: None) -> None:
        self._transfer_ended_callback(self)
        self._send_packet("image taken")

    def _on_sink_failure(self, failure: Failure) -> None:
        if not failure.check(EtcdError, MemberError, OSError):
            self._log.failure("failed to receive database snapshot", failure)
        if self._idle_timer.active():
            self._idle_timer.cancel()
        self._transfer_ended_callback(self)
        self._send_packet("image refused")
        drop_traceback(failure)

    def abort(self) -> None:
        """Abort the transfer, unless the whole snapshot has already arrived."""
        if not self._is_saving_snapshot:
            if self._idle_timer.active():
                self._idle_timer.cancel()
            self._transfer_ended_callback(self)
            self._snapshot_sink.abort()
