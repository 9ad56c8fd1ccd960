"""When a restore may skip the timeline of a member that joined just before the loss, with a wrong clock."""

from tests.backup.case import BackupCase
from tests.backup.timelines import find_histories
from twistedetcd.apply import request as kinds
from twistedetcd.backup.planning import RestorePoint, plan_restores
from twistedetcd.errors import BackupError
from twistedetcd.pb.rpc_pb2 import LeaseGrantRequest


class JoiningTimelineTests(BackupCase):
    def is_restorable(self, unarchived=lambda: None, archived=lambda: None):
        """Make requests that no timeline has, and then some that a timeline without a snapshot has."""
        self.start(snapshot_count=1)
        self.put()
        before = set(self.files("*.*"))
        unarchived()
        self.stop(flush=False)
        self.disk.remove(self.state_path)
        self.wall_clock.advance(3600)
        self.start()
        archived()
        self.stop()
        for path in set(self.files("*.db*")) - before:
            path.unlink()
        [history] = find_histories(self.target, self.fail)
        try:
            return bool(plan_restores(history, RestorePoint(), self.warnings.append))
        except BackupError as error:
            self.assertIn("before the others", str(error))
            return False

    def grant_leases(self, count):
        for number in range(count):
            self.propose(kinds.LEASE_GRANT, LeaseGrantRequest(ID=number + 1, TTL=100))

    def test_few_unknown_entries_are_skipped_with_a_warning(self):
        self.assertTrue(self.is_restorable(lambda: self.grant_leases(1)))
        self.assertIn("only in a timeline that cannot restore them", self.warnings[-1])
        self.assertIn("users, roles and leases", self.warnings[-1])

    def test_more_entries_than_joins_explain_are_not_skipped(self):
        self.assertFalse(self.is_restorable(lambda: self.grant_leases(9)))

    def test_later_revision_is_not_skipped(self):
        self.assertFalse(self.is_restorable(lambda: self.put(wait=0)))

    def test_known_change_without_a_revision_is_not_skipped(self):
        self.assertFalse(self.is_restorable(archived=lambda: self.grant_leases(1)))
