"""The traffic counters stay bounded."""

from twisted.internet.address import IPv4Address

from tests.api.calls import APICase, FakeCall
from tests.tiers import extended
from twistedetcd.api.inspect.traffic import CLIENTS_KEPT_AFTER_EVICTION, ClientTraffic
from twistedetcd.api.security.identity import Identity
from twistedetcd.api.security.tokens import SimpleTokens


@extended
class TrafficTests(APICase):
    def test_client_statistics_evict_idle_clients_but_keep_the_total_request_count_exact(self):
        clients = ClientTraffic(Identity(self.member.auth, SimpleTokens(self.member)))

        def request(host):
            call = FakeCall()
            call.connection.peer = IPv4Address("TCP", host, 1)
            traffic = clients.traffic_of(call)
            traffic.requests += 1
            return traffic

        idle, watching = request("idle"), request("watching")
        watching.watches = 1
        for number in range(10_000):
            request(str(number))
            request("busy")
        self.assertLessEqual(len(clients.sample()), 2 * CLIENTS_KEPT_AFTER_EVICTION + 1)
        self.assertEqual((True, False, 20_002), (idle.is_stale, watching.is_stale, clients.requests))
        busiest = clients.report({}, 1)[0]
        self.assertEqual(("busy", 10_000), (busiest.address, busiest.requests))
