"""With a raised election timeout, requests between distant members get the time that they need."""

from twisted.trial.unittest import SynchronousTestCase

from tests.simulation.auto_scenario import AutoScenario
from tests.simulation.members import MembershipScenario
from tests.tiers import quick
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.server.consensus.catch_up_log import CatchUpLimits
from twistedetcd.testing.network import LinkFaults
from twistedetcd.testing.packets import Lane, Packet
from twistedetcd.testing.simulation.catch_up_cost import CatchUpCost

FLAGS = ("--heartbeat-interval=1000", "--election-timeout=10000")


@quick
class LeaseTests(MembershipScenario):
    flags = FLAGS

    def setUp(self):
        super().setUp()
        self.request_and_wait(pb.LeaseGrantRequest(ID=1, TTL=600), self.leader)
        self.run_for(1.0)
        self.world.network.faults = LinkFaults(latency_seconds=(0.6, 0.6))

    def test_renewal_through_a_follower_may_take_longer_than_a_second(self):
        response = self.request_and_wait(pb.LeaseKeepAliveRequest(ID=1), self.followers[0])
        self.assertEqual(600, response.TTL)

    def test_time_to_live_through_a_follower_may_take_longer_than_a_second(self):
        response = self.request_and_wait(pb.LeaseTimeToLiveRequest(ID=1), self.followers[0])
        self.assertEqual(600, response.grantedTTL)


class EmptyMemberTests(AutoScenario):
    flags = FLAGS

    def slow_down_requests(self):
        """A request on a new connection takes four round trips, here of 0.8 seconds."""
        send = self.cluster.send

        def send_late(*arguments):
            return self.caller.pause(3.2).addCallback(lambda _: send(*arguments))

        self.cluster.send = send_late

    def test_distant_seeds_form_a_cluster_and_replace_an_emptied_member(self):
        self.slow_down_requests()
        self.form()
        machine = self.followers[0]
        old_id = machine.member_id
        machine.wipe()
        self.assert_replaced(machine, old_id)


@quick
class CatchUpCostTests(SynchronousTestCase):
    def test_allowed_time_grows_with_what_the_member_lacks(self):
        cost = CatchUpCost(CatchUpLimits(), held_index=0)
        link = {"round_trip_seconds": 0.1, "bytes_per_second": 1000}
        [excess] = cost.describe_excess(20.0, **link)
        self.assertIn("took 20.0 s", excess)
        cost.record(Packet(sender=1, to=2, lane=Lane.STREAM, kind="image part", body=bytes(10_000)))
        self.assertEqual([], cost.describe_excess(20.0, **link))
