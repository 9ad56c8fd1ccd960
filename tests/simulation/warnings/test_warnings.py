"""Each warning of a cluster appears within a minute of its cause, and clears by itself."""

import errno
from contextlib import closing

from tests.simulation.auto_scenario import AutoScenario
from tests.simulation.members import MembershipScenario, is_message
from twistedetcd import __version__
from twistedetcd.api.metrics import server as server_metrics
from twistedetcd.mvcc import sizes
from twistedetcd.pb import inspect_pb2
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.raft.types import MessageType
from twistedetcd.schema import KEY
from twistedetcd.server.messaging.peer_rpcs import WARNINGS_RPC
from twistedetcd.server.warnings.sampling import SAMPLE_SECONDS
from twistedetcd.server.warnings.space import WAL_FREE_BYTES_MIN
from twistedetcd.testing.simulation.machine import WALL_CLOCK_START_SECONDS

QUOTA_BYTES = 1_000_000


class WarningAssertions:
    def setUp(self):
        super().setUp()
        for machine in self.cluster.machines:
            self.synchronize_clock(machine)
        # The members compared their clocks at their start, and would keep that result until the next probe.
        monitors = [self.assembly(one)._clock_drift for one in self.cluster.machines if one.is_serving]
        for monitor in monitors:
            monitor.start()
        self.wait_until(lambda: not any(list(monitor.warnings()) for monitor in monitors), 5)

    def synchronize_clock(self, machine):
        machine.shift_wall_clock(WALL_CLOCK_START_SECONDS - machine.wall_clock_offset)

    def warnings_by_kind(self, machine=None):
        """Return the messages of one member, or of all that serve, by kind."""
        machines = [machine] if machine else [one for one in self.cluster.machines if one.is_serving]
        return {
            warning.kind.value: warning.message
            for one in machines
            for warning in self.assembly(one).member.warnings.current()
        }

    def assert_appears(self, kind, text, machine=None):
        self.wait_until(lambda: kind in self.warnings_by_kind(machine), 60)
        self.assertIn(text, self.warnings_by_kind(machine)[kind])

    def assert_all_clear(self):
        self.wait_until(lambda: not self.warnings_by_kind(), 60)

    def assert_none_for(self, seconds):
        self.assertFalse(self.cluster.wait_until(self.warnings_by_kind, seconds), self.warnings_by_kind())

    def metric(self, machine, name, **labels):
        [value] = [
            sample.value
            for metric in server_metrics.collect(self.assembly(machine).member, ())
            for sample in metric.samples
            if (sample.name, sample.labels) == (name, labels)
        ]
        return value


class WarningScenario(WarningAssertions, MembershipScenario):
    flags = ("--heartbeat-interval=400", "--election-timeout=2000", f"--quota-backend-bytes={QUOTA_BYTES}")


class FaultToleranceTests(WarningScenario):
    def test_healthy_cluster_has_no_warning_even_during_a_rolling_restart(self):
        for machine in self.cluster.machines:
            self.crash_and_hold(machine)
            self.assert_none_for(35)
            self.resume_members(machine)
        self.assert_none_for(60)

    def test_one_of_three_voters_down(self):
        down, other = self.followers
        self.crash_and_hold(down)
        for machine in (self.leader, other):
            self.assert_appears("fault_tolerance", f"replace {down.name}.", machine)
        self.assertEqual(1, self.metric(other, "twistedetcd_warnings", kind="fault_tolerance"))
        self.resume_members(down)
        self.assert_all_clear()
        self.assertEqual(0, self.metric(other, "twistedetcd_warnings", kind="fault_tolerance"))

    def test_warning_counts_a_second_stopped_voter_at_its_next_poll(self):
        survivor = self.leader
        first, second = self.followers
        self.crash_and_hold(first)
        self.assert_appears("fault_tolerance", "Only 2 of 3 voters", survivor)
        self.crash_and_hold(second)
        self.run_for(10)
        names = ", ".join(sorted([first.name, second.name]))
        self.assertEqual(
            f"Only 1 of 3 voters can be reached, so there is no quorum. Start or reconnect {names}.",
            self.warnings_by_kind(survivor)["fault_tolerance"],
        )
        self.resume_members(first, second)
        self.assert_all_clear()

    def test_warning_of_too_few_voters_says_when_one_of_them_has_stopped(self):
        self.run_for(6)
        survivor = self.leader
        removed, voter = self.followers
        self.remove(removed)
        self.synchronize_clock(self.join(self.add(learner=True)))
        self.assert_appears("fault_tolerance", "Only 2 of 3 members can vote", self.leader)
        self.crash_and_hold(voter)
        self.run_for(10)
        self.assert_appears("fault_tolerance", f"no quorum. Start or reconnect {voter.name}.", survivor)
        self.resume_members(voter)

    def hold_appends(self, machine):
        is_append = is_message(MessageType.APP)
        return self.world.network.hold(lambda packet: packet.to == machine.member_id and is_append(packet))

    def test_voter_that_is_connected_but_stays_behind_is_no_fault_tolerance(self):
        behind = self.followers[0]
        hold = self.hold_appends(behind)
        self.write_keys(1)
        self.assert_none_for(40)
        self.assert_appears("fault_tolerance", "Only 2 of 3 voters can be reached and keep up", self.leader)
        self.assert_appears("fault_tolerance", f"network of {behind.name}.", self.leader)
        self.assertTrue(self.assembly(self.leader).member.clustering.peers.is_connected(behind.member_id))
        hold.end()
        self.write_keys(1)
        self.assert_all_clear()

    def test_voter_that_is_always_a_moment_behind_counts(self):
        hold = self.hold_appends(self.followers[0])
        for _ in range(60):
            hold.release()
            self.write_keys(1)
            self.assert_none_for(1)
        hold.end()

    def test_member_that_is_cut_off_says_that_it_has_no_quorum(self):
        cut_off = self.followers[0]
        self.isolate(cut_off)
        self.assert_appears("fault_tolerance", "there is no quorum", cut_off)
        self.assert_appears("no_leader", "majority", cut_off)
        self.assertNotIn("no_leader", self.warnings_by_kind(self.leader))
        self.heal()
        self.assert_all_clear()

    def test_two_voters_warn_only_if_a_learner_is_meant_to_be_the_third(self):
        self.run_for(6)
        self.remove(self.followers[0])
        self.assert_none_for(60)
        added = self.add(learner=True)
        self.synchronize_clock(self.join(added))
        self.assert_appears("fault_tolerance", "Only 2 of 3 members can vote")
        self.promote(added.member.ID)
        self.assert_all_clear()


class FiveVoterTests(WarningScenario):
    members = 5

    def test_five_voters_warn_from_the_second_failure(self):
        first, second, *_ = self.followers
        self.crash_and_hold(first)
        self.assert_none_for(60)
        self.crash_and_hold(second)
        self.assert_appears("fault_tolerance", "Only 3 of 5 voters")
        second.start()
        self.assert_all_clear()
        self.resume_members(first)


class SingleMemberTests(WarningScenario):
    members = 1

    def test_disk_must_hold_the_growth_to_the_quota_and_a_copy(self):
        machine = self.leader
        self.run_for(1)
        wal = self.assembly(machine).disk.directory.wal
        needed = 2 * QUOTA_BYTES - self.assembly(machine).disk.backend.size_bytes()
        machine.files.free_space = lambda directory: WAL_FREE_BYTES_MIN if directory == wal else needed
        self.assert_none_for(60)
        self.assertEqual(needed, self.metric(machine, "twistedetcd_disk_free_bytes", resource="backend"))
        machine.files.free_space = lambda directory: WAL_FREE_BYTES_MIN if directory == wal else needed - 1
        self.assert_appears("disk", "grow to its quota of 1 MB and then be copied")
        del machine.files.free_space
        self.assert_all_clear()

    def test_disk_of_the_wal_must_hold_its_growth_until_the_next_purge(self):
        machine = self.leader
        wal = self.assembly(machine).disk.directory.wal
        machine.files.free_space = lambda directory: 99_000_000 if directory == wal else 10**12
        self.assert_appears("disk", f"{wal} has 99 MB free, but the WAL")
        del machine.files.free_space
        self.assert_all_clear()

    def test_disk_that_cannot_be_measured_is_not_taken_for_empty(self):
        def fail(directory):
            raise OSError(errno.EIO, "Input/output error")

        self.leader.files.free_space = fail
        self.assert_appears("disk", "Input/output error")
        del self.leader.files.free_space
        self.assert_all_clear()

    def test_alarm(self):
        alarm = {"memberID": self.leader.member_id, "alarm": pb.NOSPACE}
        self.request_and_wait(pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, **alarm), self.leader)
        self.assert_appears("alarm", f"{self.leader.name} ({self.leader.member_id:x}) has the alarm NOSPACE")
        self.request_and_wait(pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, **alarm), self.leader)
        self.assert_all_clear()

    def test_stalled_storage(self):
        machine = self.leader
        usual = machine.files.latency_function
        machine.files.latency_function = lambda what, path: (
            30.0 * (what.startswith("sync") and "wal" not in path)
        )
        self.send_request(pb.PutRequest(key=b"k"), machine)
        self.assert_appears("storage_stalled", "backend")
        machine.files.latency_function = usual
        self.assert_all_clear()


class QuotaScenario(WarningScenario):
    members = 1

    def fill(self, share, key_of):
        """Put values until the store takes this share of its quota."""
        write_buffer, number = self.assembly(self.leader).member.write_buffer, 0
        while write_buffer.size_in_use_bytes() < share * QUOTA_BYTES:
            number += 1
            self.request_and_wait(pb.PutRequest(key=key_of(number), value=bytes(10_000)), self.leader)
            self.run_for(0.15)

    def compact(self):
        revision = self.assembly(self.leader).member.store.revision
        self.request_and_wait(pb.CompactionRequest(revision=revision, physical=True), self.leader)


class QuotaTests(QuotaScenario):
    def test_live_data_over_80_percent(self):
        self.fill(0.77, lambda number: b"a%d" % number)
        self.assert_none_for(60)
        self.fill(0.83, lambda number: b"b%d" % number)
        self.wait_until(lambda: "Live data" in self.warnings_by_kind().get("quota", ""), 60)
        self.request_and_wait(pb.DeleteRangeRequest(key=b"a", range_end=b"b"), self.leader)
        self.compact()
        self.assert_all_clear()

    def test_history_that_nothing_compacts(self):
        self.fill(0.83, lambda number: b"key")
        self.assert_appears("quota", "nothing compacts it")
        self.compact()
        self.assert_all_clear()


class MeasurementScenario(QuotaScenario):
    def lose_record(self, machine):
        """Delete the first record behind a member's back, and return the batch that puts it back."""
        self.wait_for_backends()
        backend = self.assembly(machine).disk.backend.target
        with closing(backend.read()) as view:
            key, value = next(iter(view.range(KEY, b"", None)))
        backend.write({KEY: {key: None}})
        self.write_keys(1)  # The member reads from a new view after its next commit.
        return {KEY: {key: value}}

    def damage(self, machine, share=0.75):
        self.write_keys(1, prefix=b"lost")
        repair = self.lose_record(machine)
        self.fill(share, lambda number: b"a%d" % number)
        self.assert_appears("damage", "is missing from the backend", machine)
        return repair


class SingleMemberMeasurementTests(MeasurementScenario):
    def test_missing_record_causes_a_warning_until_it_is_readable_again(self):
        machine, process = self.leader, self.leader.process
        repair = self.damage(machine)
        self.run_for(60)
        self.assertIn("damage", self.warnings_by_kind())
        self.assertIs(process, machine.process)
        self.assembly(machine).disk.backend.target.write(repair)
        self.write_keys(1)
        self.assert_all_clear()

    def test_warning_stays_when_the_next_samples_skip_the_missing_record(self):
        self.damage(self.leader)
        self.patch(sizes._Sampler, "weigh", lambda sampler, record_key: len(record_key))
        self.write_keys(1)
        self.run_for(60)
        self.assertIn("damage", self.warnings_by_kind())

    def test_warning_stays_when_the_store_is_too_small_to_be_measured(self):
        self.damage(self.leader)
        self.request_and_wait(pb.DeleteRangeRequest(key=b"a", range_end=b"b"), self.leader)
        self.compact()
        self.run_for(60)
        self.assertIn("damage", self.warnings_by_kind())


class QuotaAutoCompactMeasurementTests(MeasurementScenario):
    flags = (*QuotaScenario.flags, "--quota-auto-compact=10s")

    def test_attempts_to_make_space_log_no_traceback(self):
        self.damage(self.leader, share=0.93)
        self.run_for(30)
        self.assertEqual([], self.flushLoggedErrors())


class ThreeMemberMeasurementTests(MeasurementScenario):
    members = 3
    flags = (*QuotaScenario.flags, "--snapshot-count=20", "--snapshot-catchup-entries=5")

    def test_snapshot_that_replaces_the_store_ends_the_warning(self):
        machine = self.followers[0]
        self.damage(machine)
        self.isolate(machine)
        # The new store is too small to be measured.
        self.request_and_wait(pb.DeleteRangeRequest(key=b"a", range_end=b"b"), self.leader)
        self.compact()
        self.write_keys(50)
        self.heal()
        self.assert_all_clear()


class DeletionInClusterTests(WarningScenario):
    def test_member_with_peers_still_accepts_writes(self):
        machine = self.followers[0]
        machine.files.remove_directory(self.assembly(machine).disk.backend_directory)
        self.assert_appears("damage", "was deleted", machine)
        self.assertIsInstance(self.request_and_wait(pb.PutRequest(key=b"k"), machine), pb.PutResponse)


class DeletionTests(WarningScenario):
    members = 1

    def assert_warns_and_refuses_writes(self, path):
        process = self.leader.process
        self.assert_appears("damage", f"{path} was deleted, emptied or replaced")
        self.assert_appears("damage", f"`ETCDCTL_ENDPOINTS={self.leader.config.advertise_client_urls[0]} ")
        self.assert_refused("files were deleted", pb.PutRequest(key=b"k"))
        self.assertIs(process, self.leader.process)

    def test_deleted_store(self):
        path = self.assembly(self.leader).disk.backend_directory
        self.leader.files.remove_directory(path)
        self.assert_warns_and_refuses_writes(path)

    def test_emptied_wal_directory(self):
        path = self.assembly(self.leader).disk.directory.wal
        for name in self.leader.files.list(path):
            self.leader.files.remove(f"{path}/{name}")
        self.assert_warns_and_refuses_writes(path)

    def test_defragmentations_cause_no_warning(self):
        for _ in range(3):
            self.write_keys(50)
            self.request_and_wait(pb.DefragmentRequest(), self.leader)
            self.assert_none_for(SAMPLE_SECONDS)


class RetentionTests(QuotaScenario):
    flags = (*QuotaScenario.flags, "--auto-compaction-retention=8h")

    def test_retention_that_keeps_more_than_the_quota_holds(self):
        self.fill(0.83, lambda number: b"key")
        self.assert_appears("quota", "Shorten --auto-compaction-retention")
        self.compact()
        self.assert_all_clear()


class QuotaAutoCompactTests(QuotaScenario):
    flags = (*QuotaScenario.flags, "--quota-auto-compact=10s")

    def test_history_that_is_compacted_for_the_quota_causes_no_warning(self):
        self.fill(0.85, lambda number: b"key")
        self.assert_none_for(60)
        for _ in range(150):
            put = pb.PutRequest(key=b"key", value=bytes(10_000))
            self.assertIsInstance(self.request_and_wait(put, self.leader), pb.PutResponse)
            self.assert_none_for(1)


class ThreeMemberTests(WarningScenario):
    def test_clock_drift(self):
        drifting = self.followers[0]
        drifting.shift_wall_clock(20)
        self.assert_appears("clock_drift", f"member {drifting.name} ", self.leader)
        drifting.shift_wall_clock(-20)
        self.assert_all_clear()

    def test_peer_behind_a_reverse_proxy(self):
        transport, proxied = self.assembly(self.leader).member.clustering.peers._transport, self.followers[0]
        transport.proxied_peer_ids = [proxied.member_id]
        self.assert_appears("peer_proxy", f"Member {proxied.name} ", self.leader)
        self.assert_appears("peer_proxy", "--peer-transport=rafthttp", self.leader)
        transport.proxied_peer_ids = []
        self.assert_all_clear()

    def test_one_call_reports_on_silent_members_and_on_those_without_warnings(self):
        leader, (silent, old) = self.leader, self.followers
        del self.assembly(old).member.clustering.peers.rpc.handlers[WARNINGS_RPC.name]
        self.crash_and_hold(silent)
        self.assert_appears("fault_tolerance", silent.name, leader)
        response = self.request_and_wait(inspect_pb2.WarningsRequest(), leader)
        self.assertEqual(
            {leader.name: (False, False, 1), silent.name: (True, False, 0), old.name: (False, True, 0)},
            {row.name: (bool(row.error), row.is_unchecked, len(row.warnings)) for row in response.members},
        )
        self.assertEqual(
            [one.subject for one in self.assembly(leader).member.warnings.current()],
            [one.subject for row in response.members for one in row.warnings],
        )
        self.resume_members(silent)

    def test_each_member_that_responds_reports_its_own_release(self):
        silent = self.followers[0]
        expected = {machine.name: __version__ for machine in (self.leader, *self.followers)}
        expected[silent.name] = ""
        self.crash_and_hold(silent)
        for request in (inspect_pb2.WarningsRequest(), inspect_pb2.OverviewRequest()):
            response = self.request_and_wait(request, self.leader)
            self.assertEqual(expected, {row.name: row.release for row in response.members})
        self.resume_members(silent)

    def test_report_marks_learners(self):
        learner = self.add(learner=True).member
        response = self.request_and_wait(inspect_pb2.WarningsRequest(), self.leader)
        self.assertEqual([learner.ID], [row.ID for row in response.members if row.is_learner])


class SelfManagingTests(WarningAssertions, AutoScenario):
    def test_forming_and_replacing_a_member_cause_no_warning(self):
        self.form()
        machine = self.followers[0]
        old_id = machine.member_id
        machine.wipe()
        self.assert_none_for(90)
        self.assertNotEqual(old_id, machine.member_id)

    def test_action_that_stays_pending(self):
        self.form()
        actions = self.assembly(self.leader).member.automatic_actions
        actions.set_pending("action", "It waits.")
        self.assert_appears("pending_action", "It waits.")
        actions.clear_pending("action")
        self.assert_all_clear()
