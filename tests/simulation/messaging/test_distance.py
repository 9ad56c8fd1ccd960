"""With a raised election timeout, requests between distant members get the time that they need."""

from twisted.trial.unittest import SynchronousTestCase

from tests.simulation.auto_scenario import AutoScenario
from tests.simulation.members import MembershipScenario
from tests.tiers import quick
from twistedetcd.api.channel import InProcessChannel
from twistedetcd.api.methods import methods
from twistedetcd.pb import inspect_pb2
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


class DistantFromTheStartTests(MembershipScenario):
    flags = FLAGS

    def wait_until_serving(self):
        self.world.network.faults = LinkFaults(latency_seconds=(0.6, 0.6))
        self.wait_until(self.cluster.recovered, 60)

    def test_members_agree_on_their_version_and_can_raise_an_alarm(self):
        self.wait_until(lambda: self.assembly(self.leader).member.cluster.version.startswith("3.6"))
        alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, alarm=pb.NOSPACE, memberID=1)
        self.assertIsInstance(self.request_and_wait(alarm, self.leader), pb.AlarmResponse)

    def test_inspections_reach_every_member(self):
        for request in (inspect_pb2.WarningsRequest(), inspect_pb2.OverviewRequest()):
            self.assertEqual([""] * 3, [row.error for row in self.request_and_wait(request).members])
        self.assertEqual([], self.request_and_wait(inspect_pb2.TopRequest()).missing_members)

    def test_follower_dates_revisions(self):
        self.run_for(3)
        revision = self.request_and_wait(pb.PutRequest(key=b"k"), self.leader).header.revision
        self.run_for(3)
        self.assertTrue(self.assembly(self.followers[0]).member.revision_times.write_time_ms(revision))


class SilentMemberTests(MembershipScenario):
    """A raised election timeout does not make a call outlast its client."""

    flags = FLAGS

    def call(self, path, request, timeout_seconds):
        member = self.assembly(self.leader).member
        channel = InProcessChannel(methods(member, 128), member.clock)
        response = channel.call(path, request, timeout_seconds)
        self.run_for(timeout_seconds or 4.9)
        return self.successResultOf(response)

    def test_inspections_answer_within_the_timeout_of_their_call(self):
        silent = self.followers[0]
        self.isolate(silent)
        for timeout_seconds in (1.5, 5, None):
            for name in ("Warnings", "Overview"):
                request = getattr(inspect_pb2, f"{name}Request")()
                rows = self.call(f"/twistedetcdpb.Inspect/{name}", request, timeout_seconds).members
                self.assertEqual([silent.name], [row.name for row in rows if row.error])
        top = self.call("/twistedetcdpb.Inspect/Top", inspect_pb2.TopRequest(), 2.5)
        self.assertEqual([silent.name], top.missing_members)

    def test_changes_that_check_capabilities_succeed_within_the_timeout_of_their_call(self):
        silent = self.followers[0]
        self.isolate(silent)
        self.assembly(self.leader).member.clustering.capabilities._peer_capabilities.pop(silent.member_id)
        for path, request in (
            ("Auth/RoleAdd", pb.AuthRoleAddRequest(name="r")),
            ("Maintenance/Alarm", pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, alarm=pb.NOSPACE)),
            ("Maintenance/Downgrade", pb.DowngradeRequest(version="3.5")),
        ):
            self.call(f"/etcdserverpb.{path}", request, 3)

    def test_sample_that_a_pause_has_delayed_dates_no_revision(self):
        follower = self.followers[0]
        times = self.assembly(follower).member.revision_times
        self.run_for(2)
        held = self.world.network.hold(lambda packet: packet.to == follower.member_id)
        self.run_for(0.6)
        self.request_and_wait(pb.PutRequest(key=b"k"), self.leader)
        self.run_for(1)
        after_the_put_ms = times.now_ms()
        self.run_for(4)
        held.end()
        self.run_for(1)
        self.assertEqual(0, times.revision_at(after_the_put_ms))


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

    def test_each_packet_of_a_snapshot_is_allowed_its_round_trip(self):
        cost = CatchUpCost(CatchUpLimits(), held_index=0)
        for _ in range(100):
            cost.record(Packet(sender=1, to=2, lane=Lane.STREAM, kind="image part", body=b"x"))
        self.assertEqual([], cost.describe_excess(20.0, round_trip_seconds=0.1, bytes_per_second=1e6))
        [excess] = cost.describe_excess(20.0, round_trip_seconds=0.01, bytes_per_second=1e6)
        self.assertIn("took 20.0 s", excess)
