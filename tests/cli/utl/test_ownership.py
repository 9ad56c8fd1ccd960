"""Root runs ``twistedetcdutl`` on the directories of another user."""

import os
import shutil
import sys
from pathlib import Path
from random import Random
from tempfile import mkdtemp
from unittest.mock import Mock

from twisted.trial.unittest import SkipTest

from tests.backup.case import BackupCase, ranges, utl
from tests.examples import install_plugins
from twistedetcd.backends import berkeleydb
from twistedetcd.backends.locking import LOCK_FILE
from twistedetcd.backup.targets import DirectoryTarget
from twistedetcd.cli.utl.ownership import as_member_owner
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.util import effective_user

ROOT, USER = (0, 0), (54321, 54322)
RECOVER = ("recover", "--yes", "--bump-revision=1000", "--mark-compacted")


def give(directory, owner=USER):
    for path in (directory, *directory.rglob("*")):
        os.lchown(path, *owner)


def owners(directory):
    return {(one.stat().st_uid, one.stat().st_gid) for one in (directory, *directory.rglob("*"))}


class OwnershipTests(BackupCase):
    """All inputs and outputs are below a directory that only root can enter."""

    def setUp(self):
        if os.geteuid():
            raise SkipTest("needs root, to act as another user")
        self.home = Path(mkdtemp())
        self.addCleanup(shutil.rmtree, self.home)
        if not self.has_read_capability():
            raise SkipTest("needs root, to use Linux's CAP_DAC_READ_SEARCH")
        super().setUp()
        self.start()
        self.put(wait=0)
        self.stop()
        self.snapshot, self.volume = self.home / "snapshot.db", self.home / "volume"
        utl("backup", "restore", self.source, f"--output={self.snapshot}")
        self.volume.mkdir(0o700)
        give(self.volume)
        self.data_flag = f"--data-dir={self.volume}"

    def has_read_capability(self):
        if sys.platform != "linux":
            return False
        return int(Path("/proc/self/status").read_text().split("CapPrm:")[1].split()[0], 16) & 4

    def restore(self, *flags):
        return utl("snapshot", "restore", self.snapshot, self.data_flag, *flags, stderr=True)

    def test_every_change_of_a_member_leaves_only_files_of_its_user(self):
        install_plugins(self)
        for name in ("chown", "fchown", "lchown"):
            self.patch(os, name, Mock(side_effect=AssertionError(name)))
        self.restore()
        for command in (
            (*RECOVER, self.volume),
            ("defrag", self.data_flag),
            ("migrate", self.data_flag, "--target-version=3.5"),
            ("convert", self.data_flag, "--wal=sqlite"),
            ("convert", self.data_flag, "--to=etcd"),
            ("import", self.volume, f"--data-dir={self.volume}/imported"),
        ):
            self.assertNotIn("as root", utl(*command, stderr=True))
            self.assertEqual({USER}, owners(self.volume), command)

    def test_missing_data_directory_gets_the_owner_of_its_parent(self):
        utl("backup", "restore", self.source, f"--data-dir={self.volume}/new/data")
        self.assertEqual({USER}, owners(self.volume / "new"))

    def test_symbolic_links_to_the_data_and_the_wal_are_followed(self):
        for name in ("data", "wal"):
            (self.volume / name).mkdir()
            (self.home / name).symlink_to(self.volume / name)
        give(self.volume)
        self.restore(f"--data-dir={self.home}/data", f"--wal-dir={self.home}/wal")
        utl(*RECOVER, self.home / "data", f"--wal-dir={self.home}/wal")
        self.assertEqual({USER}, owners(self.volume))

    def test_owner_of_the_member_counts_and_not_that_of_the_mount_point(self):
        self.restore()
        for mount_owner, member_owner in (ROOT, USER), (USER, ROOT):
            give(self.volume, member_owner)
            os.chown(self.volume, *mount_owner)
            utl(*RECOVER, self.volume)
            self.assertEqual({member_owner}, owners(self.volume / "member"))

    def test_backend_that_writes_when_it_is_read_does_so_as_the_user(self):
        if berkeleydb.db is None:
            raise SkipTest("needs berkeleydb")
        self.restore("--backend=berkeleydb")
        for lock in self.volume.rglob(LOCK_FILE):
            lock.unlink()
        utl("export", self.home / "export.db", self.data_flag)
        self.assertEqual({USER}, owners(self.volume))
        self.assertEqual({ROOT}, owners(self.home / "export.db"))

    def test_command_can_read_but_not_change_the_files_of_root(self):
        self.restore()
        content = self.snapshot.read_bytes()
        with as_member_owner(str(self.volume)):
            self.assertEqual(content, self.snapshot.read_bytes())
            self.assertRaises(PermissionError, self.snapshot.write_bytes, b"")

    def test_process_is_root_again_after_a_failure(self):
        groups = os.getgroups()
        utl("snapshot", "restore", self.home / "missing", self.data_flag, succeeds=False)
        self.assertEqual((*ROOT, groups), (os.geteuid(), os.getegid(), os.getgroups()))

    def test_output_that_only_root_can_write_is_written_by_root_with_a_warning(self):
        self.assertIn(f"user 54321 cannot write to '{self.home}'", self.restore(f"--wal-dir={self.home}/wal"))
        self.assertEqual({ROOT}, owners(self.volume / "member"))

    def test_database_that_an_earlier_release_left_to_root_is_still_recovered(self):
        self.restore()
        os.chown(self.volume / "member/snap/db", *ROOT)
        self.assertIn("running as root", utl(*RECOVER, self.volume, stderr=True))

    def test_private_input_is_read_by_root_where_the_capability_is_missing(self):
        self.patch(effective_user, "_enable_read_capability", lambda: None)
        self.home.chmod(0o755)
        self.assertIn(f"cannot read '{self.snapshot}'", self.restore())

    def test_private_files_in_readable_directories_are_read_by_root_where_the_capability_is_missing(self):
        self.patch(effective_user, "_enable_read_capability", lambda: None)
        self.home.chmod(0o755)
        copy = shutil.copytree(self.source, self.home / "backups")
        for path in (copy, *copy.rglob("*")):
            path.chmod(0o755 if path.is_dir() else 0o600)
        notices = utl("backup", "restore", copy, self.data_flag, stderr=True)
        self.assertIn(f"cannot read '{copy}/", notices)
        self.assertIn("restored revision 2", notices)

    def test_root_that_may_not_change_its_user_warns(self):
        self.patch(os, "seteuid", Mock(side_effect=PermissionError(1, "Operation not permitted")))
        self.assertIn("cannot become user 54321", self.restore())
        self.assertEqual({ROOT}, owners(self.volume / "member"))

    def add_second_history(self):
        """Return the ID of the first one's timeline."""
        [first] = ranges(self.source)
        self.disk = SimulatedFiles(Random(1))
        self.start()
        self.stop()
        give(self.source)
        return first["timeline"]

    def test_keep_leaves_a_record_of_the_user_even_if_root_owns_the_mount_point(self):
        timeline = self.add_second_history()
        os.chown(self.source, *ROOT)
        self.source.chmod(0o1777)
        utl("backup", "keep", self.source, f"--timeline={timeline}")
        self.assertEqual({USER}, owners(self.source / "restores"))

    def test_keep_of_a_timeline_that_root_has_copied_leaves_a_record_of_the_user(self):
        timeline = self.add_second_history()
        give(*self.files(timeline), ROOT)
        utl("backup", "keep", self.source, f"--timeline={timeline}")
        self.assertEqual({USER}, owners(self.source / "restores"))

    def test_prune_of_a_subdirectory_records_the_revision_in_a_target_of_root(self):
        timeline = self.add_second_history()
        os.chown(self.source, *ROOT)
        flags = f"--timeline={timeline}", "--yes"
        self.assertIn("as root", utl("backup", "prune", next(self.source.iterdir()), *flags, stderr=True))
        self.assertEqual([self.source / "restores"], [one.parent for one in self.files("pruned-*")])

    def test_prune_deletes_as_the_user(self):
        timeline, users, delete = self.add_second_history(), set(), DirectoryTarget.delete
        self.patch(DirectoryTarget, "delete", lambda *given: (users.add(os.geteuid()), delete(*given)))
        utl("backup", "prune", self.source, f"--timeline={timeline}", "--yes")
        self.assertEqual({USER[0]}, users)
        self.assertEqual({USER}, owners(self.source))
