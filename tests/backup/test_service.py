"""What a member writes to its backup target, also when the target fails."""

import errno
import shutil
from io import BytesIO
from pathlib import Path
from random import Random
from unittest.mock import patch

from tests.backup.case import BackupCase, ranges, utl
from twistedetcd.backup import recorder, service, targets
from twistedetcd.backup.segments import decode_segment
from twistedetcd.backup.targets import DirectoryTarget
from twistedetcd.config import parse
from twistedetcd.config.backup import parse_backup_location
from twistedetcd.errors import BackupError, ConfigError, MemberError
from twistedetcd.files.local import LocalFiles
from twistedetcd.pb.raft_internal_pb2 import InternalAuthenticateRequest
from twistedetcd.pb.rpc_pb2 import DeleteRangeRequest
from twistedetcd.testing.simulated_files import SimulatedFiles


class ArchiveTests(BackupCase):
    def test_entries_are_archived_within_ten_seconds_and_at_a_clean_stop(self):
        """A snapshot is taken at startup, and only the owner can read the backup's files."""
        self.start()
        self.assertEqual([(1, 1)], self.revision_ranges())
        self.put()
        self.assertEqual([(1, 2)], self.revision_ranges())
        self.put(wait=0)
        self.stop()
        self.assertEqual([(1, 3)], self.revision_ranges())
        self.assertEqual({0}, {path.stat().st_mode & 0o077 for path in [self.source, *self.files("*")]})

    def test_restart_archives_the_remaining_entries_from_the_wal(self):
        """It takes a snapshot only if there is no recent one."""
        self.start()
        self.put()
        self.put(2, wait=0)
        self.stop(flush=False)
        self.start()
        self.put()
        self.assertEqual(([(1, 5)], 1), (self.revision_ranges(), len(self.files("*.db"))))
        self.stop()
        self.wall_clock.advance(6 * 3600)
        self.start()
        self.assertEqual(2, len(self.files("*.db")))

    def test_restart_takes_a_snapshot_if_the_wal_lacks_unarchived_entries(self):
        self.start(snapshot_count=5)
        self.put()
        self.put(20, wait=0)
        self.advance(1)
        self.stop(flush=False)
        self.start()
        self.put()
        self.assertEqual([(1, 2), (22, 23)], self.revision_ranges())
        self.assertEqual(self.member_state(), self.restored_state())

    def test_backup_segments_cut_during_a_large_delete_restore_to_the_members_state(self):
        self.patch(recorder, "SEGMENT_BYTES", 1)
        self.start()
        for number in range(2500):
            self.disk_member.put(b"k%d" % number)
        self.disk_member.propose("delete_range", DeleteRangeRequest(key=b"k", range_end=b"l"))
        self.put()
        self.assertEqual(self.member_state(), self.restored_state())

    def test_auth_tokens_are_not_archived(self):
        """A value that only looks like a login is archived."""
        self.start()
        self.propose("authenticate", InternalAuthenticateRequest(name="root", simple_token="secret"))
        self.disk_member.put(b"key", b"\xa2\x3f")
        self.advance(10)
        *_, login, put = (
            one for path in self.files("*.log") for one in decode_segment(path.read_bytes()).entries
        )
        self.assertEqual((b"", b"\xa2\x3f"), (login.data, put.data[-2:]))

    def test_retention_keeps_the_newest_snapshots_and_ignores_other_timelines(self):
        self.start()
        self.put()
        self.stop()
        others = set(self.files("*"))
        (self.data_dir / "member" / "backup-timeline").unlink()
        self.start(backup_interval_seconds=20, backup_keep=2)
        self.put(9)
        self.assertLess(others, set(self.files("*")))
        self.assertEqual([(1, 2), (8, 11)], self.revision_ranges())
        self.assertEqual(3, len(self.files("*.db")))
        self.assertEqual(3, len(set(self.files("*.log")) - others))
        utl("backup", "verify", self.source)

    def test_retention_does_not_count_a_snapshot_whose_file_is_missing(self):
        self.start(backup_interval_seconds=20, backup_keep=2)
        self.put(2)
        self.files("*.db")[1].unlink()
        self.put(2)
        self.assertEqual([(1, 5)], self.revision_ranges())
        self.assertEqual(2, len(self.files("*.sha256")))

    def test_restore_does_not_silently_skip_a_timeline_without_a_verified_snapshot(self):
        self.start()
        self.put()
        before, [old] = self.member_state(), self.files("*.sha256")
        self.stop()
        (self.data_dir / "member" / "backup-timeline").unlink()
        self.start()
        self.put()
        [new] = set(self.files("*.sha256")) - {old}
        new.unlink()
        problem = f"timeline {new.parent.name} has no verified snapshot"
        self.assertIn("several timelines", self.failed_restore_errors())
        self.assertIn(problem, self.failed_restore_errors("--timeline", new.parent.name))
        self.assertIn(problem, utl("backup", "verify", self.source, succeeds=False))
        self.assertEqual([(1, 2)], self.revision_ranges())
        self.assertEqual(before, self.restored_state("--timeline", old.parent.name))

    def test_member_whose_wal_lost_archived_entries_starts_a_new_backup_timeline(self):
        """A restore must then choose a timeline."""
        self.start()
        self.put(3)
        before = self.member_state()
        self.stop()
        self.disk = SimulatedFiles(Random(0))
        self.start()
        self.put(5)
        self.assertIn("several timelines", self.failed_restore_errors())
        restored = [self.restored_state("--timeline", one["timeline"]) for one in ranges(self.source)]
        self.assertEqual([before, self.member_state()], restored)

    def test_rolled_back_member_starts_a_new_timeline(self):
        """This holds even if it overtakes the archive while the target is unreachable."""
        self.start()
        path = self.data_dir / "member" / "backup-timeline"
        old = path.read_bytes()
        self.put(2)
        self.stop()
        path.write_bytes(old)
        with patch.object(self.target, "names", side_effect=OSError("unreachable")):
            self.start()
            self.put(3)
        self.advance(10)
        self.assertEqual(2, len({one["timeline"] for one in ranges(self.source)}))


class TargetFailureTests(BackupCase):
    def test_full_target_shows_in_the_status_and_loses_no_entries(self):
        self.start()
        with patch.object(targets.shutil, "copyfileobj", side_effect=OSError(errno.ENOSPC, "full")):
            self.put(3)
        self.assertGreater(self.backups.status().failures, 2)
        self.assertGreaterEqual(self.backups.status().lag_seconds, 30)
        self.assertEqual([], self.files("*.part"))
        self.advance(10)
        self.assertEqual((0, [(1, 4)]), (self.backups.status().lag_seconds, self.revision_ranges()))

    def test_hanging_backup_target_is_reported_and_blocks_no_writes(self):
        """Entries that overflow the queue are dropped, and a new snapshot covers them."""
        self.start()
        self.advance(10)
        self.patch(recorder, "SEGMENT_BYTES", 1)
        self.patch(recorder, "QUEUE_BYTES_MAX", 400)
        self.thread.holding = True
        self.put(8)
        self.assertEqual(1, self.backups.status().failures)
        self.thread.holding = False
        while self.thread.held:
            self.thread.release()
        self.advance(2)
        self.put()
        first, *_, last = self.revision_ranges()
        self.assertEqual(((1, 3), (9, 10)), (first, last))
        self.assertEqual(self.member_state(), self.restored_state())
        self.assertRegex(self.failed_restore_errors("--to=8"), "has a gap .* last reachable revision")
        utl("backup", "verify", self.source)

    def test_stop_with_a_hanging_target_times_out_and_leaves_no_timer(self):
        self.start(backup_interval_seconds=5)
        self.thread.holding = True
        self.put()
        self.disk_member.member.stop()
        stopped = self.backups.stopService()
        self.assertNoResult(stopped)
        self.advance(5)
        self.successResultOf(stopped)
        self.assertEqual([], self.disk_member.clock.getDelayedCalls())

    def test_snapshot_that_reads_back_corrupt_does_not_replace_the_last_good_one(self):
        self.start(backup_interval_seconds=10, backup_keep=1)
        good, write = self.files("*.db*"), self.target.write
        self.target.write = lambda name, data: write(name, BytesIO(b"?") if name.endswith(".db") else data)
        self.put(3)
        self.assertEqual((good, [(1, 4)]), (self.files("*.db*"), self.revision_ranges()))
        self.assertGreater(self.backups.status().failures, 0)

    def test_emptied_backup_target_gets_a_new_snapshot(self):
        self.start()
        shutil.rmtree(self.source)
        self.put(4)
        self.assertEqual(self.member_state(), self.restored_state())

    def test_snapshot_is_not_staged_in_disk_space_reserved_for_the_wal(self):
        self.patch(service, "RESERVED_DISK_BYTES", 1 << 60)
        self.start()
        self.assertEqual([], self.files("*.db"))
        self.assertGreater(self.backups.status().failures, 0)

    def test_target_reserves_space_for_the_wal_only_on_the_same_file_system(self):
        """No partial file is left by a write that does not fit."""
        root = Path(self.mktemp())
        target = DirectoryTarget(root)
        self.patch(LocalFiles, "free_space", lambda *_: 100)
        target.write("fits", BytesIO(bytes(100)))
        self.assertRaises(MemberError, target.write, "large", BytesIO(bytes(101)))
        target.member_directories = (str(root.parent),)
        self.assertRaises(MemberError, target.write, "small", BytesIO(b"x"))
        self.assertEqual(["fits"], list(target.names("")))


class SettingsTests(BackupCase):
    def test_backup_location_is_a_path_or_a_bucket_with_optional_prefix(self):
        parsed = [
            parse_backup_location(text, "") for text in ("a/b:c", "s3://abc", "s3://abc/", "s3://abc/d/e")
        ]
        self.assertEqual([("", "a/b:c"), ("abc", ""), ("abc", ""), ("abc", "d/e/")], parsed)

    def test_malformed_backup_settings_are_rejected_without_echoing_credentials(self):
        urls = "s3:// s3:/abc s3:abc gs://abc s3://id:secret@abc s3://abc/d?secret s3://abc/../d s3://abc//d"
        for flag in ("keep=0", "interval=0", "to= ", *(f"to={url}" for url in urls.split())):
            error = self.assertRaises(ConfigError, parse, [f"--backup-{flag}"], {}, open)
            self.assertNotIn("secret", str(error))

    def test_open_target_rejects_a_regular_file_and_s3_without_boto3(self):
        self.source.touch()
        self.patch(targets, "find_spec", lambda name: None)
        for location in (self.source, self.source / "below", "s3://abc"):
            self.assertRaises(BackupError, targets.open_target, str(location))
