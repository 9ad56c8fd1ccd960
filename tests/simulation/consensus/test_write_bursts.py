"""Bursts wait for their turn in a cluster, also through faults, and the simulation notices if they do not."""

from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from tests.simulation.members import MembershipScenario, is_message
from tests.tiers import LONG, extended, quick
from twistedetcd.pb.rpc_pb2 import MoveLeaderRequest, PutRequest, PutResponse
from twistedetcd.raft.types import MessageType
from twistedetcd.server.consensus import window
from twistedetcd.server.consensus.window import WindowLane, WriteWindow
from twistedetcd.server.consensus.writes import Writes
from twistedetcd.testing.simulation import burst
from twistedetcd.testing.simulation.caller import Caller, Record
from twistedetcd.testing.simulation.calls import NetworkConditions
from twistedetcd.testing.simulation.run import Simulation


@quick
class BurstPhaseTests(MembershipScenario):
    def problems(self):
        sender, bystander = (
            Caller(self.world, name, self.world.random(name), NetworkConditions(), Record()) for name in "ab"
        )
        self.counts = Counter()
        burst.BurstPhase(self.cluster, sender, bystander, self.counts).run()
        problems, self.world.problems[:] = " ".join(self.world.problems), []
        return problems

    def test_burst_that_outlasts_the_request_timeout_is_stored(self):
        self.assertEqual("", self.problems())
        self.assertEqual(len(burst.VALUE_SIZES), self.counts["burst_writes"])

    @extended
    def test_learner_must_catch_up_too(self):
        """The leader keeps files for a learner that is behind, which the final checks would call a leak."""
        learner = self.join(self.add(learner=True))
        self.isolate(learner)
        self.assertIn("did not catch up", self.problems())
        self.heal()

    @extended
    def test_detects_a_member_without_a_window(self):
        self.patch(WindowLane, "fits", lambda lane, size, limit_bytes: True)
        self.assertIn("did not survive a burst", self.problems())

    @extended
    def test_detects_a_timeout_that_starts_on_arrival(self):
        self.patch(Writes, "_record_progress", lambda writes: None)
        self.assertIn("did not survive a burst", self.problems())

    @extended
    def test_detects_a_write_that_overtakes_its_connection(self):
        self.patch(
            WriteWindow,
            "must_wait",
            lambda window, lane, size, waiter: not lane.fits(size, window.limit_bytes),
        )
        self.assertIn("out of order", self.problems())


class FaultTests(MembershipScenario):
    def send_burst(self, machine):
        """Send six writes, of which two fit the window."""
        self.node(machine).writes.window.bytes_max = 2500
        outcomes = []
        for _ in range(6):
            self.caller.ask(machine, PutRequest(key=b"k", value=bytes(1000)), 60.0).addCallback(
                outcomes.append
            )
        self.run_for(0.1)
        return outcomes

    def test_change_of_leader_loses_only_the_writes_in_the_window(self):
        forwarded = self.world.network.hold(is_message(MessageType.PROP))
        outcomes = self.send_burst(self.followers[0])
        forwarded.drop()
        forwarded.end()
        self.crash_and_hold(self.leader)
        self.wait_until(lambda: len(outcomes) == 6)
        self.assertEqual([True] * 4 + [False] * 2, [isinstance(one, PutResponse) for one in outcomes])

    def send_burst_and_hold_its_window(self, follower):
        hold = self.world.network.hold(is_message(MessageType.PROP))
        outcomes = self.send_burst(follower)
        hold.wanted = lambda packet: False
        return outcomes, hold

    def test_reset_lets_waiting_writes_pass_the_lost_ones_which_keep_their_deadline_and_are_not_resent(self):
        follower = self.followers[0]
        store = self.assembly(follower).member.store
        revision = store.revision
        outcomes, _ = self.send_burst_and_hold_its_window(follower)
        self.world.network.reset(follower.member_id, self.leader.member_id)
        self.run_for(6)
        self.assertEqual([PutResponse] * 4, [type(one) for one in outcomes])
        self.run_for(2)
        self.assertEqual(6, len(outcomes))
        self.assertEqual(revision + 4, store.revision)

    def test_write_that_survives_resets_is_answered_and_leaves_the_window_only_once(self):
        follower = self.followers[0]
        outcomes, hold = self.send_burst_and_hold_its_window(follower)
        for _ in range(2):
            self.world.network.reset(follower.member_id, self.leader.member_id)
            self.run_for(1)
        hold.end()
        self.run_for(1)
        self.assertEqual([PutResponse] * 6, [type(one) for one in outcomes])
        self.assertEqual(0, self.node(follower).writes.window.proposed_bytes)

    def test_neither_a_full_send_queue_nor_a_reset_of_another_peer_frees_the_window(self):
        follower, other = self.followers
        outcomes, _ = self.send_burst_and_hold_its_window(follower)
        follower.process.peer_transport.lost(self.leader.member_id)
        self.world.network.reset(follower.member_id, other.member_id)
        self.run_for(1)
        self.assertEqual([], outcomes)

    def test_window_ends_empty_after_repeated_resets_on_a_slow_link(self):
        self.world.network.faults, follower, bursts = burst.SLOW_LINK, self.followers[0], []
        for number in range(20):
            bursts.append(self.send_burst(follower))
            self.run_for(0.03 * number)
            self.world.network.reset(follower.member_id, self.leader.member_id)
        self.wait_until(lambda: all(len(outcomes) == 6 for outcomes in bursts), 60)
        writes = self.node(follower).writes
        self.assertEqual(0, writes.window.proposed_bytes)
        self.assertEqual(0, writes.pending_count)

    def test_bursts_through_all_members_survive_links_that_need_a_minute_for_the_largest_windows(self):
        self.patch(window, "WINDOW_BYTES_MIN", 5000)
        self.world.network.faults, calls = burst.SLOW_LINK, []
        for machine in self.leader, *self.followers:
            self.node(machine).writes.window.bytes_max = 200_000
            calls += [
                self.caller.ask(machine, PutRequest(key=b"k", value=bytes(2000)), 60.0) for _ in range(40)
            ]
        self.run_for(40)
        self.assertEqual({PutResponse}, {type(self.successResultOf(call)) for call in calls})

    def test_member_without_a_quorum_fails_the_whole_burst_within_two_request_timeouts(self):
        follower = self.followers[0]
        self.isolate(follower)
        outcomes = self.send_burst(follower)
        self.run_for(14.4)
        self.assertEqual([False] * 6, [isinstance(one, PutResponse) for one in outcomes])
        self.assertEqual(0, self.node(follower).writes.window.proposed_bytes)


class LeadershipTransferTests(MembershipScenario):
    """The old leader needs most of a second to pass on the writes that it gets during the transfer."""

    flags = ()

    def assert_forwarded_writes_survive(self, begin_transfer):
        leader, followers = self.leader, self.followers
        for follower in followers:
            self.world.network.set_faults(leader.member_id, follower.member_id, burst.SLOW_LINK)
        forwarded = self.world.network.hold(is_message(MessageType.PROP))
        calls = [self.caller.ask(one, PutRequest(key=b"k", value=bytes(4000))) for one in followers]
        self.run_for(0.05)
        begin_transfer()
        self.run_for(0.01)
        forwarded.end()
        self.run_for(4)
        self.assertIsNot(leader, self.leader)
        self.assertEqual([PutResponse] * 2, [type(self.successResultOf(call)) for call in calls])

    def test_move_leader_fails_no_forwarded_write(self):
        request = MoveLeaderRequest(targetID=self.followers[0].member_id)
        self.assert_forwarded_writes_survive(lambda: self.send_request(request, self.leader))

    def test_graceful_stop_of_the_leader_fails_no_forwarded_write(self):
        self.assert_forwarded_writes_survive(self.leader.stop)


@extended
class TinyWindowTests(SynchronousTestCase):
    def test_guarantees_hold_through_faults_when_most_writes_wait_and_the_window_ends_empty(self):
        self.patch(window, "WINDOW_BYTES", 100)
        for seed in (1, 2, 3) if LONG else (1,):
            simulation = Simulation(seed)
            result = simulation.run(20.0)
            self.assertEqual(([], []), (result.problems, result.violations), f"seed {seed}")
            for machine in simulation.cluster.voters():
                self.assertEqual(0, machine.process.assembly.member.writes.window.proposed_bytes)
