"""A defragmentation or an installation switches stores while other jobs and callbacks use the store."""

from tests.simulation.test_snapshot_regressions import SnapshotScenario
from twistedetcd.errors import LeaderChangedError
from twistedetcd.pb.rpc_pb2 import CompactionRequest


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
