"""A defragmentation or an installation switches stores while other jobs and callbacks use the store."""

from twisted.internet.defer import succeed

from tests.simulation.storage.test_received_snapshots import SnapshotScenario
from twistedetcd.errors import DataDamagedError, LeaderChangedError, MemberError
from twistedetcd.pb.rpc_pb2 import CompactionRequest, DefragmentRequest, PutRequest


class AbortedWorkTests(SnapshotScenario):
    """The callers of the work that an installation aborts see the new store."""

    flags = (*SnapshotScenario.flags, "--compaction-batch-limit=1", "--compaction-sleep-interval=1h")

    def install(self, machine):
        self.heal()
        self.wait_until(lambda: self.caught_up(machine))
        self.assertEqual(1, self.installed)

    def test_read_that_begins_in_the_errback_of_an_aborted_read_sees_the_new_store(self):
        away = self.fall_behind()
        member = self.assembly(away).member
        member._slow_read_scheduler.pause_seconds = 3600.0
        hashes = []

        def hash_again(failure):
            failure.trap(LeaderChangedError)
            member._slow_read_scheduler.pause_seconds = 0.0
            member.store_hasher.hash(0).addCallback(hashes.append)

        member.store_hasher.hash(0).addErrback(hash_again)
        self.install(away)
        self.assertEqual([self.assembly(self.leader).member.store.revision], [one.revision for one in hashes])

    def test_waiter_for_an_aborted_compaction_sees_the_new_store(self):
        self.write_keys(5)
        self.request_and_wait(CompactionRequest(revision=3), self.leader)
        away = self.fall_behind()
        member = self.assembly(away).member
        idle = member.compactions.when_idle()
        idle.addCallback(lambda _: (member.store.revision, member.applied_index))
        self.assertNoResult(idle)
        member.compactions.set_urgent(True)  # for the compaction that the snapshot brings
        self.install(away)
        self.wait_until(lambda: idle.called)
        leader = self.assembly(self.leader).member
        self.assertEqual((leader.store.revision, leader.applied_index), self.successResultOf(idle))


class CommitDuringSwitchTests(SnapshotScenario):
    """No commit is in flight at a switch."""

    def test_defragmentation_switches_between_commits_although_a_job_flushes_after_each(self):
        machine = self.leader
        member, backend = self.assembly(machine).member, self.assembly(machine).disk.backend
        machine.process.backend_thread.extra_delay_seconds = 0.05
        replace, was_committing = backend.replace, []

        def record_and_replace(*arguments):
            was_committing.append(member.write_buffer.has_sealed_batch)
            replace(*arguments)

        self.patch(backend, "replace", record_and_replace)
        for number in range(200):
            self.send_request(PutRequest(key=b"k%03d" % number), machine)
            self.run_for(0.01)
            member.committer.flush().addCallback(lambda _: member.committer.flush())
            if number == 10:
                defragmented = member.defragmentation.run()
        self.successResultOf(defragmented)
        self.assertEqual([False], was_committing)

    def break_pause(self, machine):
        self.patch(self.assembly(machine).member.committer, "flush_and_pause", lambda: succeed(None))

    def assert_monitor_saw_refusal(self):
        self.assertIn("had to refuse a switch of stores", self.world.problems.pop())

    def test_defragmentation_without_a_pause_fails_and_keeps_the_old_store_in_use(self):
        machine = self.leader
        backend = self.assembly(machine).disk.backend
        old_store = backend.target
        self.break_pause(machine)
        self.assert_refused("defragmentation failed: refused to switch", DefragmentRequest(), machine)
        self.assert_monitor_saw_refusal()
        self.assertIs(old_store, backend.target)
        self.assertEqual([], self.leftover_snapshot_files(machine))
        self.write_keys(5)
        self.wait_for_backends()
        self.assertEqual(0, self.assembly(machine).member.write_buffer.operations)

    def test_installation_without_a_pause_stops_the_member_and_the_next_start_finishes_it(self):
        away, errors = self.fall_behind(), []
        exit_on_error = away.process._exit_on_error
        self.patch(away.process, "_exit_on_error", lambda error: (errors.append(error), exit_on_error(error)))
        away.expected_failure_reason = "its commits were not paused"
        self.break_pause(away)
        self.heal()
        self.wait_until(lambda: away.start_count == 2 and self.caught_up(away))
        self.assert_monitor_saw_refusal()
        [error] = errors
        self.assertIsInstance(error, MemberError)
        self.assertNotIsInstance(error, DataDamagedError)
        self.assertEqual(1, self.installed)
        self.assertEqual(1, len(self.kv_hashes()))
