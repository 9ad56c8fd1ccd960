"""The expiry of abandoned timelines while a member's snapshots fail."""

import errno
from random import Random
from unittest.mock import Mock

from tests.backup.case import BackupCase
from tests.backup.test_restore import flip_one_bit
from tests.backup.timelines import FilesCase
from tests.tiers import extended
from twistedetcd.backup.state import TimelineState
from twistedetcd.backup.writer import LogPosition, TimelineWriter
from twistedetcd.conventions.history import History
from twistedetcd.files.small import replace_file
from twistedetcd.testing.simulated_files import SimulatedFiles

SHORT_WINDOW = {"backup_interval_seconds": 20, "backup_keep": 2}


@extended
class FullTargetTests(BackupCase):
    """The abandoned timeline ``old`` takes the space that the member's next snapshots need."""

    def setUp(self):
        super().setUp()
        self.start(**SHORT_WINDOW)
        self.put()
        self.stop()
        [self.old] = (path.parent for path in self.files("*.db"))
        self.old_files = sorted(self.old.iterdir())
        self.disk.remove(self.state_path)

    def fill_target(self, refused_suffix=".db"):
        def write(name, content):
            if name.endswith(refused_suffix) and self.old.exists():
                raise OSError(errno.ENOSPC, "full")
            original(name, content)

        original, self.target.write = self.target.write, write

    def start_and_fill_target(self, refused_suffix=".db"):
        """Return the newest of the member's two snapshots."""
        self.start(**SHORT_WINDOW)
        self.put(count=2)
        self.fill_target(refused_suffix)
        _, newest = (path for path in self.files("*.db") if path.parent != self.old)
        return newest

    def assert_old_timeline_stays(self, warning):
        self.put(count=9)
        self.assertEqual(self.old_files, sorted(self.old.iterdir()))
        self.assertIn(warning, " ".join(self.warnings))

    def test_snapshots_resume_once_the_old_timeline_has_expired(self):
        for refused_suffix in (".db", ""):
            self.setUp()
            newest = self.start_and_fill_target(refused_suffix)
            self.put(count=6)
            self.assertFalse(self.old.exists())
            self.assertNotEqual(newest, self.files("*.db")[-1])
            self.assertEqual(self.member_state(), self.restored_state())

    def restart_after_gap_on_full_target(self):
        """Return the member's newest snapshot, from which its last segment cannot be reached."""
        self.start(**SHORT_WINDOW)
        self.fill_target()
        [snapshot] = (path for path in self.files("*.db") if path.parent != self.old)
        self.put(count=3, wait=6)
        self.stop()
        [*_, lost, _] = (path for path in self.entry_segments() if path.parent != self.old)
        lost.unlink()
        self.fill_target(refused_suffix="")
        self.start(**SHORT_WINDOW)
        return snapshot

    def test_old_timeline_expires_although_failing_segments_put_off_the_snapshot_after_a_gap(self):
        self.restart_after_gap_on_full_target()
        self.put(count=9)
        self.assertFalse(self.old.exists())
        self.assertEqual(self.member_state(), self.restored_state())

    def test_old_timeline_stays_if_the_snapshot_before_a_gap_is_damaged(self):
        flip_one_bit(self.restart_after_gap_on_full_target())
        self.assert_old_timeline_stays(warning="its checksum does not match; keeping the expired timelines")

    def test_failures_neither_shorten_the_window_nor_read_snapshots_within_it(self):
        def read(name, offset=0):
            self.assertFalse(name.endswith(".db"))
            return original(name, offset)

        self.start(**SHORT_WINDOW)
        self.fill_target()
        original, self.target.read = self.target.read, read
        self.put(count=3)
        self.assertGreater(self.backups.status().failures, 1)
        self.assertEqual(self.old_files, sorted(self.old.iterdir()))

    def test_old_timeline_stays_if_the_member_has_no_snapshot(self):
        self.fill_target()
        self.start(**SHORT_WINDOW)
        self.assert_old_timeline_stays(warning="full")

    def test_old_timeline_stays_if_the_newest_snapshot_is_damaged(self):
        flip_one_bit(self.start_and_fill_target())
        self.assert_old_timeline_stays(warning="its checksum does not match; keeping the expired timelines")

    def test_old_timeline_stays_if_the_newest_snapshot_is_missing(self):
        self.start_and_fill_target().unlink()
        self.assert_old_timeline_stays(
            warning="missing from the backup; keeping the expired timelines; check what else uses the target"
        )


class RemovedMemberTests(FilesCase):
    def test_timeline_that_ends_after_the_snapshot_expires_only_if_the_entries_until_then_are_intact(self):
        for is_damaged in (True, False):
            removed, own = self.new("old", member_id="m2"), self.new("0" * 16)
            for files in (removed, own):
                files.record(window_seconds=1).snapshot(time_ms=1000).log(letters="p").log(letters="q")
            if is_damaged:
                own.damage(position=-2)
            disk = SimulatedFiles(Random(0))
            replace_file(disk, "/state", TimelineState(own.timeline.id).encode())
            log_end = LogPosition(History(cluster_id=0xC1), last_index=own.index)
            writer = TimelineWriter(
                self.target, "c1/m1", disk, "/state", log_end, Random(0).randrange, Mock()
            )
            deleted = writer.delete_expired_timelines(is_removed=bool, now_ms=900_000, verified=None)
            self.assertEqual([] if is_damaged else [removed.directory], deleted)
