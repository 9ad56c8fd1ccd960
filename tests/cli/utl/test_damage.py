"""No command passes on a damaged store, or gives it a valid checksum."""

import shutil
from pathlib import Path

from twisted.internet.defer import Deferred, inlineCallbacks
from twisted.trial.unittest import SkipTest

from tests.cli.utl.test_commands import UtlCase
from twistedetcd.backends import berkeleydb
from twistedetcd.errors import DataDamagedError
from twistedetcd.schema import RECORD_CHECKSUM


class DamagedStoreTests(UtlCase):
    @property
    def store(self):
        return Path(self.directory, "member/snap/db")

    def flip_bit(self):
        """Change a value in place, as a failing disk would; stale pages hold copies of it."""
        with self.store.open("r+b") as file:
            content = file.read()
            self.assertIn(b"\x03v29", content)
            file.seek(0)
            file.write(content.replace(b"\x03v29", b"\x03v28"))

    def assert_start_refused(self, path, *flags):
        error = self.assertRaises(DataDamagedError, self.started, *flags)
        self.assertIn(f"{path} is damaged", str(error))

    def test_commands_that_copy_the_data_elsewhere_refuse_it(self):
        self.flip_bit()
        data_dir, target = f"--data-dir={self.directory}", f"{self.directory}.copy"
        for line in (
            ("export", target, data_dir),
            ("convert", data_dir, "--to=etcd"),
            ("snapshot", "restore", str(self.store), "--skip-hash-check", f"--data-dir={target}"),
        ):
            self.assertIn(f"{self.store} is damaged", self.run_expecting_error(*line))
            self.assertFalse(Path(target).exists())

    def test_offline_defragmentation_and_migration_do_not_hide_damage(self):
        self.flip_bit()
        self.run_successfully("defrag", f"--data-dir={self.directory}")
        self.run_successfully("migrate", f"--data-dir={self.directory}", "--target-version=3.5")
        self.assert_start_refused(self.store)

    def test_change_of_backend_does_not_hide_damage(self):
        if berkeleydb.db is None:
            raise SkipTest("the berkeleydb package is not installed")
        self.flip_bit()
        self.run_successfully("convert", f"--data-dir={self.directory}", "--to=berkeleydb")
        self.assert_start_refused("db.berkeleydb", "--backend=berkeleydb")

    @inlineCallbacks
    def test_online_defragmentation_does_not_hide_damage(self):
        etcd = yield self.started()
        yield etcd.member.wait_for_backend_commit()
        self.flip_bit()
        yield etcd.member.defragmentation.run()
        yield etcd.stopService()
        self.assert_start_refused(self.store)

    @inlineCallbacks
    def test_running_member_stops_if_its_store_changes_while_it_sends_a_snapshot(self):
        stopped = Deferred()
        etcd = yield self.started(on_fatal=stopped.errback)
        _, snapshot = yield etcd.member.create_db_snapshot()
        self.flip_bit()
        self.assertRaises(DataDamagedError, list, snapshot.chunks())
        snapshot.close()
        yield self.assertFailure(stopped, DataDamagedError)

    @inlineCallbacks
    def test_restored_copy_of_an_intact_store_starts(self):
        copy, target = shutil.copy(self.store, f"{self.directory}.db"), f"{self.directory}.restored"
        flags = ("--skip-hash-check", "--bump-revision=9", "--mark-compacted", f"--data-dir={target}")
        self.run_successfully("snapshot", "restore", copy, *flags)
        etcd = yield self.start_member(target)
        self.assertEqual(self.hash.revision + 9, etcd.member.store.revision)

    def test_files_for_etcd_lack_the_checksum(self):
        self.assertIn(RECORD_CHECKSUM, self.store.read_bytes())
        self.assertNotIn(RECORD_CHECKSUM, Path(self.snapshot_path).read_bytes())
        self.run_successfully("convert", f"--data-dir={self.directory}", "--to=etcd")
        self.assertNotIn(RECORD_CHECKSUM, self.store.read_bytes())
