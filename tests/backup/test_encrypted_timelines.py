"""A member whose key changes, and the ``backup`` commands on what it leaves."""

import errno
import json
import shutil
from io import BytesIO
from unittest.mock import Mock, patch

from twisted.internet.defer import Deferred

from tests.backup.case import BackupCase, ranges, utl
from tests.backup.keys import generate_key, join_keys
from tests.tiers import extended
from twistedetcd.backup.earlier_key import find_earlier_key
from twistedetcd.backup.names import parse_segment_names
from twistedetcd.backup.records import HistoryRecord, write_record
from twistedetcd.backup.segments import decode_segment, encode_segment
from twistedetcd.backup.service import INCIDENT_REMINDER_SECONDS
from twistedetcd.backup.targets import DirectoryTarget
from twistedetcd.conventions.history import History

SHORT_WINDOW = {"backup_interval_seconds": 30, "backup_keep": 2}


@extended
class EncryptedTimelineTests(BackupCase):
    def setUp(self):
        super().setUp()
        self.old, self.new = generate_key(self), generate_key(self)
        self.both = join_keys(self, self.new, self.old)

    def run_with(self, key, puts=2, **settings):
        """Run the member for a while, and return its timeline's directory."""
        self.start(backup_key_file=str(key.path) if key else "", **settings)
        self.put(puts)
        self.state, self.messages = self.member_state(), [one.message for one in self.backups.warnings()]
        self.stop()
        return self.source / self.backups._timeline_writer.directory

    def key_report(self, source=None):
        return utl("backup", "list", source or self.source, self.both.flag, stderr=True)

    def test_timeline_changes_only_with_the_first_key_and_all_stay_restorable(self):
        directories, states = [], []
        for key in (None, self.old, join_keys(self, self.old, self.new), self.both):
            directories.append(self.run_with(key))
            states.append(self.state)
            self.assertEqual([], self.messages)
        self.assertEqual([0, 1, 1, 3], list(map(directories.index, directories)))
        for revision, state in zip((3, 5, 7, 9), states, strict=True):
            self.assertEqual(state, self.restored_state(self.both.flag, f"--to={revision}"))
        utl("backup", "verify", self.source, self.both.flag)

    def test_records_stay_plain_and_hide_the_window_from_earlier_releases(self):
        [path] = self.run_with(self.old).glob("*.json")
        self.assertEqual(0, json.loads(path.read_text())["window_seconds"])

    def test_name_of_a_segment_does_not_confirm_a_guess_of_its_content(self):
        self.run_with(self.old)
        path = self.entry_segments()[-1]
        [file], content = parse_segment_names([path.name]), self.old.decrypt(path.read_bytes())
        self.assertEqual(file.digest, file.compute_digest(content))
        self.assertNotEqual(file.digest, file.compute_digest(encode_segment(decode_segment(content))))

    def test_missing_or_wrong_key_is_no_damage_and_gives_no_older_state(self):
        self.run_with(None)
        self.run_with(self.old)
        for flags in ([], [self.new.flag]):
            errors = [utl("backup", "verify", self.source, *flags, succeeds=False)]
            errors += [
                self.failed_restore_errors(*flags, f"--to={to}") for to in ("", 4, self.now(-5), self.now(5))
            ]
            for text in errors:
                self.assertIn(f"is encrypted with the key {self.old.id}", text.partition("Error")[2])
                self.assertNotIn("damaged", text)

    def test_plain_state_is_no_substitute_before_the_first_encrypted_snapshot_either(self):
        self.run_with(None)
        for path in self.run_with(self.old, 1).glob("*.db*"):
            path.unlink()
        self.assertIn("is encrypted", self.failed_restore_errors().partition("Error")[2])

    def encrypt_after_a_rollback(self):
        """Return the plain timeline from before the rollback, which stays the longest."""
        self.run_with(None, 0)
        earlier_disk = self.disk.crashed(1.0)
        plain = self.run_with(None, 9)
        self.disk = earlier_disk
        self.wall_clock.advance(2)
        self.run_with(self.old, 1)
        return plain

    def test_another_members_longer_log_is_no_substitute_for_a_later_timeline(self):
        plain = self.encrypt_after_a_rollback()
        (other_member := plain.parent.with_name("f" * 16)).mkdir()
        plain.rename(other_member / plain.name)
        for flags in ([], [self.new.flag], [f"--to={self.now(5)}"]):
            self.assertIn("is encrypted", self.failed_restore_errors(*flags).partition("Error")[2])
        self.assertIn("restored revision 10", self.restore_notices(f"--timeline={plain.name}"))

    def test_missing_key_does_not_hide_that_the_member_was_rolled_back(self):
        self.encrypt_after_a_rollback()
        for flags in ([self.old.flag], [self.new.flag], []):
            self.assertIn("histories of the timelines differ", self.failed_restore_errors(*flags))

    def test_choice_after_a_rollback_needs_the_key_or_the_removal_of_its_timeline(self):
        plain = self.encrypt_after_a_rollback()
        command = "backup", "keep", self.source, f"--timeline={plain.name}"
        self.assertRegex(utl(*command, succeeds=False), f"Error.*{self.old.id}.*--key-file")
        self.assertIn("Kept", utl(*command, self.old.flag))
        shutil.rmtree(*plain.parent.glob(f"*-{self.old.id}"))
        self.assertIn("Kept", utl(*command))

    def test_older_plain_state_is_restored_on_request_with_a_warning(self):
        plain = self.run_with(None)
        self.run_with(self.old)
        self.assertIn("lacks later writes", self.restore_notices(f"--timeline={plain.name}"))
        self.assertIn("restored revision 2", self.restore_notices("--to=2"))

    def test_latest_state_needs_no_earlier_key(self):
        self.run_with(self.old)
        self.run_with(self.new)
        self.assertEqual(self.state, self.restored_state(self.new.flag))

    def test_timeline_as_the_source_needs_its_key_and_says_nothing_about_other_keys(self):
        self.source = self.run_with(self.old)
        self.assertEqual(self.state, self.restored_state(self.old.flag))
        self.assertIn("no key file was given", self.failed_restore_errors())
        self.assertIn("no key in the key file fits", self.failed_restore_errors(self.new.flag))
        self.assertNotIn("not needed", self.key_report())

    def test_old_key_is_needed_until_its_timeline_expires_like_a_plain_one(self):
        plain, old, _ = (self.run_with(key, 1, **SHORT_WINDOW) for key in (None, self.old, self.both))
        self.assertIn(f"key {self.old.id} is needed for these timelines: {old.name}\n", self.key_report())
        self.assertIn(f"not encrypted: {plain.name}\n", self.key_report())
        self.run_with(self.both, 10, **SHORT_WINDOW)
        self.assertIn(f"key {self.old.id} is not needed", self.key_report())
        self.assertNotIn("not encrypted", self.key_report())
        utl("backup", "verify", self.source, self.new.flag)

    def test_plain_timeline_is_pruned_only_with_the_key_of_its_successor(self):
        plain = self.run_with(None)
        self.run_with(self.old)
        command = "backup", "prune", self.source, f"--timeline={plain.name}", "--yes"
        self.assertIn("--key-file", utl(*command, succeeds=False))
        utl(*command, self.old.flag)
        self.assertFalse(plain.exists())
        self.assertEqual(self.state, self.restored_state(self.old.flag))

    def test_nothing_deletes_a_timeline_that_it_cannot_read(self):
        old = self.run_with(self.old, **SHORT_WINDOW)
        names = sorted(path.name for path in old.iterdir())
        for key in (self.new, None):
            self.run_with(key, 10, **SHORT_WINDOW)
        for name in (old.name, old.name[:16]):
            old = old.rename(old.with_name(name))
            error = utl("backup", "prune", self.source, f"--timeline={name}", "--yes", succeeds=False)
            self.assertRegex(error, "cannot be deleted: .* is encrypted")
        self.assertEqual(names, sorted(path.name for path in old.iterdir()))

    def test_member_that_may_list_only_its_own_files_makes_plain_backups_unless_it_has_encrypted(self):
        def names(directory, after="", prefix=""):
            if directory.count("/") < 2:
                raise OSError(errno.EACCES, "access denied")
            return list_all(directory, after, prefix)

        list_all = self.target.names
        self.patch(self.target, "names", names)
        self.assertTrue(any(self.run_with(None).glob("*.db")))
        self.run_with(self.old)
        self.assertFalse(self.run_with(None).exists())
        self.assertIn(self.old.id, self.messages[0])

    def test_key_of_a_cluster_with_other_seeds_counts_only_if_that_cluster_is_an_ancestor(self):
        [path] = self.run_with(self.old).glob("*.json")
        path.unlink()
        path_prefix = str(path.relative_to(self.source)).rpartition("-")[0]
        write_record(self.target, path_prefix, HistoryRecord("first", "token"))
        config = Mock(initial_cluster_token="another", configured_seed_urls=())
        for ancestor_id, key_id in (("first", self.old.id), ("unrelated", "")):
            history = History(cluster_id=1, ancestor_ids=(ancestor_id,))
            self.assertEqual(key_id, find_earlier_key(config, self.target, history, ""))

    def fail_reads_of_records(self, directory):
        def read(name, offset=0):
            if name.endswith(".json") and (self.source / name).parent == directory:
                raise OSError(errno.EIO, "slow down")
            return read_any(name, offset)

        read_any = self.target.read
        self.patch(self.target, "read", read)

    def test_unreadable_records_do_not_show_that_the_backup_is_plain(self):
        self.fail_reads_of_records(self.run_with(self.old))
        self.assertFalse(self.run_with(None).exists())
        self.assertIn(self.old.id, self.messages[0])

    def test_key_with_unreadable_records_counts_only_in_our_cluster_or_its_ancestor(self):
        [path] = self.run_with(None).glob("*.json")
        self.fail_reads_of_records(self.run_with(self.old))
        config = Mock(initial_cluster_token="another", configured_seed_urls=())
        first_id = json.loads(path.read_text())["history_id"]
        for ancestor_id, key_id in ((first_id, self.old.id), ("unrelated", "")):
            history = History(cluster_id=1, ancestor_ids=(ancestor_id,))
            self.assertEqual(key_id, find_earlier_key(config, self.target, history, "1/2/"))

    def drop_key_while_unmounted(self):
        """Start the member without its key, while the encrypted backup is away.  Return where that is."""
        self.run_with(self.old)
        volume = self.source.rename(self.source.with_name("unmounted"))
        self.start(**SHORT_WINDOW)
        self.put(2)
        return volume

    def assert_uploads_nothing_once_mounted(self, volume):
        shutil.rmtree(self.source, ignore_errors=True)
        volume.rename(self.source)
        encrypted_files = self.files("*")
        self.put(10)
        [warning] = self.backups.warnings()
        self.assertRegex(warning.message, f"makes no backups.*{self.old.id}")
        self.stop()
        self.run_with(None)
        self.assertEqual(encrypted_files, self.files("*"))

    def test_missing_directory_does_not_show_that_the_backup_is_plain(self):
        self.target = DirectoryTarget(self.source, must_exist=True)
        self.source.mkdir()
        self.assert_uploads_nothing_once_mounted(self.drop_key_while_unmounted())

    def test_plain_timeline_in_a_mount_point_warns_and_ends_when_the_encrypted_backup_returns(self):
        volume = self.drop_key_while_unmounted()
        [warning] = self.backups.warnings()
        self.assertRegex(warning.message, f"{self.old.id}.*unencrypted")
        self.assert_uploads_nothing_once_mounted(volume)

    def test_mount_point_that_refuses_writes_does_not_show_that_the_backup_is_plain(self):
        def write(name, content):
            if not self.source.exists() and self.start_count > 1:
                raise OSError(errno.EACCES, "access denied")
            write_file(name, content)

        write_file = self.target.write
        self.patch(self.target, "write", write)
        self.assert_uploads_nothing_once_mounted(self.drop_key_while_unmounted())

    def test_snapshot_that_is_the_first_upload_after_the_encrypted_backup_returns_is_refused(self):
        volume = self.drop_key_while_unmounted()
        shutil.rmtree(self.source)
        volume.rename(self.source)
        encrypted_files = self.files("*")
        request = Deferred.fromCoroutine(self.backups.take_snapshot())
        self.disk_member.end_turn()
        self.advance(2)
        self.assertIn(self.old.id, self.failureResultOf(request).getErrorMessage())
        self.assertEqual(encrypted_files, self.files("*"))
        self.stop()

    def test_plain_member_lists_a_target_with_backups_only_once_while_its_first_upload_fails(self):
        def names(directory, after="", prefix=""):
            listed.append(directory)
            return list_all(directory, after, prefix)

        def write(name, content):
            raise OSError(errno.ENOSPC, "no space")

        timeline = self.run_with(None)
        self.disk.remove(self.state_path)
        listed, list_all = [], self.target.names
        self.patch(self.target, "names", names)
        with patch.object(self.target, "write", write):
            self.start()
            self.put(3)
        self.assertEqual(1, listed.count(""))
        self.put(3)
        self.stop()
        self.assertEqual(2, len(list(timeline.parent.glob("*/*.db"))))

    def test_plain_member_checks_an_empty_bucket_only_once_because_it_is_no_mount_point(self):
        names = Mock(wraps=self.target.names)
        self.patch(self.target, "names", names)
        with patch.object(self.target, "write", side_effect=OSError(errno.EACCES, "access denied")):
            self.start(backup_to="s3://bucket/prefix")
            self.put(3)
        self.assertEqual(1, [call.args[0] for call in names.call_args_list].count(""))
        self.put(3)
        self.stop()

    def test_member_that_has_dropped_the_key_fills_an_emptied_target_and_warns_only_for_a_while(self):
        self.drop_key_while_unmounted()
        self.advance(int(INCIDENT_REMINDER_SECONDS))
        self.assertEqual([], list(self.backups.warnings()))
        self.assertEqual(self.member_state(), self.restored_state())
        self.stop()

    def test_list_and_keep_need_no_key(self):
        timeline = self.run_with(self.old)
        self.assertEqual([3], [row["last_revision"] for row in ranges(self.source)])
        self.assertIn("Kept", utl("backup", "keep", self.source, f"--timeline={timeline.name}"))

    def test_damaged_snapshot_is_replaced_by_an_older_one(self):
        newest = max(self.run_with(self.old, 4, **SHORT_WINDOW).glob("*.db"))
        newest.write_bytes(newest.read_bytes()[:-1])
        self.assertEqual(self.state, self.restored_state(self.old.flag))
        self.assertIn("is damaged", utl("backup", "verify", self.source, self.old.flag, succeeds=False))

    def test_snapshot_that_the_storage_damages_is_deleted_and_reported(self):
        def write(name, content):
            original(name, BytesIO(content.read()[:-1]) if name.endswith(".db") else content)

        original, self.target.write = self.target.write, write
        self.run_with(self.old, 1)
        self.assertEqual([], self.files("*.db*"))
        self.assertIn("damaged when it was read back", " ".join(self.warnings))

    def test_copy_that_age_has_decrypted_is_a_plain_backup(self):
        timeline = self.run_with(self.old)
        for path in (*self.files("*.db"), *self.files("*.log")):
            path.write_bytes(self.old.decrypt(path.read_bytes()))
        timeline.rename(timeline.with_name(timeline.name.partition("-")[0]))
        self.assertEqual(self.state, self.restored_state())
