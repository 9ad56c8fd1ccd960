"""The rows of the peer transports."""

import errno
import socket
from operator import call
from types import SimpleNamespace

from twisted.internet.defer import fail
from twisted.internet.error import ConnectionRefusedError
from twisted.trial.unittest import SynchronousTestCase

from tests.peers.rafthttp_support import make_transport
from tests.retries.case import WORK, RetryMixin
from tests.tiers import extended
from twistedetcd.raft.types import ConfState, Entry, Message, MessageType, Snapshot
from twistedetcd.sockets.resolver import HostResolver, ResolvingEndpoint
from twistedetcd.sockets.reuse import CancellableEndpoint
from twistedetcd.testing.clock import SimulatedClock
from twistedetcd.testing.memorynet import MemoryEndpoint, MemoryNetwork
from twistedetcd.testing.receiver import RecordingReceiver, RecordingSink

ONE, TWO, CLUSTER = 1, 2, 9

DIALS_PER_MINUTE_MAX = 330
"""A peer that returns must be reached within an election timeout, on each of its connections."""


class DBSnapshot:
    size_bytes = len(WORK)

    def chunks(self):
        yield WORK

    def close(self):
        """It holds nothing."""


@extended
class NativeTests(RetryMixin, SynchronousTestCase):
    transport_name = "tcp"

    def setUp(self):
        self.clock = SimulatedClock()
        self.network = MemoryNetwork(self.clock)
        self.sender, self.receiver = RecordingReceiver(ONE, CLUSTER), RecordingReceiver(TWO, CLUSTER)
        self.transport = self.start(self.sender, TWO)
        self.send = self.send_entry

    def start(self, receiver, peer):
        transport = make_transport(self.transport_name, self.network, receiver.member_id)
        transport.add_peer(peer, [f"http://{peer:x}:2380"])
        transport.start(receiver)
        self.addCleanup(transport.stop)
        return transport

    def send_entry(self):
        self.transport.send(
            [Message(MessageType.APP, to=TWO, sender=ONE, term=1, entries=[Entry(1, 1, WORK)])]
        )

    def send_snapshot(self):
        snapshot = Snapshot(index=1, term=1, conf_state=ConfState(), data=b"")
        message = Message(MessageType.SNAP, to=TWO, sender=ONE, term=1, snapshot=snapshot)
        self.transport.send_snapshot(message, DBSnapshot())

    def advance(self, seconds):
        self.send()
        self.clock.advance(seconds)

    def count_fake_resources(self):
        return {"connections": len(self.network.ends)}

    def assert_peer_is_reached(self):
        self.start(self.receiver, ONE)
        self.clock.advance(30)
        self.advance(1)
        self.assertTrue(self.receiver.messages)

    def test_peer_that_is_down(self):
        self.attempts_per_minute_max = DIALS_PER_MINUTE_MAX
        self.count_calls(MemoryEndpoint, "connect")
        self.assert_bounded()
        self.assert_peer_is_reached()

    def test_peer_that_is_silent(self):
        self.network.cut(ONE, TWO)
        self.count_calls(MemoryEndpoint, "connect")
        self.assert_bounded()
        self.network.mend(ONE, TWO)
        self.assert_peer_is_reached()

    def test_peer_that_refuses_this_cluster(self):
        self.attempts_per_minute_max = DIALS_PER_MINUTE_MAX
        stranger = self.start(RecordingReceiver(TWO, CLUSTER + 1), ONE)
        self.count_calls(MemoryEndpoint, "connect")
        self.assert_bounded()
        stranger.stop()
        self.clock.advance(1)
        self.assert_peer_is_reached()

    def check_dialing_by_name(self, getaddrinfo):
        self.attempts_per_minute_max = DIALS_PER_MINUTE_MAX
        reactor = SimpleNamespace(callFromThread=lambda *arguments: self.clock.callLater(0, *arguments))
        resolver = HostResolver(reactor, getaddrinfo, run=call)
        endpoint = ResolvingEndpoint(self.clock, resolver, "peer", 2380, timeout_seconds=1)
        self.count_calls(resolver, "look_up")
        fault = self.patch(MemoryEndpoint, "connect", endpoint.connect)
        self.assert_bounded()
        fault.restore()
        self.assert_peer_is_reached()

    def test_peer_whose_name_does_not_resolve(self):
        def getaddrinfo(*arguments, **options):
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

        self.check_dialing_by_name(getaddrinfo)

    def test_peer_whose_name_resolves_to_an_address_that_refuses(self):
        self.patch(CancellableEndpoint, "connect", lambda *arguments: fail(ConnectionRefusedError()))
        self.check_dialing_by_name(lambda *arguments, **options: [(socket.AF_INET, ("192.0.2.1", 0))])

    def test_snapshot_that_cannot_be_sent(self):
        self.start(self.receiver, ONE)
        self.clock.advance(5)
        self.send = self.send_snapshot
        fault = self.fail_calls(RecordingSink, "write", lambda: OSError(errno.ENOSPC, "No space left"))
        self.assert_bounded()
        fault.restore()
        self.advance(1)
        self.assertEqual((TWO, True), self.sender.reports[-1])


class RaftHTTPTests(NativeTests):
    transport_name = "rafthttp"


class AutoTests(NativeTests):
    transport_name = "auto"
