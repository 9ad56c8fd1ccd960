"""The native peer transport passes the conformance suite on an in-memory network."""

from __future__ import annotations

from collections.abc import Sequence

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.peers.native.transport import PeerTransport
from twistedetcd.testing.clock import SimulatedClock
from twistedetcd.testing.memorynet import MemoryNetwork
from twistedetcd.testing.peertransport import PeerTransportKit

FRAME_BYTES_MAX = 16 << 20


class PeerTransportTests(PeerTransportKit, SynchronousTestCase):
    """A partition drops data silently, so the transport must detect it by timeout."""

    closed_seconds = 0.5
    should_reset_on_partition = False

    def setUp(self) -> None:
        self.clock = SimulatedClock()
        self.network = MemoryNetwork(self.clock)
        self.network.should_reset_on_partition = self.should_reset_on_partition
        super().setUp()

    def tearDown(self) -> None:
        super().tearDown()
        self.clock.advance(60.0)
        self.assertEqual([], self.clock.getDelayedCalls())
        self.assertEqual([], self.network.ends)

    def make(self, member: int) -> PeerTransport:
        return PeerTransport(self.clock, self.network.at(member), lambda: 0.5, "3.6.0", FRAME_BYTES_MAX)

    def urls(self, member: int) -> Sequence[str]:
        return (f"http://member/{member:x}",)

    def advance(self, seconds: float) -> None:
        self.clock.advance(seconds)

    def disconnect(self, one: int, other: int) -> None:
        self.network.cut(one, other)

    def reconnect(self, one: int, other: int) -> None:
        self.network.mend(one, other)

    def stall(self, member: int) -> None:
        self.network.stall(member)

    def go_on(self, member: int) -> None:
        self.network.unstall(member)


class ResetTests(PeerTransportTests):
    """A partition resets the connections."""

    should_reset_on_partition = True
