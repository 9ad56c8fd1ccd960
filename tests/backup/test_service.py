"""What a member writes to its backup target, also when the target fails."""

import errno
import shutil
from datetime import datetime
from io import BytesIO
from pathlib import Path
from random import Random
from unittest.mock import Mock, patch

from twisted.internet.defer import Deferred, fail, succeed

from tests.backup.case import BackupCase, ranges, utl
from tests.tiers import extended
from twistedetcd.backup import environment, jobs, recorder, rehearsal, service, snapshots, targets, writer
from twistedetcd.backup.catalog import find_timelines
from twistedetcd.backup.retention import timeline_file_names
from twistedetcd.backup.segments import decode_segment
from twistedetcd.backup.targets import DirectoryTarget, RetryingTarget
from twistedetcd.config import parse
from twistedetcd.config.backup import parse_backup_location
from twistedetcd.errors import BackupError, ConfigError, MemberError, NoLeaderError
from twistedetcd.files.local import LocalFiles
from twistedetcd.files.small import read_file, replace_file
from twistedetcd.pb.raft_internal_pb2 import InternalAuthenticateRequest
from twistedetcd.pb.rpc_pb2 import DeleteRangeRequest
from twistedetcd.server.member import EtcdServer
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

    def crash_with_unarchived_entries(self, **settings):
        self.start(snapshot_count=5, segment_bytes=512, **settings)
        self.put()
        self.put(20, wait=0)
        self.advance(1)
        self.stop(flush=False)

    def test_restart_recovers_entries_from_before_the_raft_snapshot(self):
        self.crash_with_unarchived_entries()
        self.start()
        self.put()
        self.assertEqual(([(1, 23)], 1), (self.revision_ranges(), len(self.files("*.db"))))
        self.assertEqual(self.member_state(), self.restored_state())

    @extended
    def test_restart_takes_a_snapshot_if_the_unarchived_entries_cannot_be_recovered(self):
        self.crash_with_unarchived_entries()
        self.patch(service, "QUEUE_BYTES_MAX", 0)
        self.start()
        self.put()
        self.assertEqual([(1, 2), (22, 23)], self.revision_ranges())
        self.assertEqual(self.member_state(), self.restored_state())
        self.assertIn("points are --to=2 and --to=22", self.failed_restore_errors("--to=9"))

    @extended
    def test_crash_loop_neither_shortens_the_retention_window_nor_fills_the_target(self):
        self.patch(service, "QUEUE_BYTES_MAX", 0)
        for _ in range(7):
            self.crash_with_unarchived_entries(backup_keep=3)
        self.assertEqual((1, 2), self.revision_ranges()[0])
        self.assertEqual(3, len(self.files("*.db")))

    @extended
    def test_idle_member_extends_its_coverage_and_old_records_of_that_expire(self):
        self.start(backup_interval_seconds=60, backup_keep=1)
        self.advance(400)
        [row] = ranges(self.source)
        self.assertLess(self.wall_clock.seconds() - datetime.fromisoformat(row["last_time"]).timestamp(), 22)
        self.assertLess(len(self.files("*.log")), 12)

    def test_member_without_a_quorum_reports_lag_and_takes_no_snapshot(self):
        self.start(backup_interval_seconds=10)
        self.advance(1)
        self.patch(self.disk_member.member.reads, "wait_for_read_index", lambda **_: fail(NoLeaderError()))
        self.advance(30)
        files, success_time = self.files("*"), self.backups.status().last_success_time
        self.advance(40)
        status = self.backups.status()
        self.assertEqual(
            (files, success_time, 1), (self.files("*"), status.last_success_time, status.failures)
        )
        self.assertGreaterEqual(status.lag_seconds, 70)
        self.assertEqual(1, len(self.files("*.db")))
        self.failureResultOf(Deferred.fromCoroutine(self.backups.take_snapshot()), NoLeaderError)

    def test_member_that_starts_empty_beside_backups_warns_and_list_recommends_neither(self):
        self.start()
        self.put(2)
        self.stop()
        self.disk = SimulatedFiles(Random(0))
        self.start()
        self.assertIn("has later revisions than this cluster", "".join(self.warnings))
        self.assertEqual([False, False], [row["recommended"] for row in ranges(self.source)])
        self.assertIn("histories of the timelines differ", utl("backup", "list", self.source, stderr=True))

    @extended
    def test_cluster_that_is_behind_its_backup_has_a_warning_for_a_while(self):
        self.start()
        self.put(2)
        self.stop()
        [row] = ranges(self.source)
        self.disk = SimulatedFiles(Random(0))
        self.start()
        [warning] = self.backups.warnings()
        self.assertIn("continued from revision 1, but its backup had reached 3", warning.message)
        self.assertIn(f"--timeline={row['timeline']} ", warning.message)
        self.advance(int(service.INCIDENT_REMINDER_SECONDS))
        self.assertEqual([], list(self.backups.warnings()))

    def test_later_revisions_of_another_cluster_in_the_target_are_no_warning(self):
        self.start()
        self.put(2)
        self.stop()
        [directory] = Path(self.source).iterdir()
        directory.rename(directory.with_name("abc123"))
        self.disk = SimulatedFiles(Random(0))
        self.start()
        self.assertIn("has later revisions than this cluster", "".join(self.warnings))
        self.assertEqual([], list(self.backups.warnings()))

    @extended
    def test_copy_of_a_member_leaves_the_timeline_and_its_writes_are_not_merged(self):
        self.start()
        self.put()
        self.stop()
        copy, states = self.disk.crashed(1.0), []
        for disk in (self.disk, copy):
            self.disk = disk
            self.start()
            self.put(2)
            states.append(self.member_state())
            self.stop()
        self.assertIn("another copy of this member", "".join(self.warnings))
        self.assertEqual(
            states, [self.restored_state("--timeline", one["timeline"]) for one in ranges(self.source)]
        )

    @extended
    def test_timeline_whose_snapshot_has_unarchived_writes_is_not_taken_for_a_prefix(self):
        self.start()
        self.put()
        self.stop()
        copy = self.disk.crashed(1.0)
        self.start(backup_interval_seconds=15)
        self.advance(1)
        with patch.object(recorder.EntryRecorder, "cut_segment"):
            self.put()
            self.stop(flush=False)
        self.disk = copy
        self.wall_clock.advance(3)
        self.disk.remove(self.state_path)  # so that it archives the entries that both copies have
        self.start()
        self.put(3)
        self.assertEqual(
            [(2, False), (3, False), (5, False)],
            [(one["last_revision"], one["recommended"]) for one in ranges(self.source)],
        )

    @extended
    def test_copies_that_append_at_the_same_time_become_separate_timelines(self):
        self.start()
        self.put()
        self.stop()
        copy, states, shared = self.disk.crashed(1.0), [], self.files("*.*")
        for disk in (self.disk, copy):
            self.disk = disk
            hidden = {path: path.read_bytes() for path in self.files("*.*") if path not in shared}
            for path in hidden:
                path.unlink()
            self.start()
            self.put()
            states.append(self.member_state())
            self.stop()
        for path, content in hidden.items():
            path.write_bytes(content)
        restored = [self.restored_state("--timeline", one["timeline"]) for one in ranges(self.source)]
        self.assertCountEqual(states, restored)
        self.assertIn("differ", self.failed_restore_errors())

    def test_archiving_continues_when_the_data_directory_is_gone(self):
        self.start()
        self.target.member_directories = (self.mktemp(),)
        self.patch(writer, "replace_file", Mock(side_effect=FileNotFoundError(errno.ENOENT, "gone")))
        self.put(2)
        self.assertEqual(([(1, 3)], 1), (self.revision_ranges(), self.backups.status().failures))

    def test_requested_snapshot_has_every_write_and_does_not_displace_a_scheduled_one(self):
        self.start(backup_keep=1)
        for revision in (2, 3, 4):
            self.put(wait=0)
            taken = Deferred.fromCoroutine(self.backups.take_snapshot())
            self.advance(1)
            path, saved_revision = self.successResultOf(taken)
            self.assertEqual((True, revision), ((self.source / path).exists(), saved_revision))
        self.assertEqual(([(1, 4)], 2), (self.revision_ranges(), len(self.files("*.db"))))

    @extended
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
            one for path in self.entry_segments() for one in decode_segment(path.read_bytes()).entries
        )
        self.assertEqual((b"", b"\xa2\x3f"), (login.data, put.data[-2:]))

    @extended
    def test_retention_keeps_the_newest_snapshots_and_another_timeline_within_its_window(self):
        self.start()
        self.put()
        self.stop()
        others = set(self.files("*"))
        self.disk.remove(self.state_path)
        self.start(backup_interval_seconds=20, backup_keep=1)
        self.put(count=9)
        self.assertLess(others, set(self.files("*")))
        self.assertEqual([(1, 2), (8, 11)], self.revision_ranges())
        self.assertEqual(3, len(self.files("*.db")))
        self.assertEqual(3, len(set(self.entry_segments()) - others))
        utl("backup", "verify", self.source)

    def test_retention_does_not_count_a_snapshot_whose_file_is_missing(self):
        self.start(backup_interval_seconds=20, backup_keep=1)
        self.put(count=2)
        self.files("*.db")[1].unlink()
        self.put(2)
        self.assertEqual([(1, 5)], self.revision_ranges())
        self.assertEqual(2, len(self.files("*.sha256")))

    def test_restore_does_not_silently_skip_a_timeline_without_a_verified_snapshot(self):
        self.start()
        self.put()
        before, [old] = self.member_state(), self.files("*.sha256")
        self.stop()
        self.disk.remove(self.state_path)
        self.start()
        self.put()
        [new] = set(self.files("*.sha256")) - {old}
        new.unlink()
        problem = f"timeline {new.parent.name} has no verified snapshot"
        self.assertIn("up to revision 3, are only in a timeline that cannot", self.restore_notices())
        self.assertIn(problem, self.failed_restore_errors("--timeline", new.parent.name))
        self.assertIn(problem, utl("backup", "verify", self.source, stderr=True))
        self.assertEqual([(1, 2)], self.revision_ranges())
        self.assertEqual(before, self.restored_state("--timeline", old.parent.name))

    @extended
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
        old = read_file(self.disk, self.state_path)
        self.put(2)
        self.stop()
        replace_file(self.disk, self.state_path, old)
        with patch.object(self.target, "names", side_effect=OSError("unreachable")):
            self.start()
            self.put(3)
        self.advance(10)
        self.assertEqual(2, len({one["timeline"] for one in ranges(self.source)}))


class WarningTests(BackupCase):
    def listed(self):
        return " ".join(warning.message for warning in self.backups.warnings())

    def test_backup_that_lags_warns_with_the_last_error_until_it_catches_up(self):
        self.start()
        with patch.object(targets.shutil, "copyfileobj", side_effect=OSError(errno.ENOSPC, "No space")):
            self.put(5)
            self.assertEqual("", self.listed())
            self.put(2)
            self.assertRegex(self.listed(), "is 7. s behind.*No space")
        self.advance(10)
        self.assertEqual("", self.listed())

    @extended
    def test_failed_first_upload_warns_at_once_and_the_first_snapshot_follows_the_repair(self):
        with patch.object(targets.shutil, "copyfileobj", side_effect=PermissionError(errno.EACCES, "denied")):
            self.start()
            [warning] = self.backups.warnings()
            self.assertRegex(warning.message, "No upload.*denied.*writable")
            self.assertEqual(0, warning.delay_seconds)
            self.advance(140)
        self.advance(7)
        self.assertEqual((1, ""), (len(self.files("*.db")), self.listed()))

    def test_failed_first_upload_is_blamed_on_the_target_even_without_a_quorum(self):
        self.patch(targets.shutil, "copyfileobj", Mock(side_effect=PermissionError(errno.EACCES, "denied")))
        self.start()
        self.patch(self.disk_member.member.reads, "wait_for_read_index", lambda **_: fail(NoLeaderError()))
        self.advance(30)
        self.assertRegex(self.listed(), "No upload.*denied.*writable")

    def test_first_snapshot_does_not_wait_for_the_backlog_after_the_repair(self):
        self.patch(recorder, "SEGMENT_BYTES", 1)
        with patch.object(targets.shutil, "copyfileobj", side_effect=PermissionError(errno.EACCES, "denied")):
            self.start()
            self.put(3)
        run = type(self.thread).__call__

        def stall_after_one_segment(thread, work):
            is_segment = getattr(work, "func", None) == self.backups._timeline_writer.add_segment
            return Deferred() if is_segment and self.entry_segments() else run(thread, work)

        self.patch(type(self.thread), "__call__", stall_after_one_segment)
        self.advance(7)
        self.assertEqual(1, len(self.files("*.db")))

    def test_upload_that_fails_after_a_restart_is_not_taken_for_the_first(self):
        self.start()
        self.put()
        self.stop()
        with patch.object(writer.TimelineWriter, "open", side_effect=OSError(errno.EIO, "down")):
            self.start()
            self.assertGreater(self.backups.status().failures, 0)
            self.assertEqual("", self.listed())

    @extended
    def test_snapshots_that_keep_failing_warn_although_entries_are_archived(self):
        self.start(backup_interval_seconds=40)
        with patch.object(EtcdServer, "create_db_snapshot", side_effect=MemberError("no staging space")):
            self.put(13)
            self.assertEqual("", self.listed())
            self.put(2)
            self.assertRegex(self.listed(), "newest snapshot.*no staging space")
        self.put(15)
        self.assertEqual("", self.listed())

    @extended
    def test_snapshot_that_cannot_be_staged_blames_the_data_directory_and_not_the_target(self):
        self.start(backup_interval_seconds=40)
        with patch.object(environment, "require_free_space", side_effect=MemberError("the disk is full")):
            self.put(15)
        self.assertRegex(self.listed(), "the disk is full.*Check that the data directory")
        self.assertNotIn("target", self.listed())

    @extended
    def test_target_that_hangs_long_after_a_staging_error_is_blamed(self):
        self.start()
        with patch.object(environment, "require_free_space", side_effect=MemberError("the disk is full")):
            self.backups._snapshot_scheduler._next_snapshot_time = 0
            self.put(5)
        self.put(20)
        self.advance(1000)
        self.put()
        self.thread.holding = True
        self.put(12)
        self.thread.holding = False
        self.assertRegex(self.listed(), "behind. Check that the target")

    def test_state_that_cannot_be_saved_blames_the_data_directory_and_not_the_target(self):
        self.start()
        with patch.object(writer, "replace_file", side_effect=OSError(errno.ENOENT, "gone")):
            self.put()
        self.assertRegex(self.listed(), "gone; check the data directory")
        self.assertNotIn("target", self.listed())

    def test_lost_files_warn_for_a_while(self):
        self.patch(service, "INCIDENT_REMINDER_SECONDS", 20)
        self.start()
        self.stop()
        shutil.rmtree(self.source)
        self.start()
        self.assertIn("check that the target is mounted and that nothing else deletes", self.listed())
        self.advance(20)
        self.assertEqual("", self.listed())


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

    @extended
    def test_first_snapshot_is_no_failure_until_it_has_taken_longer_than_its_size_justifies(self):
        large_snapshot = Mock(size_bytes=200 * snapshots.SNAPSHOT_BYTES_PER_SECOND_MIN)
        self.patch(EtcdServer, "create_db_snapshot", lambda _: succeed((Mock(), large_snapshot)))
        self.patch(snapshots.SnapshotScheduler, "_stage_snapshot", lambda *_: Deferred())
        self.start()
        self.advance(180)
        self.assertEqual(0, self.backups.status().failures)
        self.assertGreaterEqual(self.backups.status().lag_seconds, 180)
        self.advance(40)
        self.assertEqual(1, self.backups.status().failures)

    @extended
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
        self.assertRegex(self.failed_restore_errors("--to=8"), "has a gap .* --to=4 and --to=9")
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

    def test_upload_that_completes_after_a_restart_does_not_break_the_chain(self):
        self.start()
        late = {}

        def time_out(name, content):
            late[name] = content.read()
            raise TimeoutError

        with patch.object(self.target, "write", time_out):
            self.put(2)
            self.stop()
        self.start()
        for name, content in late.items():
            self.target.write(name, BytesIO(content))
        self.put()
        self.assertEqual((1, self.member_state()), (len(late), self.restored_state()))
        utl("backup", "verify", self.source)

    def test_bucket_that_forbids_deletion_gets_snapshots_and_reports_failures(self):
        self.patch(self.target, "delete", Mock(side_effect=PermissionError(errno.EACCES, "denied")))
        self.start(backup_interval_seconds=10, backup_keep=1)
        self.put(3)
        self.assertEqual((4, self.member_state()), (len(self.files("*.db")), self.restored_state()))
        self.assertGreater(self.backups.status().failures, 0)

    def restart_on_full_target_with_lower_keep(self, prepare):
        self.start(backup_interval_seconds=10)
        self.put(3)
        self.stop()
        snapshots = self.files("*.db")
        prepare(snapshots)
        self.patch(self.target, "write", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        self.start(backup_interval_seconds=10, backup_keep=1)
        return snapshots

    @extended
    def test_lower_keep_frees_a_full_target_before_the_next_upload(self):
        snapshots = self.restart_on_full_target_with_lower_keep(lambda _: None)
        self.assertEqual(snapshots[-2:], self.files("*.db"))

    @extended
    def test_lower_keep_retains_the_last_intact_snapshot(self):
        snapshots = self.restart_on_full_target_with_lower_keep(lambda paths: paths[-1].write_bytes(b"?"))
        self.assertEqual(snapshots[-3:], self.files("*.db"))
        self.assertEqual(4, self.restored_state()[0].revision)

    def test_broken_download_resumes_and_a_lasting_error_is_raised(self):
        def read(name, offset):
            yield from [b"abc"[offset : offset + 1]][: name == "slow"]
            if name != "slow" or offset < 2:
                raise ConnectionResetError

        target = RetryingTarget(Mock(read=read), lambda seconds: None)
        self.assertEqual(b"abc", b"".join(target.read("slow")))
        self.assertRaises(ConnectionResetError, list, target.read("dead"))

    @extended
    def test_target_that_is_empty_at_a_restart_keeps_raising_the_failure_metric(self):
        self.start()
        self.stop()
        shutil.rmtree(self.source)
        self.start()
        self.advance(130)
        self.assertEqual(3, self.backups.status().failures)
        self.assertIn("check that the target is mounted", "".join(self.warnings))

    @extended
    def test_lost_segment_or_snapshot_is_noticed_and_followed_by_a_new_snapshot(self):
        self.patch(service, "CHAIN_CHECK_INTERVAL_SECONDS", 20)
        self.start()
        for find_file in (lambda: self.entry_segments()[-2], lambda: self.files("*.db")[-1]):
            self.put(3)
            failures = self.backups.status().failures
            find_file().unlink()
            self.put(4)
            self.assertGreater(self.backups.status().failures, failures)
            self.assertEqual(self.member_state(), self.restored_state())

    def test_only_snapshot_is_kept_if_its_checksum_file_is_lost_and_uploads_fail(self):
        self.start()
        self.stop()
        self.files("*.sha256")[0].unlink()
        self.patch(self.target, "write", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        self.start()
        self.put()
        self.assertEqual(1, len(self.files("*.db")))

    def test_upload_that_succeeds_with_an_error_is_not_repeated_after_a_snapshot(self):
        self.start()
        write = self.target.write

        def write_and_time_out(name, content):
            write(name, content)
            del self.target.write
            raise TimeoutError

        self.target.write = write_and_time_out
        self.patch(jobs, "FIRST_RETRY_SECONDS", 5.0)  # The snapshot comes before the retry.
        self.put(wait=6)
        taken = Deferred.fromCoroutine(self.backups.take_snapshot())
        self.put()
        self.successResultOf(taken)
        self.assertEqual(2, self.restored_state("--to", self.now(-14))[0].revision)

    def test_stop_during_the_check_for_lost_files_archives_the_last_entries(self):
        self.patch(service, "CHAIN_CHECK_INTERVAL_SECONDS", 0)
        self.start()
        self.thread.holding = True
        self.put(wait=6)
        self.thread.release()
        self.put(wait=0)
        self.disk_member.member.stop()
        stopped = self.backups.stopService()
        while self.thread.held:
            self.thread.release()
        self.successResultOf(stopped)
        self.assertEqual([(1, 3)], self.revision_ranges())

    def record_long_listings(self):
        """Return a list that receives, for each listing of a timeline, whether uploads were locked out."""
        listings = []

        def list_and_record(directory, after="", prefix=""):
            if not (after or prefix or directory == "restores/"):
                listings.append(self.backups._timeline_writer._chain_lock.locked())
            return DirectoryTarget(self.source).names(directory, after, prefix)

        self.patch(self.target, "names", list_and_record)
        return listings

    def test_no_long_listing_holds_the_lock_of_the_uploads(self):
        self.patch(service, "CHAIN_CHECK_INTERVAL_SECONDS", 20)
        self.start()
        self.stop()
        listings = self.record_long_listings()
        self.start()
        self.put(3)
        self.assertEqual([False] * 3, listings)

    def test_entries_are_archived_while_a_listing_lasts(self):
        self.start()
        self.stop()
        listings = self.record_long_listings()

        async def list_for_ever(backups):
            await Deferred()

        self.patch(service.BackupService, "_list_target", list_for_ever)
        self.start()
        self.put(2)
        self.assertEqual(([], [(1, 3)]), (listings, self.revision_ranges()))

    def test_rehearsal_and_check_for_lost_files_share_one_listing(self):
        self.patch(service, "CHAIN_CHECK_INTERVAL_SECONDS", 30)
        self.patch(rehearsal, "REHEARSAL_INTERVAL_SECONDS", 30)
        self.start(restore_if_empty="latest")
        self.put(2)
        listings = self.record_long_listings()
        self.advance(60)
        self.assertEqual(2, len(listings))
        self.entry_segments()[-1].unlink()
        self.advance(30)
        self.assertIn("have disappeared", "".join(self.warnings))

    def restart_with_held_listing(self, while_stopped=lambda: None):
        """Return a Deferred for which the first listing of the next run waits."""
        self.stop()
        while_stopped()
        held, find_snapshot = Deferred(), service.BackupService._find_snapshot

        async def wait_and_find(backups):
            await held
            await find_snapshot(backups)

        self.patch(service.BackupService, "_find_snapshot", wait_and_find)
        self.start()
        return held

    def test_first_listing_after_a_restart_is_no_lag_and_a_stop_during_it_is_clean(self):
        self.start()
        self.restart_with_held_listing()
        self.put(9)
        self.assertEqual(((0, 0), []), (self.backups.status()[2:], list(self.backups.warnings())))
        self.stop()
        self.assertEqual([], self.warnings)

    @extended
    def test_first_listing_is_lag_once_it_fails(self):
        self.start()
        held = self.restart_with_held_listing()
        self.advance(70)
        held.errback(OSError(errno.EIO, "failed"))
        self.assertGreater(self.backups.status().lag_seconds, 70)

    def test_first_listing_is_lag_once_it_finds_no_snapshot(self):
        self.start()
        self.files("*.db")[0].unlink()
        held = self.restart_with_held_listing()
        self.advance(70)
        self.patch(self.target, "write", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        held.callback(None)
        self.assertGreater(self.backups.status().lag_seconds, 70)

    def test_first_listing_is_lag_if_the_timeline_is_known_to_need_a_snapshot(self):
        self.start()
        for lose in (
            lambda: replace_file(self.disk, self.state_path, b""),
            lambda: shutil.rmtree(self.source),
        ):
            self.restart_with_held_listing(lose)
            self.advance(30)
            self.assertGreater(self.backups.status().lag_seconds, 30)

    def test_listing_that_hangs_is_reported_until_it_returns_and_is_not_repeated(self):
        self.patch(service, "CHAIN_CHECK_INTERVAL_SECONDS", 30)
        self.patch(rehearsal, "REHEARSAL_INTERVAL_SECONDS", 30)
        self.start(restore_if_empty="latest")
        self.put()
        held = Deferred()
        with patch.object(rehearsal.Rehearsal, "run", Mock(return_value=held)) as run:
            self.advance(45)
            self.assertEqual(([], 0), (list(self.backups.warnings()), self.backups.status().failures))
            self.advance(40)
        self.assertEqual(1, run.call_count)
        self.assertEqual(["listing"], [one.subject for one in self.backups.warnings()])
        self.assertEqual(1, self.backups.status().failures)
        held.callback(None)
        self.assertEqual([], list(self.backups.warnings()))

    def test_first_listing_that_hangs_becomes_lag(self):
        self.patch(service, "CHAIN_CHECK_INTERVAL_SECONDS", 30)
        self.start()
        self.restart_with_held_listing()
        self.advance(40)
        self.assertGreater(self.backups.status().lag_seconds, 40)

    def test_leftover_upload_check_is_deleted_after_a_snapshot_or_with_its_timeline(self):
        self.start(backup_interval_seconds=20)
        leftover = self.files("*.db")[0].with_name("upload-check-0123456789abcdef")
        leftover.touch()
        (timeline,) = find_timelines(self.target)
        self.assertEqual(timeline.file_names, set(timeline_file_names(timeline)))
        with patch.object(self.target, "delete", Mock(side_effect=PermissionError(errno.EACCES, "locked"))):
            self.advance(20)
        self.assertEqual((True, 0), (leftover.exists(), self.backups.status().failures))
        self.advance(20)
        self.assertFalse(leftover.exists())

    def test_downtime_does_not_count_as_a_failure(self):
        self.start()
        self.stop()
        self.wall_clock.advance(600)
        self.start()
        self.advance(30)
        self.assertEqual((0, 0), self.backups.status()[2:])

    def test_emptied_backup_target_gets_a_new_snapshot(self):
        self.start()
        shutil.rmtree(self.source)
        self.put(4)
        self.assertEqual(self.member_state(), self.restored_state())

    def test_snapshot_is_not_staged_in_disk_space_reserved_for_the_wal(self):
        self.patch(environment, "RESERVED_DISK_BYTES", 1 << 60)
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

    def test_open_target_rejects_s3_without_boto3(self):
        self.patch(targets, "find_spec", lambda name: None)
        self.assertRaises(BackupError, targets.open_target, "s3://abc")

    def test_regular_file_as_target_is_reported_by_the_member_and_the_tools(self):
        self.patch(targets, "RETRY_DELAYS_SECONDS", (0, 0, 0))
        self.source.touch()
        self.start()
        self.assertIn("Not a directory", "".join(self.warnings))
        for location in (self.source, self.source / "below"):
            self.assertIn("not a directory", utl("backup", "list", location, succeeds=False).lower())

    @extended
    def test_target_that_must_exist_is_reported_instead_of_recreated_and_is_used_once_it_returns(self):
        self.source.mkdir()
        self.target = targets.open_target(str(self.source), must_exist=True)
        self.start()
        self.put()
        unmounted = self.source.rename(self.data_dir / "unmounted")
        self.put(8)
        self.assertFalse(self.source.exists())
        self.assertIn("mount its volume", str(list(self.backups.warnings())))
        unmounted.rename(self.source)
        self.put(12)
        self.assertEqual(self.disk_member.assembly.disk.store.revision, self.revision_ranges()[-1][1])

    def test_deleting_the_last_file_keeps_the_target_directory(self):
        self.target.write("a/b/file", BytesIO(b""))
        self.target.delete("a/b/file")
        self.assertEqual([], list(self.source.iterdir()))
