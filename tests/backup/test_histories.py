"""The history records of timelines, and what depends on them."""

import time
from random import Random

from tests.backup.case import BackupCase, ranges, utl
from tests.backup.test_restore import flip_one_bit
from tests.backup.timelines import find_histories
from tests.tiers import extended
from twistedetcd.backup.records import HistoryRecord, write_record, write_restore_record
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.history import read_history
from twistedetcd.testing.simulated_files import SimulatedFiles

SHORT_WINDOW = {"backup_interval_seconds": 20, "backup_keep": 2}


@extended
class HistoryTests(BackupCase):
    def histories(self):
        return find_histories(self.target, self.fail)

    def history(self):
        return self.disk_member.assembly.history_namer.history

    def abandon_timeline(self, **settings):
        """Write a timeline that the next start does not continue, and return its directory."""
        self.start(**settings)
        self.put()
        self.stop()
        self.disk.remove(self.state_path)
        return self.files("*.db")[0].parent

    def test_record_is_written_again_only_when_it_changes(self):
        for keep in (2, 2, 3):
            self.start(backup_interval_seconds=100, backup_keep=keep)
            self.stop()
        write_restore_record(self.target, HistoryRecord("restored-0123456789abcdef"))
        [history] = self.histories()
        self.assertEqual(
            [(self.history().id, 200), (self.history().id, 300)],
            [(one.history_id, one.window_seconds) for one in history.records],
        )

    def test_damaged_record_fails_verify_but_not_a_restore(self):
        self.start()
        self.put()
        flip_one_bit(*self.files("history-*"))
        self.assertEqual(self.member_state(), self.restored_state())
        self.assertIn(".json is damaged", utl("backup", "verify", self.source, succeeds=False))

    def test_timelines_stay_one_history_after_their_common_entries_have_expired(self):
        self.abandon_timeline()
        self.start(**SHORT_WINDOW)
        self.put(9)
        self.assertEqual([False, True], [row["recommended"] for row in ranges(self.source)])
        self.assertEqual(self.member_state(), self.restored_state())

    def test_timelines_without_records_are_compared_by_their_entries(self):
        self.abandon_timeline()
        self.start()
        self.put()
        for path in self.files("history-*"):
            path.unlink()
        self.assertEqual([(2, [])], [(len(one.timelines), one.records) for one in self.histories()])

    def test_timeline_with_two_names_links_the_timelines_that_have_one_of_them(self):
        first = self.abandon_timeline()
        self.start(**SHORT_WINDOW)
        self.put(9)
        [record] = first.glob("history-*")
        record.unlink()
        [second] = (path.parent for path in self.files("history-*"))
        for directory, expected in ((first, 2), (second, 1)):
            prefix = str(directory.relative_to(self.source) / "history-000002")
            write_record(self.target, prefix, HistoryRecord("named-0123456789abcdef"))
            self.assertEqual(expected, len(self.histories()))

    def test_recovery_begins_a_timeline_of_a_new_history(self):
        self.start()
        self.put()
        self.stop()
        parent_id = self.history().id
        self.start(force_new_cluster=True)
        self.put()
        self.stop()
        self.start()
        self.assertEqual(
            [(1, (self.history().id, parent_id)), (1, (parent_id,))],
            [(len(one.timelines), one.lineage_ids) for one in self.histories()],
        )
        self.assertIn("replaced by ", utl("backup", "list", self.source))
        self.assertEqual(self.member_state(), self.restored_state())

    def test_max_age_does_not_apply_to_a_cluster_that_was_replaced(self):
        self.start()
        self.put()
        self.stop()
        [cluster_directory] = self.source.iterdir()
        cluster_directory.rename(self.source / "lost")
        self.wall_clock.rightNow = time.time() - 100
        self.start(force_new_cluster=True)
        self.put()
        self.assertIn("replayed revisions", utl("backup", "verify", self.source, "--max-age=1h"))

    def test_restore_records_its_ancestors(self):
        self.start()
        self.put()
        path = self.mktemp()
        utl("backup", "restore", self.source, f"--data-dir={path}")
        restored = read_history(DataDirectory(path), self.disk_member.member.cluster_id, None)
        self.assertEqual((self.history().id,), restored.ancestor_ids)

    def roll_back(self, put_count):
        """Write to the timeline, then return to an earlier copy of the disk."""
        self.start()
        self.stop()
        copy = self.disk.crashed(1.0)
        self.start(**SHORT_WINDOW)
        self.put(put_count)
        self.stop()
        self.disk = copy

    def test_sole_voter_that_was_rolled_back_begins_a_new_history(self):
        self.roll_back(1)
        parent_id = self.history().id
        self.start(**SHORT_WINDOW)
        self.put(12)
        self.assertEqual(
            [(self.history().id, parent_id), (parent_id,)], [one.lineage_ids for one in self.histories()]
        )

    def test_later_time_at_a_lower_index_contradicts_the_recorded_name(self):
        self.roll_back(9)
        self.disk.remove(self.state_path)  # so that it cannot notice the rollback
        self.wall_clock.advance(100)
        self.start()
        self.assertEqual([(self.history().id,)] * 2, [one.lineage_ids for one in self.histories()])

    def test_later_time_of_another_member_is_no_contradiction_because_clocks_are_set_back(self):
        self.roll_back(9)
        self.disk.remove(self.state_path)
        [member_directory] = self.source.glob("*/*")
        member_directory.rename(member_directory.with_name("1"))
        self.wall_clock.advance(100)
        self.start()
        self.assertEqual(1, len(self.histories()))

    def test_abandoned_timeline_expires_with_the_longer_of_the_two_windows(self):
        for old_keep, new_keep in ((2, 5), (5, 2)):
            self.setUp()
            directory = self.abandon_timeline(backup_interval_seconds=20, backup_keep=old_keep)
            self.start(backup_interval_seconds=20, backup_keep=new_keep)
            self.put(9)
            self.assertTrue(directory.exists())
            self.put(4)
            self.assertFalse(directory.exists())

    def test_timeline_without_a_record_does_not_expire(self):
        directory = self.abandon_timeline(**SHORT_WINDOW)
        self.files("history-*")[0].unlink()
        self.start(**SHORT_WINDOW)
        self.put(9)
        self.assertTrue(directory.exists())

    def test_timeline_of_another_history_does_not_expire(self):
        directory = self.abandon_timeline(**SHORT_WINDOW)
        self.disk = SimulatedFiles(Random(0))
        self.start(**SHORT_WINDOW)
        self.put(9)
        self.assertTrue(directory.exists())

    def test_timeline_of_a_member_that_may_return_does_not_expire(self):
        directory = self.abandon_timeline(**SHORT_WINDOW)
        moved = directory.parent.rename(directory.parent.with_name("9"))
        self.start(**SHORT_WINDOW)
        self.put(9)
        self.assertTrue(moved.exists())
