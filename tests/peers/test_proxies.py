"""A peer behind an HTTP reverse proxy is recognized, and nothing else is taken for one."""

from twisted.internet.protocol import Factory, Protocol

from tests.peers.port_support import CLUSTER, OTHER, OURS, THEIRS, PeerPortCase
from tests.peers.rafthttp_support import make_transport
from tests.tiers import extended
from twistedetcd.peers import proxies
from twistedetcd.testing.receiver import RecordingReceiver

BAD_REQUEST = b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n"
BAD_GATEWAY = b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\n\r\n"
UNREACHED_SECONDS_MIN, OFFER_GAP_SECONDS_MAX = 6, 3
"""Shorter than the real ones, because each simulated second has several connections."""
LONG_ENOUGH_SECONDS = UNREACHED_SECONDS_MIN + 3


class Downstream(Protocol):
    """A reverse proxy's end of a member's connection. It passes on only requests, to the address OTHER."""

    upstream = None

    def __init__(self, network):
        self.network = network

    def dataReceived(self, data):
        if not data.startswith((b"GET ", b"POST ")):
            self.transport.write(BAD_REQUEST)
            return
        self.upstream = Protocol()
        self.upstream.dataReceived = self.transport.write
        self.upstream.connectionLost = lambda reason: self.transport.loseConnection()
        self.network.connect(THEIRS, OTHER, Factory.forProtocol(lambda: self.upstream)).addCallbacks(
            lambda upstream: upstream.transport.write(data), lambda failure: self.transport.write(BAD_GATEWAY)
        )

    def connectionLost(self, reason):
        if self.upstream is not None and self.upstream.transport is not None:
            self.upstream.transport.loseConnection()


class ProxiedPeerTests(PeerPortCase):
    def make(self, member):
        return make_transport("auto", self.network, member)

    def setUp(self):
        super().setUp()
        self.network.listen(THEIRS, Factory.forProtocol(lambda: Downstream(self.network)))
        self.transport.add_peer(THEIRS, [f"http://member/{THEIRS:x}"])
        self.peer = None
        self.shortened = [
            self.patch(proxies, "UNREACHED_SECONDS_MIN", UNREACHED_SECONDS_MIN),
            self.patch(proxies, "OFFER_GAP_SECONDS_MAX", OFFER_GAP_SECONDS_MAX),
        ]

    def tearDown(self):
        self.stop_peer()
        super().tearDown()

    def start_peer(self, name="auto", member=THEIRS, cluster=CLUSTER, address=OTHER):
        self.stop_peer()
        self.peer = make_transport(name, self.network, address)
        self.peer.start(RecordingReceiver(member, cluster))

    def start_dialing_peer(self, name="auto", address=OTHER):
        self.start_peer(name, address=address)
        self.peer.add_peer(OURS, [f"http://member/{OURS:x}"])

    def stop_peer(self):
        if self.peer is not None:
            self.peer.stop()
            self.clock.advance(0.1)

    def assert_never_reported_for(self, seconds):
        for _ in range(int(seconds)):
            self.clock.advance(1)
            self.assertEqual([], self.transport.proxied_peer_ids)

    def wait_for_report(self):
        self.clock.advance(LONG_ENOUGH_SECONDS)
        self.assertEqual([THEIRS], self.transport.proxied_peer_ids)

    @extended
    def test_peer_is_reported_after_half_a_minute_and_the_protocol_is_not_switched(self):
        for patch in self.shortened:
            patch.restore()
        self.start_peer()
        self.assert_never_reported_for(29)
        self.wait_for_report()
        self.assertIsNone(self.transport.active_since(THEIRS))

    def test_proxy_whose_member_is_down_is_not_reported(self):
        self.assert_never_reported_for(LONG_ENOUGH_SECONDS)

    @extended
    def test_another_member_or_cluster_behind_the_proxy_is_not_reported(self):
        for identity in ({"member": OTHER}, {"cluster": CLUSTER + 1}):
            self.start_peer(**identity)
            self.assert_never_reported_for(LONG_ENOUGH_SECONDS)

    def test_report_ends_when_the_peer_stops(self):
        self.start_peer()
        self.wait_for_report()
        self.stop_peer()
        self.clock.advance(OFFER_GAP_SECONDS_MAX)
        self.assert_never_reported_for(1)

    def test_offers_with_an_outage_between_them_do_not_add_up(self):
        for _ in range(2):
            self.start_peer()
            self.assert_never_reported_for(UNREACHED_SECONDS_MIN - 2)
            self.stop_peer()
            self.assert_never_reported_for(OFFER_GAP_SECONDS_MAX + 1)

    def test_report_ends_when_the_peer_has_the_flag(self):
        self.start_peer()
        self.wait_for_report()
        self.start_peer("rafthttp")
        self.peer.add_peer(OURS, [f"http://member/{OURS:x}"])
        self.clock.advance(OFFER_GAP_SECONDS_MAX)
        self.assertIsNotNone(self.transport.active_since(THEIRS))
        self.assert_never_reported_for(LONG_ENOUGH_SECONDS)

    def test_peer_that_dials_this_member_directly_is_reported_although_it_is_active(self):
        """It could not be sent a snapshot."""
        for name in "auto", "tcp":
            self.start_dialing_peer(name)
            self.assert_never_reported_for(UNREACHED_SECONDS_MIN - 1)
            self.wait_for_report()
            self.assertIsNotNone(self.transport.active_since(THEIRS))
            self.stop_peer()
            self.clock.advance(OFFER_GAP_SECONDS_MAX)
            self.assert_never_reported_for(1)

    def test_new_connections_of_the_peer_do_not_end_the_report(self):
        self.start_dialing_peer()
        self.wait_for_report()
        self.start_dialing_peer()
        self.clock.advance(1)
        self.assertEqual([THEIRS], self.transport.proxied_peer_ids)

    def test_peer_that_dials_this_member_but_cannot_be_dialed_at_all_is_not_reported(self):
        """A firewall may allow only one direction, and a member that has moved has left its URL."""
        self.network.stop_listening(THEIRS)
        self.start_dialing_peer()
        self.assert_never_reported_for(LONG_ENOUGH_SECONDS)
        self.assertIsNotNone(self.transport.active_since(THEIRS))

    def test_only_a_member_without_auto_is_advised_to_use_it(self):
        self.start_dialing_peer()
        self.wait_for_report()
        self.assertIn("peer replied with HTTP", str(self.warnings()))
        self.assertNotIn("--peer-transport=auto", str(self.warnings()))
        self.transport.stop()
        self.clock.advance(0.1)
        self.transport = make_transport("tcp", self.network, OURS)
        self.transport.start(self.receiver)
        self.transport.add_peer(THEIRS, [f"http://member/{THEIRS:x}"])
        self.clock.advance(1)
        self.assertRegex(str(self.warnings()), "=auto for etcd, or --peer-transport=rafthttp for a proxy")

    def test_report_ends_when_the_url_bypasses_the_proxy(self):
        self.start_peer()
        self.wait_for_report()
        self.transport.add_peer(THEIRS, [f"http://member/{OTHER:x}"])
        self.clock.advance(2)
        self.assert_never_reported_for(LONG_ENOUGH_SECONDS)

    def test_report_ends_when_the_peer_is_removed(self):
        self.start_peer()
        self.wait_for_report()
        self.transport.remove_peer(THEIRS)
        self.assert_never_reported_for(1)

    def test_swaps_without_a_proxy_are_not_reported(self):
        self.network.stop_listening(THEIRS)
        for name in ("rafthttp", "auto") * 3:
            self.start_peer(name, address=THEIRS)
            self.assert_never_reported_for(4)

    def test_restarts_and_swaps_of_a_peer_that_dials_are_not_reported(self):
        """While a member starts or is replaced, its peer port serves only HTTP."""
        self.network.stop_listening(THEIRS)
        for name in "auto", "rafthttp", "tcp":
            self.start_dialing_peer(name, address=THEIRS)
            self.assert_never_reported_for(2)
            self.stop_peer()
            self.network.listen(THEIRS, Factory.forProtocol(lambda: Downstream(self.network)))
            self.assert_never_reported_for(LONG_ENOUGH_SECONDS)
            self.network.stop_listening(THEIRS)
