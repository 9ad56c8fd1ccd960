"""Each rule about a member's store fails with a deliberate bug. `storage_bugs` has those for seeds."""

from twisted.internet.defer import succeed

from tests.simulation.members import MembershipScenario
from tests.tiers import if_long
from twistedetcd.pb.rpc_pb2 import DefragmentRequest
from twistedetcd.testing.simulation.ending import check_jobs_end
from twistedetcd.testing.simulation.housekeeping import check_no_false_damage


@if_long
class StoreRuleTests(MembershipScenario):
    members = 1
    flags = ("--backend-batch-interval=1h", "--checksum-verify-interval=2s")

    def setUp(self):
        super().setUp()
        self.member = self.assembly(self.machine).member
        self.backend = self.assembly(self.machine).disk.backend
        self.put(b"buffered")

    def assert_reported(self, text):
        problems, self.world.problems = self.world.problems, []
        self.assertIn(text, "\n".join(problems))

    def test_switch_during_a_commit_is_reported(self):
        self.member.committer.flush()
        self.backend.replace(self.backend.target, lambda: None)
        self.assert_reported("switched stores during a commit")

    def test_flush_that_ends_early_is_reported(self):
        self.member.committer.flush()
        self.patch(self.member.committer, "_wait_for_current_commit", lambda: succeed(None))
        self.member.committer.flush()
        self.assert_reported("ended a flush before its writes were durable")

    def test_flush_that_never_ends_is_reported(self):
        self.member.committer.flush()
        self.member.committer._current_commit_waiters.clear()
        check_jobs_end(self.cluster)
        self.assert_reported("never ended a flush")

    def test_copy_that_lacks_a_record_is_reported(self):
        self.member.defragmentation.on_switched.insert(0, lambda: self.backend.target.write({b"extra": {}}))
        self.request_and_wait(DefragmentRequest())
        self.assert_reported("differs from the old one")

    def test_store_that_is_closed_under_a_reader_is_reported(self):
        uncounted_view = self.backend.target.read()
        self.request_and_wait(DefragmentRequest())
        uncounted_view.close()
        self.assert_reported("closed a store that still had a reader")

    def test_snapshot_without_the_buffered_writes_is_reported(self):
        self.member.committer.flush()
        self.put(b"later")
        self.patch(self.member.snapshot_transfer, "_flush_and_open_reader", self.backend.read)
        self.member.create_db_snapshot().addCallback(lambda created: created[1].close())
        self.run_for(1.0)
        self.assert_reported("made a snapshot at index")

    def test_stop_that_leaves_a_commit_in_flight_is_reported(self):
        self.member.committer.flush()
        self.patch(self.member.committer, "stop", lambda: succeed(None))
        self.successResultOf(self.member.stop())
        self.assert_reported("ended its stop while a thread still used its store")

    def test_commit_after_a_stop_is_reported(self):
        self.patch(self.member.committer, "stop", lambda: succeed(None))
        self.successResultOf(self.member.stop())
        self.member.committer.flush()
        self.assert_reported("began a commit after its stop")

    def test_reader_that_is_never_closed_is_reported(self):
        self.member.committer.flush()
        self.backend.read()
        check_jobs_end(self.cluster)
        self.assert_reported("never ended a read")

    def test_damage_is_reported_where_none_is_expected(self):
        check_no_false_damage(self.machine.process)
        self.member.committer.flush()
        self.run_for(3.0)
        self.assertEqual([], self.world.problems)
        self.machine.flip_bit_in_store()
        self.run_for(3.0)
        self.assert_reported("reports damage")
