"""Leadership leaves a member whose disk is much slower than another voter's."""

from tests.simulation.members import MembershipScenario
from twistedetcd.api.metrics import server as server_metrics
from twistedetcd.pb import inspect_pb2
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.server.leader_change import slow_disk
from twistedetcd.server.leader_change.slow_disk import TRANSFER_ACTION, SlowDiskMonitor
from twistedetcd.server.messaging.peer_rpcs import DISK_REPORT_RPC, OVERVIEW_RPC
from twistedetcd.testing.network import LinkFaults


class SlowLeaderScenario(MembershipScenario):
    flags = ()

    def member(self, machine):
        return self.assembly(machine).member

    def set_fsync_seconds(self, seconds, *machines):
        for machine in machines:
            machine.files.latency_function = lambda what, path: seconds if what.startswith("sync") else 0.0

    def move_away(self, far, round_trip_seconds=0.1):
        """Put a member at a distance, as when the route of its connections changes."""
        link = LinkFaults(latency_seconds=(round_trip_seconds / 2,) * 2)
        for other in self.cluster.machines:
            self.world.network.set_faults(far.member_id, other.member_id, link)
            self.world.network.set_faults(other.member_id, far.member_id, link)

    def write_for(self, seconds, interval=0.5):
        for _ in range(round(seconds / interval)):
            self.send_request(pb.PutRequest(key=b"k"), self.cluster.leader())
            self.run_for(interval)

    def does_leadership_move(self, seconds=10):
        term = self.cluster.term
        self.write_for(seconds)
        return self.cluster.term != term

    def transfer_then_slow_the_new_leader(self):
        first = self.leader
        self.set_fsync_seconds(0.3, first)
        self.assertTrue(self.does_leadership_move())
        self.set_fsync_seconds(0.001, first)
        self.set_fsync_seconds(0.3, self.leader)
        return first


class SlowLeaderTests(SlowLeaderScenario):
    def test_leadership_moves_to_the_fast_voter_after_several_seconds(self):
        leader, (slow, fast) = self.leader, self.followers
        self.set_fsync_seconds(0.3, leader, slow)
        self.assertFalse(self.does_leadership_move(4))
        self.write_for(6)
        self.assertIs(fast, self.leader)
        samples = {
            sample.name: sample.value
            for metric in server_metrics.collect(self.member(leader), ())
            for sample in metric.samples
            if sample.labels == {"action": TRANSFER_ACTION}
        }
        self.assertEqual(
            {"twistedetcd_automatic_actions_total": 1, "twistedetcd_automatic_action_pending": 0}, samples
        )

    def test_leader_whose_fsync_takes_most_of_an_election_timeout_transfers_too(self):
        leader = self.leader
        self.set_fsync_seconds(0.85, leader)
        self.write_for(15, interval=0.1)
        self.assertEqual(1, self.member(leader).automatic_actions.counts[TRANSFER_ACTION])

    def test_brief_slowness_is_ignored(self):
        for _ in range(2):
            self.set_fsync_seconds(0.3, self.leader)
            self.assertFalse(self.does_leadership_move(3))
            self.set_fsync_seconds(0.001, self.leader)
            self.assertFalse(self.does_leadership_move(3))

    def test_leadership_stays_when_all_disks_become_slow(self):
        self.write_for(6)
        self.set_fsync_seconds(0.3, self.leader)
        self.set_fsync_seconds(0.1, *self.followers)
        self.assertFalse(self.does_leadership_move())

    def test_member_that_does_not_report_its_latency_is_not_chosen(self):
        for follower in self.followers:
            del self.member(follower).clustering.peers.rpc.handlers[DISK_REPORT_RPC.name]
        self.set_fsync_seconds(0.3, self.leader)
        self.assertFalse(self.does_leadership_move())

    def test_lagging_voter_is_not_chosen(self):
        self.write_for(6)
        slow, lagging = self.followers
        self.set_fsync_seconds(0.3, self.leader, slow)
        lagging.process.wal_thread.extra_delay_seconds = 3.0
        self.write_for(10)
        self.assertEqual({}, self.member(self.leader).automatic_actions.counts)

    def test_new_leader_waits_for_the_cooldown_and_shows_the_pending_transfer(self):
        self.patch(slow_disk, "COOLDOWN_SECONDS", 25.0)
        self.transfer_then_slow_the_new_leader()
        self.assertFalse(self.does_leadership_move(15))
        peers = self.member(self.leader).clustering.peers
        overview = self.successResultOf(peers.rpc.ask(peers.member_id, OVERVIEW_RPC, b""))
        [pending] = inspect_pb2.MemberOverview.FromString(overview).pending_actions
        self.assertIn("again in 1 min", pending)
        self.assertTrue(self.does_leadership_move())

    def test_leadership_moves_again_if_the_members_do_not_share_the_cooldown(self):
        self.patch(SlowDiskMonitor, "_cooldown_seconds", 0.0)
        self.transfer_then_slow_the_new_leader()
        self.assertTrue(self.does_leadership_move(15))

    def test_cooldown_survives_a_rolling_restart(self):
        self.transfer_then_slow_the_new_leader()
        for machine in self.cluster.machines:
            self.crash_and_hold(machine)
            self.resume_members(machine)
            self.run_for(2.0)
        self.set_fsync_seconds(0.3, self.leader)
        self.assertFalse(self.does_leadership_move())
        self.assertIn(TRANSFER_ACTION, self.member(self.leader).automatic_actions.pending)


class DistanceTests(SlowLeaderScenario):
    """Two members share a site, and the third is 100 ms away, with the fastest disk."""

    def setUp(self):
        super().setUp()
        self.near, self.far = self.followers
        self.run_for(2.0)
        self.move_away(self.far)
        self.set_fsync_seconds(0.003, self.near)
        self.set_fsync_seconds(0.001, self.far)

    def test_leadership_stays_while_the_disk_is_faster_than_the_far_member_responds(self):
        self.set_fsync_seconds(0.07, self.leader)
        self.assertFalse(self.does_leadership_move())

    def test_near_member_takes_over_from_a_slower_disk(self):
        self.set_fsync_seconds(0.3, self.leader)
        self.write_for(10)
        self.assertIs(self.near, self.leader)

    def test_far_member_takes_over_only_if_two_round_trips_are_faster(self):
        self.set_fsync_seconds(0.15, self.leader, self.near)
        self.assertFalse(self.does_leadership_move())
        self.set_fsync_seconds(0.35, self.leader)
        self.set_fsync_seconds(0.08, self.near)
        self.write_for(10)
        self.assertIs(self.far, self.leader)

    def test_leadership_stays_if_the_far_member_would_wait_for_an_equally_slow_disk(self):
        self.set_fsync_seconds(0.3, self.leader, self.near)
        self.assertFalse(self.does_leadership_move())

    def test_stalled_leader_transfers_to_the_far_member(self):
        for machine in (self.leader, self.near):
            machine.process.backend_thread.stall()
        self.write_for(8)
        self.assertIs(self.far, self.leader)


class BlockingFsyncTests(SlowLeaderScenario):
    flags = ("--fsync-in=reactor",)

    def test_responses_that_are_read_late_do_not_count_as_distance(self):
        self.run_for(2.0)
        for follower in self.followers:
            late = LinkFaults(latency_seconds=(0.3, 0.3))
            self.world.network.set_faults(follower.member_id, self.leader.member_id, late)
        self.set_fsync_seconds(0.3, self.leader)
        self.assertTrue(self.does_leadership_move())


class LongElectionTimeoutTests(SlowLeaderScenario):
    flags = ("--election-timeout=5000", "--heartbeat-interval=500")

    def test_voter_that_is_still_in_its_first_slow_fsync_is_not_chosen(self):
        """Nothing commits, so it has not fallen behind, and it does not count as stalled yet."""
        self.write_for(7)
        leader = self.leader
        self.set_fsync_seconds(0.1, leader)
        self.set_fsync_seconds(8.0, *self.followers)
        self.write_for(7.5)
        self.assertEqual({}, self.member(leader).automatic_actions.pending)


class DisabledTests(SlowLeaderScenario):
    flags = ("--slow-disk-leader-transfer=false",)

    def test_flag_keeps_leadership_on_a_slow_disk(self):
        self.set_fsync_seconds(0.3, self.leader)
        self.assertFalse(self.does_leadership_move())
