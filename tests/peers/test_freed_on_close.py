"""Peer connections of both protocols are freed when they close, without the cyclic garbage collector."""

from twisted.internet.error import ConnectionLost
from twisted.trial.unittest import SynchronousTestCase

from tests.garbage import stop_collector, take_cycles
from tests.peers.rafthttp_support import make_transport
from tests.tiers import extended
from twistedetcd.raft.types import Entry, Message, MessageType
from twistedetcd.testing.clock import SimulatedClock
from twistedetcd.testing.memorynet import MemoryNetwork
from twistedetcd.testing.receiver import RecordingReceiver

ONE, TWO, CLUSTER = 1, 2, 9


@extended
class NativeTests(SynchronousTestCase):
    transport_name = "tcp"

    def setUp(self):
        self.clock = SimulatedClock()
        self.network = MemoryNetwork(self.clock)
        stop_collector(self)
        self.one, self.two = self.start(ONE, TWO), self.start(TWO, ONE)
        self.clock.advance(2.0)
        self.send_requests()

    def start(self, member, peer):
        transport = make_transport(self.transport_name, self.network, member)
        transport.add_peer(peer, [f"http://{peer:x}:2380"])
        transport.start(RecordingReceiver(member, CLUSTER))
        self.addCleanup(transport.stop)
        return transport

    def send_requests(self):
        entries = [Entry(1, 1, bytes(200_000))]
        self.one.send([Message(MessageType.APP, to=TWO, sender=ONE, term=1, entries=entries)])
        self.one.ask(TWO, "lease-renew", bytes(8), 1.0).addErrback(lambda failure: None)

    def assert_no_cycles_after(self, seconds):
        self.clock.advance(seconds)
        if cycles := take_cycles():
            self.fail("\n".join(cycles))

    def test_completed_requests_are_freed(self):
        self.assert_no_cycles_after(10.0)

    def test_connections_that_are_reset_are_freed(self):
        for end in list(self.network.ends):
            end.lost(ConnectionLost())
        self.assert_no_cycles_after(10.0)

    def test_connections_that_time_out_are_freed(self):
        self.network.cut(ONE, TWO)
        self.assert_no_cycles_after(30.0)

    def test_connections_to_a_stopped_peer_and_refused_dials_are_freed(self):
        self.two.stop()
        self.clock.advance(1.0)
        take_cycles()  # a member stops only once
        self.send_requests()
        self.assert_no_cycles_after(10.0)


@extended
class RaftHTTPTests(NativeTests):
    transport_name = "rafthttp"


@extended
class AutoTests(NativeTests):
    transport_name = "auto"
