"""A member with ``--avoid-leadership`` leads only while no other can, and leadership comes to rest."""

from collections import Counter
from dataclasses import replace
from itertools import pairwise

from twisted.internet.defer import succeed

from tests.simulation.leader_change.test_slow_leader import SlowLeaderScenario
from tests.simulation.members import MembershipScenario, is_message
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.raft.types import MessageType
from twistedetcd.server.leader_change import avoidance as leadership_avoidance
from twistedetcd.server.leader_change import slow_disk
from twistedetcd.server.leader_change.avoidance import LeadershipAvoidance
from twistedetcd.server.leader_change.successor import Candidate
from twistedetcd.server.leader_change.survey import VoterSurvey
from twistedetcd.server.messaging.peer_rpcs import DISK_REPORT_RPC, STORAGE_DELAY_RPC, STORE_HEALTH_RPC
from twistedetcd.server.messaging.rpc import RPCDispatcher
from twistedetcd.testing.simulation import avoidance

REPORT_RPCS = (DISK_REPORT_RPC.name, STORAGE_DELAY_RPC.name, STORE_HEALTH_RPC.name)


class AvoidanceScenario(SlowLeaderScenario):
    flagged_names = ("m3",)

    def setUp(self):
        super().setUp()
        *self.near, self.far = self.cluster.machines
        self.run_for(2.0)

    def build_configs(self):
        return [
            replace(config, avoid_leadership=config.name in self.flagged_names)
            for config in super().build_configs()
        ]

    def count_elections(self, seconds, writing=True):
        """Return how many terms begin in that time.  This is the invariant: leadership comes to rest."""
        term = self.cluster.term
        if writing:
            self.write_for(seconds)
        else:
            self.run_for(seconds)
        return self.cluster.term - term

    def count_report_requests(self, seconds):
        kinds, answer = [], RPCDispatcher.answer
        patch = self.patch(
            RPCDispatcher, "answer", lambda rpc, kind, *rest: kinds.append(kind) or answer(rpc, kind, *rest)
        )
        self.run_for(seconds)
        patch.restore()
        return sum(kind in REPORT_RPCS for kind in kinds)

    def seconds_until_another_leads(self):
        leader, began = self.leader, self.world.clock.seconds()
        self.wait_until(lambda: self.cluster.leader() not in (None, leader), 100.0)
        return self.world.clock.seconds() - began

    def give_far_the_longest_log(self):
        """Commit a write that the other follower lacks, and crash the leader."""
        leader = self.leader
        [behind] = [machine for machine in self.near if machine is not leader]
        self.world.network.cut(leader.member_id, behind.member_id)
        self.assertIsInstance(self.request_and_wait(pb.PutRequest(key=b"last"), leader), pb.PutResponse)
        self.crash_and_hold(leader)
        return behind

    def check_it_leads_with_the_longest_log_and_then_transfers(self):
        behind = self.give_far_the_longest_log()
        self.wait_until(self.cluster.leader)
        self.assertIs(self.far, self.leader)
        self.assertApproximates(11.25, self.seconds_until_another_leads(), 1.25)
        self.assertIs(behind, self.leader)
        self.assertIn(b"last", self.keys(behind))


class ElectionTests(AvoidanceScenario):
    def setUp(self):
        super().setUp()
        self.move_away(self.far)

    def check_near_members_take_turns(self, remove_leader, seconds_max):
        for _ in range(6):
            self.run_for(2.0)
            leader, term, began = self.leader, self.cluster.term, self.world.clock.seconds()
            remove_leader(leader)
            self.wait_until(lambda leader=leader: self.cluster.leader() not in (None, leader))
            self.assertIn(self.leader, self.near)
            self.assertEqual(term + 1, self.cluster.term)
            self.assertLess(self.world.clock.seconds() - began, seconds_max)
            self.heal()
            self.resume_members(leader)

    def test_near_member_wins_a_fast_failover_with_the_flagged_members_vote(self):
        self.check_near_members_take_turns(self.crash_and_hold, 1.0)

    def test_near_member_succeeds_a_silent_leader(self):
        self.check_near_members_take_turns(self.isolate, 2.4)

    def test_stopping_leader_chooses_the_near_member_although_it_connected_last(self):
        self.check_near_members_take_turns(lambda leader: leader.stop(), 0.3)

    def test_it_leads_with_the_longest_log_and_then_transfers(self):
        self.check_it_leads_with_the_longest_log_and_then_transfers()

    def test_stopping_leader_chooses_it_if_no_other_is_current(self):
        leader = self.leader
        [lagging] = [machine for machine in self.near if machine is not leader]
        lagging.process.wal_thread.stall()
        self.write_for(3)
        leader.stop()
        self.assertLess(self.seconds_until_another_leads(), 0.5)
        self.assertIs(self.far, self.leader)


class WithoutPreVoteTests(AvoidanceScenario):
    flags = ("--pre-vote=false",)

    def test_campaigns_of_a_member_that_cannot_win_do_not_keep_it_from_leading(self):
        self.check_it_leads_with_the_longest_log_and_then_transfers()


class TransferTests(AvoidanceScenario):
    def test_idle_cluster_asks_for_no_reports(self):
        self.assertEqual(0, self.count_report_requests(20))

    def test_it_transfers_after_ten_seconds_each_time_that_it_is_made_the_leader(self):
        for _ in range(2):
            self.move_leader(self.far)
            self.assertApproximates(11.25, self.seconds_until_another_leads(), 1.25)

    def test_slow_or_stalled_leader_chooses_it_last(self):
        self.set_fsync_seconds(0.01, *self.near)
        first = self.leader
        self.set_fsync_seconds(0.3, first)
        self.assertEqual(1, self.count_elections(10))
        self.assertIn(self.leader, self.near)
        self.leader.process.backend_thread.stall()
        self.assertEqual(1, self.count_elections(8))
        self.assertIs(first, self.leader)

    def test_it_leads_for_as_long_as_the_other_disks_are_slow(self):
        self.patch(slow_disk, "COOLDOWN_SECONDS", 1.0)
        self.set_fsync_seconds(0.3, *self.near)
        self.assertEqual(1, self.count_elections(45))
        self.set_fsync_seconds(0.001, self.near[1])
        self.assertEqual(0, self.count_elections(9))
        self.assertEqual(1, self.count_elections(5))
        self.assertIs(self.near[1], self.leader)

    def test_leadership_goes_back_and_forth_if_slow_disks_count_as_fit(self):
        self.patch(slow_disk, "COOLDOWN_SECONDS", 1.0)
        self.patch(Candidate, "is_fit", True)
        self.set_fsync_seconds(0.3, *self.near)
        self.assertGreater(self.count_elections(45), 2)

    def stall_near_backends(self):
        for machine in self.near:
            machine.process.backend_thread.stall()

    def test_it_leads_for_as_long_as_the_other_backends_are_stalled(self):
        self.stall_near_backends()
        self.assertEqual(1, self.count_elections(45))

    def test_leadership_goes_back_and_forth_if_stalled_backends_count_as_fit(self):
        self.patch(Candidate, "is_fit", True)
        self.stall_near_backends()
        self.assertGreater(self.count_elections(45), 2)

    def count_elections_with_recurring_stalls(self):
        """Return the elections in the second half of six rounds, in each of which the backends stall."""
        counts = []
        for _ in range(6):
            self.stall_near_backends()
            count = self.count_elections(8)
            for machine in self.near:
                machine.process.backend_thread.resume()
            counts.append(count + self.count_elections(15))
        return sum(counts[3:])

    def test_leadership_comes_to_rest_beside_backends_that_stall_again_and_again(self):
        self.assertEqual(0, self.count_elections_with_recurring_stalls())

    def test_recurring_stalls_move_leadership_if_the_wait_does_not_grow(self):
        self.patch(LeadershipAvoidance, "_record_failure", lambda _: None)
        self.assertEqual(6, self.count_elections_with_recurring_stalls())

    def test_disk_counts_as_slow_between_writes_but_not_once_it_is_idle(self):
        self.set_fsync_seconds(0.3, *self.near)
        self.write_for(10)
        term = self.cluster.term
        self.write_for(50, interval=25)
        self.assertEqual((self.far, term), (self.leader, self.cluster.term))
        self.assertEqual(1, self.count_elections(60, writing=False))

    def test_voter_that_lags_is_not_chosen(self):
        self.move_leader(self.far)
        is_append, lagging_id = is_message(MessageType.APP), self.near[0].member_id
        self.world.network.hold(lambda packet: packet.to == lagging_id and is_append(packet))
        self.set_fsync_seconds(0.3, self.near[1])
        attempts = self.record_attempts()
        self.write_for(20)
        self.assertEqual([], attempts)

    def record_attempts(self):
        times, node = [], self.node(self.far)
        self.patch(node, "transfer_leader", lambda to: times.append(self.world.clock.seconds()))
        return times

    def test_wait_doubles_after_a_failed_attempt_up_to_a_limit_and_is_forgotten_later(self):
        self.patch(leadership_avoidance, "WAIT_SECONDS_MAX", 40.0)
        self.patch(leadership_avoidance, "WAIT_RESET_SECONDS", 20.0)
        self.move_leader(self.far)
        self.crash_and_hold(self.near[0])
        attempts = self.record_attempts()
        self.wait_until(lambda: len(attempts) == 4, 200.0)
        timeout_seconds = self.far.config.request_timeout_seconds
        waits = [round(later - earlier - timeout_seconds, -1) for earlier, later in pairwise(attempts)]
        self.assertEqual([20, 40, 40], waits)
        del self.node(self.far).transfer_leader
        self.seconds_until_another_leads()
        self.run_for(21.0)
        self.move_leader(self.far)
        self.assertApproximates(11.25, self.seconds_until_another_leads(), 1.25)


class EarlierPeersTests(AvoidanceScenario):
    def check_it_keeps_leading_quietly(self, imitate):
        self.move_leader(self.far)
        self.world.on_assembled.append(
            lambda process: imitate(process.assembly.member.clustering.peers.rpc.handlers)
        )
        for machine in self.near:
            machine.kill()
            self.wait_until_serving()
        self.run_for(3.0)
        self.assertEqual(0, self.count_report_requests(20))
        self.assertIs(self.far, self.leader)

    def test_it_keeps_leading_beside_etcd(self):
        self.check_it_keeps_leading_quietly(lambda handlers: [handlers.pop(kind, 0) for kind in REPORT_RPCS])

    def test_it_keeps_leading_beside_release_0_6(self):
        def shorten_reports(handlers):
            report = handlers[DISK_REPORT_RPC.name]
            handlers[DISK_REPORT_RPC.name] = lambda body: succeed(self.successResultOf(report(body))[:24])

        self.check_it_keeps_leading_quietly(shorten_reports)


class AllFlaggedTests(AvoidanceScenario):
    flagged_names = ("m1", "m2", "m3")

    def test_leader_stays_and_asks_for_no_reports(self):
        term = self.cluster.term
        self.assertEqual(0, self.count_report_requests(30))
        self.assertEqual(term, self.cluster.term)

    def test_leadership_goes_back_and_forth_if_the_others_flags_are_ignored(self):
        self.patch(Candidate, "is_fit", True)
        self.patch(VoterSurvey, "willing_ids", lambda _: None)
        self.assertGreater(self.count_elections(30, writing=False), 1)

    def test_crashed_leader_is_replaced(self):
        self.crash_and_hold(self.leader)
        self.wait_until(self.cluster.leader, 4.0)


class SimulationCheckTests(MembershipScenario):
    def test_after_healing_each_flagged_member_may_stop_leading_only_once(self):
        self.patch(avoidance, "AVOIDING_POSITIONS", [range(self.members)])
        avoiding = avoidance.AvoidingMembers(self.cluster, Counter())
        for machine in self.cluster.machines:
            machine.kill()
        self.wait_until_serving()

        def move_leader(to):
            self.request_and_wait(pb.MoveLeaderRequest(targetID=to.member_id), self.leader)
            self.run_for(1.0)

        first, second = self.followers[0], self.leader
        move_leader(first)
        healed_at = self.world.clock.seconds()
        move_leader(second)
        move_leader(first)
        avoiding.check_transfers(healed_at)
        self.assertEqual([], self.world.problems)
        move_leader(second)
        avoiding.check_transfers(healed_at)
        self.assertIn("led 2 times without a fault", self.world.problems.pop())
