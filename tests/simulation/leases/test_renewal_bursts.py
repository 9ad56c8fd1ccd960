"""Many lease renewals at once, on a follower."""

from tests.simulation.members import MembershipScenario
from twistedetcd.errors import Code, TooManyRequestsError
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.server.messaging.peer_rpcs import RENEW_BATCH_RPC, RENEW_RPC
from twistedetcd.testing.simulation.renewers import KEEP_ALIVE_METHOD_PATH

LEASES = 30


class RenewalBurstTests(MembershipScenario):
    def setUp(self):
        super().setUp()
        for lease in range(1, LEASES + 1):
            self.send_request(pb.LeaseGrantRequest(ID=lease, TTL=100 + lease), self.leader)
        self.run_for(1.0)
        self.follower = self.followers[0]
        self.rpc = self.assembly(self.leader).member.clustering.peers.rpc
        self.handlers = self.rpc.handlers_with_sender

    def burst(self, leases):
        """Send renewals on a new stream; the returned list gets the responses, then the status."""
        outcome = []

        def received(message):
            response = pb.LeaseKeepAliveResponse.FromString(message)
            outcome.append((response.ID, response.TTL))

        self.call = self.caller.call(received, lambda code, text: outcome.append(text or code))
        self.call.begin(self.follower, KEEP_ALIVE_METHOD_PATH, None)
        self.call.send_batch([pb.LeaseKeepAliveRequest(ID=each).SerializeToString() for each in leases])
        self.call.half_close()
        return outcome

    def check_bursts(self, clients, count, meanwhile=lambda: None):
        """Check that each client gets every response, in order."""
        bursts = [[*range(1, LEASES + 1), *range(-count * n - count, -count * n)] for n in range(clients)]
        outcomes = [self.burst(leases) for leases in bursts]
        meanwhile()
        self.wait_until(lambda: all(one and type(one[-1]) is not tuple for one in outcomes))
        for leases, outcome in zip(bursts, outcomes, strict=True):
            self.assertEqual([*((n, 100 + n if n > 0 else 0) for n in leases), Code.OK], outcome)

    def count_calls(self, handlers, kind):
        calls, handler = [], handlers[kind.name]
        handlers[kind.name] = lambda *arguments: calls.append(arguments) or handler(*arguments)
        return calls

    def test_burst_of_lease_renewals_from_one_client_is_forwarded_to_the_leader_in_batches(self):
        singles = self.count_calls(self.rpc.handlers, RENEW_RPC)
        batches = self.count_calls(self.handlers, RENEW_BATCH_RPC)
        self.check_bursts(1, 3000)
        self.assertEqual([], singles)
        self.assertLess(len(batches), 100)

    def test_bursts_of_lease_renewals_from_many_clients_all_get_responses(self):
        self.check_bursts(40, 100)

    def test_renewals_are_forwarded_one_by_one_to_a_leader_without_batch_support(self):
        del self.handlers[RENEW_BATCH_RPC.name]
        self.check_bursts(12, 100)

    def test_burst_of_lease_renewals_succeeds_despite_a_leader_crash(self):
        self.check_bursts(2, 1500, meanwhile=lambda: self.crash_and_hold(self.leader))

    def test_overloaded_leader_delays_renewals_beyond_the_request_timeout(self):
        def refuse(body, sender):
            raise TooManyRequestsError

        handler, self.handlers[RENEW_BATCH_RPC.name] = self.handlers[RENEW_BATCH_RPC.name], refuse
        self.world.clock.callLater(10.0, self.handlers.update, {RENEW_BATCH_RPC.name: handler})
        self.check_bursts(1, 10)

    def test_renewals_fail_when_no_leader_can_be_reached(self):
        self.isolate(self.follower)
        outcome = self.burst(range(1, 1000))
        self.run_for(9.0)
        self.assertEqual(["etcdserver: no leader"], outcome)

    def test_cancelled_streams_leave_at_most_one_queued_renewal_per_lease(self):
        self.isolate(self.follower)
        self.run_for(3.0)
        for start in range(0, 2000, 100):
            self.burst([*range(1, LEASES + 1), *range(1000 + start, 1100 + start)])
            self.call.cancel()
        self.run_for(0.5)
        queued = self.assembly(
            self.follower
        ).member.leases._renewal_forwarder._batch_renewal_queue.renewals_by_lease
        self.assertEqual({n: {} for n in range(1, LEASES + 1)}, {n: queued[n].renewals for n in queued})
