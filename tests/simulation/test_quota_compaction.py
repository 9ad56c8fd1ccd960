"""``--quota-auto-compact`` in simulated clusters."""

from __future__ import annotations

from dataclasses import replace

from tests.simulation.test_alarm_regressions import AlarmScenario
from twistedetcd.cluster.alarms import NOSPACE
from twistedetcd.errors import NoSpaceError, StoppedError, TooManyRequestsError
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.server.consensus import intake
from twistedetcd.server.coordination.capabilities import Capabilities
from twistedetcd.server.storage import autodefrag, quota_compaction
from twistedetcd.server.storage.revision_ages import RevisionAges
from twistedetcd.server.storage.space_reports import SPACE_REPORT_RPC
from twistedetcd.startup.housekeeping import Housekeeping

QUOTA_BYTES = 400_000
VALUE_BYTES = 4000
PUTS_PER_QUOTA = QUOTA_BYTES // VALUE_BYTES


class QuotaScenario(AlarmScenario):
    flags = (f"--quota-backend-bytes={QUOTA_BYTES}", "--quota-auto-compact=2s")

    def member(self, machine=None):
        return self.assembly(machine or self.leader).member

    def share(self, machine=None):
        member = self.member(machine)
        return member.pending.size_in_use_bytes() / member.quota.bytes_max

    def reconfigure(self, machine, **fields):
        machine.config = replace(machine.config, **fields)
        machine.kill()
        self.wait_until_serving()

    def put_request(self, key=b"k", size=VALUE_BYTES):
        return pb.PutRequest(key=key, value=bytes(size))

    def overwrite(self, count, machine=None, pause_seconds=0.0):
        for _ in range(count):
            self.request_ok(self.put_request(), machine)
            self.run_for(pause_seconds)

    def fill_until_refused(self, key=lambda number: b"k"):
        for number in range(2 * PUTS_PER_QUOTA):
            response = self.request_and_wait(self.put_request(key(number)), self.leader)
            if not isinstance(response, pb.PutResponse):
                self.assertIn(NoSpaceError.message, str(response))
                self.run_for(1.0)
                return
        self.fail("no write was refused")

    def record_alarms(self):
        """Return a list that receives every alarm that the running members apply."""
        seen = []
        for machine in self.cluster.machines:
            alarms = self.member(machine).alarms
            alarms.on_changed.append(lambda alarms=alarms: seen.extend(alarms.active()))
        return seen

    def compact_revision(self):
        return self.member().store.compact_revision


class HistoryTests(QuotaScenario):
    def test_compaction_starts_at_90_percent_and_aims_at_70(self):
        shares = []
        while self.compact_revision() < 0:
            shares.append(self.share())
            self.overwrite(1, pause_seconds=0.3)
        self.run_for(1.0)
        self.assertTrue(0.885 <= max(shares) < 0.92, shares)
        self.assertApproximates(self.share(), 0.7, 0.02)
        counts = [
            self.member(one).automatic_actions.counts["compact_history"] for one in self.cluster.machines
        ]
        self.assertEqual(sum(counts), 1)

    def test_bursts_wait_on_leaders_and_followers_without_an_alarm(self):
        alarms, written_at = self.record_alarms(), {}
        for number in range(24):
            machine = self.cluster.machines[number % 3]
            outcomes = [self.send_request(self.put_request(), machine) for _ in range(20)]
            while not all(outcomes):
                self.run_for(0.02)
                self.assertLess(self.share(), 1.25)  # a burst may be in flight
                compacted = self.cluster.chronicle.change_at(self.compact_revision())
                written_at.setdefault(
                    self.compact_revision(), compacted and compacted.at - self.world.clock.seconds()
                )
            self.assertEqual({type(outcome) for [outcome] in outcomes}, {pb.PutResponse})
        self.assertEqual(alarms, [])
        self.assertLessEqual(max(filter(None, written_at.values())), -1.98)
        self.run_for(5.0)  # A compaction between two members' responses would make them differ.
        self.assertEqual(len(self.kv_hashes()), 1)

    def test_a_large_write_gets_more_space_than_the_target_leaves(self):
        alarms = self.record_alarms()
        self.overwrite(80)
        self.request_ok(self.put_request(b"large", QUOTA_BYTES // 2))
        self.assertEqual(alarms, [])

    def test_a_write_larger_than_the_quota_is_refused_and_costs_no_history(self):
        self.overwrite(80)
        self.assert_refused(NoSpaceError.message, self.put_request(size=QUOTA_BYTES))
        self.run_for(1.0)
        self.assertEqual((self.compact_revision(), self.alarms()), (-1, {()}))

    def test_leader_changes_at_any_step_raise_no_alarm(self):
        for delay in range(8):
            while self.share() < 0.89:
                self.overwrite(1)
            for _ in range(15):
                self.send_request(self.put_request(), self.followers[0])
            self.run_for(0.03 * delay)
            self.leader.kill()
            self.wait_until_serving()
            self.overwrite(20)
        self.assertNotIn(NoSpaceError.message, str([one.outcome for one in self.record.operations]))

    def test_a_member_that_catches_up_through_several_quotas_raises_no_alarm(self):
        alarms, away = self.record_alarms(), self.followers[0]
        self.crash_and_hold(away)
        self.overwrite(3 * PUTS_PER_QUOTA)
        self.run_for(3.0)
        revision = self.compact_revision()
        self.resume_members(away)
        self.run_for(3.0)
        self.assertEqual((alarms, self.compact_revision()), ([], revision))

    def test_the_alarm_of_a_former_member_is_cleared(self):
        self.change_alarm(pb.AlarmRequest.ACTIVATE, NOSPACE, 5)
        self.overwrite(1)

    def test_the_alarm_of_a_member_that_is_down_is_cleared_once_the_others_have_space(self):
        self.fill_until_refused(lambda number: b"live/%03d" % number)
        down = self.leader
        self.crash_and_hold(down)
        self.run_for(20.0)
        self.assertIn(down.member_id, [alarm.memberID for alarm in self.member().alarms.active()])
        self.request_ok(pb.DeleteRangeRequest(key=b"live/", range_end=b"live/050"), self.leader)
        self.run_for(5.0)
        self.overwrite(1, self.leader)
        self.resume_members(down)
        self.overwrite(1, down)


class FullestMemberTests(QuotaScenario):
    def make_earlier_release(self, machine, quota_bytes):
        self.reconfigure(machine, quota_auto_compact_seconds=0.0, quota_backend_bytes=quota_bytes)
        self.assertNotIn(SPACE_REPORT_RPC, self.member(machine).clustering.peers.rpc.handlers)

    def assert_follows(self, fullest, writer):
        alarms = self.record_alarms()
        self.overwrite(2 * PUTS_PER_QUOTA, writer, pause_seconds=0.1)
        self.assertEqual(alarms, [])
        self.assertTrue(0.6 < self.share(fullest) < 0.97, self.share(fullest))

    def test_a_follower_with_a_smaller_quota_sets_the_pace(self):
        small = self.followers[0]
        self.reconfigure(small, quota_backend_bytes=QUOTA_BYTES // 2)
        self.assert_follows(small, self.leader)

    def test_one_upgraded_follower_compacts_for_a_fuller_leader_of_an_earlier_release(self):
        old_leader, old_follower, _ = self.cluster.machines
        self.make_earlier_release(old_follower, QUOTA_BYTES)
        self.make_earlier_release(old_leader, QUOTA_BYTES // 2)
        if self.leader is not old_leader:
            self.move_leader(old_leader)
        self.assert_follows(old_leader, old_follower)

    def test_the_alarm_of_an_earlier_release_is_cleared_for_it(self):
        old = self.followers[0]
        self.make_earlier_release(old, QUOTA_BYTES // 2)
        alarms = self.record_alarms()
        for _ in range(60):
            self.send_request(self.put_request(), old)
        self.wait_until(lambda: alarms)
        self.run_for(5.0)
        self.overwrite(1, old)

    def test_a_peer_whose_compaction_is_stuck_costs_no_further_history(self):
        view = self.member(self.followers[0]).store.read()
        self.overwrite(95)
        self.run_for(3.0)
        revision = self.compact_revision()
        self.run_for(150.0)
        self.assertEqual(self.compact_revision(), revision)
        view.end()

    def test_nothing_happens_while_a_member_runs_go_etcd(self):
        is_etcd, etcd_id = Capabilities.is_etcd, self.followers[0].member_id
        self.reconfigure(self.followers[0], quota_auto_compact_seconds=0.0)
        patch = self.patch(Capabilities, "is_etcd", lambda self, one: one == etcd_id or is_etcd(self, one))
        self.run_for(1.0)
        self.fill_until_refused()
        self.run_for(10.0)
        self.assertEqual(self.compact_revision(), -1)
        patch.restore()
        self.run_for(1.0)
        self.overwrite(1)


class SingleMemberTests(QuotaScenario):
    members = 1

    def test_live_data_loses_no_history_and_a_deletion_restores_writes(self):
        self.overwrite(5)
        self.fill_until_refused(lambda number: b"live/%03d" % number)
        self.run_for(60.0)
        self.assertEqual(self.compact_revision(), -1)
        self.assert_refused(NoSpaceError.message, self.put_request())
        deleted = self.request_ok(pb.DeleteRangeRequest(key=b"live/", range_end=b"live/020"))
        self.run_for(1.5)
        self.assertLess(self.compact_revision(), deleted.header.revision)
        self.wait_until(lambda: not self.member().alarms.active(), 10.0)
        self.overwrite(1)

    def test_writes_during_a_slow_commit_count_against_the_quota(self):
        self.machine.process.backend_thread.extra_delay_seconds = 2.0
        for number in range(PUTS_PER_QUOTA + 10):
            self.request_and_wait(self.put_request(b"live/%03d" % number))
        self.run_for(10.0)
        self.assertNotEqual(self.alarms(), {()})
        self.assertLess(self.share(), 1.02)

    def test_mostly_live_data_still_takes_overwrites(self):
        for number in range(84):
            self.request_ok(self.put_request(b"live/%03d" % number))
        self.overwrite(PUTS_PER_QUOTA)

    def test_recent_history_is_kept_even_if_that_stops_writes_until_it_is_old(self):
        self.reconfigure(self.machine, quota_auto_compact_seconds=100.0)
        self.fill_until_refused()
        self.machine.shift_wall_clock(86400)
        self.run_for(5.0)
        self.reconfigure(self.machine)
        self.assert_refused(NoSpaceError.message, self.put_request())
        self.run_for(75.0)
        self.assertEqual(self.compact_revision(), -1)
        self.wait_until(lambda: not self.member().alarms.active(), 30.0)
        self.overwrite(1)

    def test_opening_a_full_store_discards_nothing_until_the_first_write(self):
        self.reconfigure(self.machine, quota_auto_compact_seconds=0.0)
        self.fill_until_refused()
        self.reconfigure(self.machine, quota_auto_compact_seconds=2.0)
        self.keys()
        self.run_for(60.0)
        self.assertEqual(self.compact_revision(), -1)
        self.assertEqual(["alarm"], [warning.kind for warning in self.member().warnings.current()])
        self.overwrite(1)

    def test_replaying_the_wal_is_not_a_write(self):
        self.reconfigure(self.machine, quota_auto_compact_seconds=0.0, backend_batch_interval_seconds=3600.0)
        self.overwrite(91)
        self.reconfigure(self.machine, quota_auto_compact_seconds=2.0, backend_batch_interval_seconds=0.1)
        self.run_for(30.0)
        self.assertGreater(self.share(), 0.9)

    def test_an_explicit_flag_keeps_the_alarm(self):
        self.reconfigure(self.machine, explicit_flags=frozenset({"quota-auto-disarm"}))
        self.change_alarm(pb.AlarmRequest.ACTIVATE, NOSPACE, self.machine.member_id)
        self.run_for(10.0)
        self.assert_refused(NoSpaceError.message, self.put_request())

    def block_compaction_and_fill(self):
        view = self.member().store.read()
        while self.share() < 0.985:
            self.overwrite(1, pause_seconds=0.15)
        return view

    def test_waiting_writes_keep_their_order_and_are_limited(self):
        self.patch(intake, "QUEUED_PROPOSALS_MAX", 2)
        view, outcomes = self.block_compaction_and_fill(), []
        for request in self.put_request(b"a", 10_000), pb.DeleteRangeRequest(key=b"a"), self.put_request():
            outcomes.append(self.send_request(request))
            self.run_for(0.2)
        self.assertEqual(outcomes[:2], [[], []])
        self.assertIn(TooManyRequestsError.message, str(outcomes[2]))
        self.assertEqual(self.keys(), [b"k"])
        view.end()
        self.wait_until(lambda: all(outcomes))
        self.assertEqual(outcomes[1][0].deleted, 1)

    def test_a_waiting_write_fails_when_the_member_stops(self):
        view = self.block_compaction_and_fill()
        outcome = self.send_request(self.put_request(size=10_000))
        self.run_for(0.5)
        self.machine.stop()
        self.run_for(0.3)
        self.assertIn(StoppedError.message, str(outcome))
        view.end()

    def test_writes_stop_waiting_for_a_compaction_that_frees_nothing(self):
        view = self.block_compaction_and_fill()
        outcomes = []
        for _ in range(5):
            self.caller.ask(self.machine, self.put_request(size=10_000), 20.0).addCallback(outcomes.append)
            self.run_for(quota_compaction.NO_PROGRESS_SECONDS_MAX / 3)
        self.assertIn("timed out", str(outcomes[0]))
        self.assertIn(NoSpaceError.message, str(outcomes[-1]))
        view.end()
        self.run_for(1.0)
        self.overwrite(1)

    def test_periodic_retention_compacts_although_the_member_restarts_more_often(self):
        self.reconfigure(self.machine, quota_auto_compact_seconds=0.0, auto_compaction_retention="1m")
        for _ in range(9):
            self.overwrite(1, pause_seconds=10.0)
            self.reconfigure(self.machine)
        self.assertIn(self.compact_revision(), (4, 5))

    def test_the_usage_estimate_separates_live_data_from_history_with_the_feature_off(self):
        built, build = [], Housekeeping.__init__
        self.patch(
            Housekeeping, "__init__", lambda *arguments: built.append(arguments[0]) or build(*arguments)
        )
        self.reconfigure(self.machine, quota_auto_compact_seconds=0.0)
        [housekeeping] = built

        def percentages():
            self.run_for(6.0)
            housekeeping.usage.estimate()
            self.run_for(1.0)
            usage = housekeeping.usage.estimate()
            return usage and [round(10 * size / usage.quota_bytes) * 10 for size in usage[1:]]

        for number in range(50):
            self.request_ok(self.put_request(b"live/%03d" % number))
        self.assertIsNone(percentages())
        self.overwrite(30)
        self.assertEqual(percentages(), [50, 30])
        self.request_ok(pb.DeleteRangeRequest(key=b"live/", range_end=b"live/020"))
        self.assertEqual(percentages(), [30, 50])
        self.assertFalse(housekeeping.will_compact_history())
        self.reconfigure(self.machine, quota_auto_compact_seconds=2.0)
        self.assertTrue(built[1].will_compact_history())


class SparsePageTests(QuotaScenario):
    """Live records are spread over all pages, so only a defragmentation lowers the size in use."""

    members = 1

    def setUp(self):
        self.patch(autodefrag, "PACKED_OVERHEAD", 1.0)  # that of the simulated backend
        super().setUp()
        backend = self.assembly(self.machine).disk.backend.target
        get_size, sizes = backend.size_in_use_bytes, [0, 0]

        def size_with_gaps():
            size = get_size()
            sizes[:] = size, sizes[1] + max(0, size - sizes[0])
            return sizes[1]

        backend.size_in_use_bytes = size_with_gaps
        self.counts = self.member().automatic_actions.counts

    def test_pages_are_repacked_before_more_history_is_discarded(self):
        while not self.counts["defragment"]:
            self.overwrite(1, pause_seconds=0.5)
        self.assertEqual(self.counts["compact_history"], 1)
        self.assertGreater(self.share(), 0.68)

    def test_pages_are_repacked_if_the_history_is_too_recent_to_be_discarded(self):
        self.overwrite(50)
        revision = self.member().store.revision
        self.request_ok(pb.CompactionRequest(revision=revision, physical=True))
        self.patch(RevisionAges, "revision_of_age", lambda self, seconds: 0)
        self.overwrite(70, pause_seconds=0.05)


class DefragmentationTests(QuotaScenario):
    """The simulated backend has no free pages, so each test adds some until the member has defragmented."""

    def setUp(self):
        self.patch(autodefrag, "UNUSED_SPACE_SECONDS", 30.0)
        super().setUp()
        self.overwrite(10)

    def add_free_pages(self, machine):
        backend = self.assembly(machine).disk.backend.target
        backend.size_bytes = lambda: autodefrag.DEFRAGMENT_DATABASE_BYTES_MIN
        backend.size_in_use_bytes = lambda: 50_000
        return backend

    def counts(self):
        return [self.member(one).automatic_actions.counts["defragment"] for one in self.cluster.machines]

    def test_members_defragment_one_at_a_time_once_space_has_stayed_free(self):
        for machine in self.cluster.machines:
            self.add_free_pages(machine)
            machine.process.worker_threads.extra_delay_seconds = 5.0
        self.run_for(19.0)
        self.assertFalse(any(self.member(one).defragmentation.running for one in self.cluster.machines))
        for _ in range(1200):
            self.run_for(0.1)
            self.assertLessEqual(
                sum(self.member(one).defragmentation.running for one in self.cluster.machines), 1
            )
        self.assertEqual(self.counts(), [1, 1, 1])

    def test_an_explicit_threshold_of_zero_prevents_it(self):
        self.reconfigure(self.machine, explicit_flags=frozenset({"auto-defrag-threshold"}))
        self.add_free_pages(self.machine)
        self.run_for(60.0)
        self.assertEqual(self.counts(), [0, 0, 0])
