"""How a connection between members writes to a transport that may take much at once."""

from __future__ import annotations

from typing import Any

from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.peers.native.connection import Limits, Owner, PeerConnection
from twistedetcd.peers.native.frames import Hello, Lane
from twistedetcd.testing.clock import SimulatedClock


class Prompt(StringTransport):
    """As TLS: what is too large for its buffer pauses the producer, until the socket has taken it."""

    producer: Any
    room = True  # in the socket

    def setTcpNoDelay(self, enabled: bool) -> None:
        """All leaves at once here."""

    def write_now(self, data: bytes) -> bool:
        self.producer.pauseProducing()
        self.write(data)
        if self.room:
            self.producer.resumeProducing()
        return self.room


class Listening(Owner):
    """Counts how often it hears of room, and then sends more."""

    def __init__(self) -> None:
        self.heard_of_room = 0

    def ready(self, connection: PeerConnection) -> None:
        self.heard_of_room += 1
        connection.send([b"more"])


class SendTests(SynchronousTestCase):
    """An owner hears of room only where there was none."""

    def setUp(self) -> None:
        self.owner, self.transport = Listening(), Prompt()
        self.connection = PeerConnection(self.owner, SimulatedClock(), Limits(1 << 20))
        self.connection.makeConnection(self.transport)
        self.connection.theirs = Hello(1, 2, 3, next(iter(Lane)), "")

    def test_taken(self) -> None:
        """What the socket takes within the call leaves nothing to wait for."""
        self.assertTrue(self.connection.send([b"a", b"b"]))
        self.assertFalse(self.connection.blocked)
        self.assertEqual((b"ab", 0), (self.transport.value(), self.owner.heard_of_room))

    def test_waits(self) -> None:
        """What waited leaves in its order once there is room, however much it is; the owner hears it once."""
        self.transport.room = False
        frames = [b"%d " % number for number in range(4000)]
        for one in frames:
            self.connection.send([one])
        self.assertEqual(b"0 ", self.transport.value())
        self.transport.room = True
        self.connection.resumeProducing()
        self.assertEqual(b"".join(frames) + b"more", self.transport.value())
        self.assertEqual(1, self.owner.heard_of_room)
