"""Small batches reach the backend every two seconds, unless something depends on an earlier commit."""

from twisted.trial.unittest import SynchronousTestCase

from tests.simulation.members import MembershipScenario
from tests.simulation.reconfiguration.test_voters import opened
from tests.tiers import extended, quick
from twistedetcd.pb.rpc_pb2 import CompactionRequest
from twistedetcd.server.storage.committer import is_worth_committing


@quick
class RuleTests(SynchronousTestCase):
    def test_batch_waits_only_if_it_is_small_grows_frees_nothing_and_follows_a_recent_commit(self):
        for batch_bytes, frees_space, is_growing, seconds, expected in (
            (256 * 1024 - 1, False, True, 1.99, False),
            (256 * 1024, False, True, 0.0, True),
            (1, True, True, 0.0, True),
            (1, False, False, 0.0, True),
            (1, False, True, 2.0, True),
        ):
            self.assertIs(expected, is_worth_committing(batch_bytes, frees_space, is_growing, seconds))


class SmallBatchCase(MembershipScenario):
    members = 1
    flags = ()

    def count_commits_in_four_seconds_of_puts(self):
        commits, ends_at = [], self.world.clock.seconds() + 4.0
        self.assembly(self.machine).member.committer.on_committed.append(lambda: commits.append(None))
        while self.world.clock.seconds() < ends_at:
            self.put(b"k")
        return len(commits)


@quick
class DefaultTests(SmallBatchCase):
    def leave_a_batch_waiting(self):
        member = self.assembly(self.machine).member
        self.put(b"k")
        member.committer.flush()
        self.put(b"k")
        for _ in range(6):
            self.put(b"late")
        self.assertGreater(member.write_buffer.operations, 0)
        return member

    @extended
    def test_steady_small_writes_are_committed_every_two_seconds(self):
        self.assertIn(self.count_commits_in_four_seconds_of_puts(), (1, 2, 3))

    def test_batch_is_committed_when_the_writes_pause(self):
        member = self.leave_a_batch_waiting()
        self.run_for(0.21)
        self.assertEqual(0, member.write_buffer.operations)

    def test_flush_does_not_wait(self):
        flushed = self.leave_a_batch_waiting().committer.flush()
        self.run_for(0.05)
        self.successResultOf(flushed)

    def test_compaction_does_not_wait(self):
        member = self.leave_a_batch_waiting()
        self.request_and_wait(CompactionRequest(revision=member.store.revision))
        for _ in range(6):
            self.put(b"k")
        self.assertFalse(member.write_buffer.removes_records)

    def test_waiting_batch_is_not_a_stall(self):
        self.assertIsNone(self.leave_a_batch_waiting().committer.commit_pending_since)

    def test_waiting_batch_is_hashed_and_survives_a_power_cut(self):
        self.leave_a_batch_waiting()
        hashes = self.kv_hashes()
        self.machine.crash(0.0)
        self.wait_until_serving()
        self.assertEqual([b"k", b"late"], self.keys())
        self.assertEqual(hashes, self.kv_hashes())


class KilledFollowerTests(SmallBatchCase):
    members = 3

    def test_wal_knows_that_all_but_the_last_write_of_a_waiting_batch_are_committed(self):
        """etcd's ``--force-new-cluster`` discards the entries that neither it nor the backend confirms."""
        follower = self.followers[0]
        for _ in range(10):
            self.put(b"k")
        committed = self.commit_index(follower)
        self.crash_and_hold(follower, chance=0.0)
        with opened(follower, follower.files) as disk:
            self.assertGreaterEqual(disk.recovered.hard_state.commit, committed - 1)


class ExplicitIntervalTests(SmallBatchCase):
    flags = ("--backend-batch-interval=100ms",)

    def test_every_interval_has_a_commit(self):
        self.assertGreater(self.count_commits_in_four_seconds_of_puts(), 35)


@extended
class NearlyFullTests(ExplicitIntervalTests):
    flags = ("--quota-backend-bytes=30000000",)


@extended
class TinyQuotaAndRequestLimitTests(ExplicitIntervalTests):
    """No single request can fill this store, but a small batch can."""

    flags = ("--quota-backend-bytes=200000", "--max-request-bytes=1000")
