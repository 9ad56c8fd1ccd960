"""Backpressure on a peer connection whose transport can pause and resume within one write."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.peers.limits import SNAPSHOT_PAUSE_SECONDS_MAX
from twistedetcd.peers.native.connection import ConnectionOwner, PeerConnection, PeerConnectionLimits
from twistedetcd.peers.native.frames import FrameKind, FrameParser, Hello, Lane, frame
from twistedetcd.testing.clock import SimulatedClock


class PausingTransport(StringTransport):
    """Like TLS, pauses the producer during a large write until the socket has accepted the data."""

    producer: Any
    is_writable = True

    def setTcpNoDelay(self, enabled: bool) -> None:
        """Do nothing: writes are never delayed."""

    def write_now(self, data: bytes) -> bool:
        self.producer.pauseProducing()
        self.write(data)
        if self.is_writable:
            self.producer.resumeProducing()
        return self.is_writable


class CountingOwner(ConnectionOwner):
    """Counts ``on_send_queue_drained`` calls, and sends another frame on each."""

    def __init__(self) -> None:
        self.ready_calls = 0

    def on_send_queue_drained(self, connection: PeerConnection) -> None:
        self.ready_calls += 1
        connection.send([b"more"])


class SendTests(SynchronousTestCase):
    """The owner is notified only after real backpressure ends."""

    def setUp(self) -> None:
        self.owner, self.transport = CountingOwner(), PausingTransport()
        self.connection = PeerConnection(self.owner, SimulatedClock(), PeerConnectionLimits(1 << 20))
        self.connection.makeConnection(self.transport)
        self.connection.remote_hello = Hello(1, 2, 3, next(iter(Lane)), "")

    def test_write_accepted_immediately_does_not_block_the_connection(self) -> None:
        self.assertTrue(self.connection.send([b"a", b"b"]))
        self.assertFalse(self.connection.is_blocked)
        self.assertEqual((b"ab", 0), (self.transport.value(), self.owner.ready_calls))

    def test_queued_frames_are_sent_in_order_when_the_transport_resumes(self) -> None:
        """The owner is notified once, after the queue has drained."""
        self.transport.is_writable = False
        frames = [b"%d " % number for number in range(4000)]
        for data in frames:
            self.connection.send([data])
        self.assertEqual(b"0 ", self.transport.value())
        self.transport.is_writable = True
        self.connection.resumeProducing()
        self.assertEqual(b"".join(frames) + b"more", self.transport.value())
        self.assertEqual(1, self.owner.ready_calls)


class SnapshotReceiverTests(SynchronousTestCase):
    """The receiving end of a snapshot slows its sender down without seeming dead."""

    def setUp(self) -> None:
        self.clock, self.transport, self.has_capacity = SimulatedClock(), PausingTransport(), Deferred()
        owner, hello = CountingOwner(), Hello(1, 2, 3, Lane.IMAGE, "")
        owner.greet = lambda connection, theirs: hello
        self.connection = PeerConnection(owner, self.clock, PeerConnectionLimits(1 << 20))
        self.connection.makeConnection(self.transport)
        self.connection.dataReceived(frame(FrameKind.HELLO, hello.encode()))
        self.connection.expect_bulk_data()
        self.connection.pause_reading(self.has_capacity)
        self.transport.clear()

    def test_paused_receiver_keeps_sending_signs_of_life_and_then_reads_again(self) -> None:
        self.clock.advance(20.5)
        self.assertEqual("paused", self.transport.producerState)
        kinds = [kind for kind, _ in FrameParser().receive(self.transport.value())]
        self.assertEqual([FrameKind.PONG] * 20, kinds)
        self.has_capacity.callback(None)
        self.clock.advance(2)
        self.assertEqual("producing", self.transport.producerState)
        self.assertTrue(self.connection.open)

    def test_receiver_with_a_stalled_disk_ends_the_transfer(self) -> None:
        self.clock.advance(SNAPSHOT_PAUSE_SECONDS_MAX + 2)
        self.assertFalse(self.connection.open)
