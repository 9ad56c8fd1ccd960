"""Each offline command either locks the data directory first, or leaves a member's files unchanged."""

import json
import os
import shutil
from contextlib import closing, contextmanager
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.cli.utl.support import UtlCase
from tests.files.directory_locks import is_locked, refuse_directory_locks
from tests.service.support import put
from tests.service.test_reopening import until
from tests.tiers import extended
from twistedetcd.cli.utl.commands import COMMANDS
from twistedetcd.files.directory_lock import DirectoryLock
from twistedetcd.files.local import LocalFiles

# Each table maps a command to its arguments, with one string for each mode of the command.
CHANGING_COMMANDS = {
    "convert": (
        "--data-dir={member} --to=etcd",
        "--data-dir={member} --to=lmdb",
        "--data-dir={member} --wal=x",
    ),
    "defrag": ("--data-dir={member} --timeout=1ms",),
    "migrate": ("--data-dir={member} --target-version=3.5 --timeout=1ms",),
    "recover": ("{member} --yes", "{copy} {member} --yes"),
}
CREATING_COMMANDS = {
    "backup restore": ("{backups} --data-dir={target}",),
    "import": ("{etcd} --data-dir={target}",),
    "snapshot restore": ("{snapshot} --data-dir={target}",),
}
COMMANDS_THAT_CHANGE_NO_MEMBER = {
    "backup keep": ("{backups} --timeline={timeline}",),
    "backup list": ("{backups}",),
    "backup prune": ("{backups} --yes",),
    "backup verify": ("{backups}",),
    "dump": ("{member} k --prefix", "{member} k --prefix --salvage"),
    "export": ("{target} --data-dir={member}",),
    "hashkv": ("{member}",),
    "recover": ("{member}",),
    "snapshot status": ("{member}",),
    "wal dump": ("{member}",),
    "wal verify": ("{member}",),
}
"""
These work beside a member that only waits, and on a read-only volume.

After a crash, a backend may recover the store that such a command opens, and the command completes a
committed conversion of the WAL.  The locks on the store and on the WAL's directory cover those two changes.
"""


def content_of(directory):
    """Return the files below a directory, except LMDB's table of readers."""
    paths = (path for path in Path(directory).rglob("*") if path.name != "db-lock")
    return {path: path.is_file() and path.read_bytes() for path in paths}


@contextmanager
def locked_by_another_program(directory):
    with closing(DirectoryLock(directory)) as lock:
        lock.acquire(create=True)
        yield


class CommandTableTests(SynchronousTestCase):
    def test_every_command_takes_the_lock_or_is_stated_to_change_no_member(self):
        stated = {*CHANGING_COMMANDS, *CREATING_COMMANDS, *COMMANDS_THAT_CHANGE_NO_MEMBER}
        self.assertEqual({command.name for command in COMMANDS if command.run}, stated)


@extended
class LockingTests(UtlCase):
    def setUp(self):
        self.paths = {name: self.mktemp() for name in ("backups", "copy", "etcd", "target")}
        return super().setUp()

    def lines(self, table):
        paths = {**self.paths, "member": self.directory, "snapshot": self.snapshot_path}
        for name, modes in table.items():
            for arguments in modes:
                yield [*name.split(), *(word.format(**paths) for word in arguments.split())]

    async def make_backup(self):
        backups = Path(self.paths["backups"])
        backups.mkdir()
        etcd = await self.started(f"--backup-to={backups}")
        await until(lambda: any(backups.rglob("*.db*")))
        await put(etcd, b"late")
        await etcd.stopService()
        listed = json.loads(self.run_command("backup", "list", str(backups), "-w", "json")[1])
        self.paths["timeline"] = listed[0]["timeline"]

    def test_command_that_changes_a_member_refuses_a_locked_directory(self):
        shutil.copytree(self.directory, self.paths["copy"])
        before = content_of(self.directory)
        with locked_by_another_program(self.directory):
            for line in self.lines(CHANGING_COMMANDS):
                status, _, errors = self.run_command(*line)
                self.assertEqual(1, status, line)
                self.assertIn(f"{self.directory} is in use by another member or a command", errors)
        self.assertEqual(before, content_of(self.directory))
        self.assertFalse(is_locked(self.paths["copy"]))

    def test_conversion_to_etcd_holds_the_lock_until_it_has_removed_the_old_store(self):
        remove, locked = LocalFiles.remove, []

        def note_lock(files, path):
            locked.append(is_locked(self.directory))
            remove(files, path)

        self.patch(LocalFiles, "remove", note_lock)
        self.assertEqual(0, self.run_command("convert", f"--data-dir={self.directory}", "--to=etcd")[0])
        self.assertEqual({True}, set(locked))
        self.assertFalse(is_locked(self.directory))

    async def test_command_that_creates_a_member_refuses_a_locked_directory(self):
        await self.make_backup()
        shutil.copytree(self.directory, self.paths["etcd"])
        self.assertEqual(0, self.run_command("convert", f"--data-dir={self.paths['etcd']}", "--to=etcd")[0])
        with locked_by_another_program(self.paths["target"]):
            for line in self.lines(CREATING_COMMANDS):
                self.assertIn("is in use by", self.run_command(*line)[2])
                self.assertEqual([], os.listdir(self.paths["target"]))

    async def test_other_commands_need_no_lock_and_change_nothing(self):
        await self.make_backup()
        before = content_of(self.directory)
        with locked_by_another_program(self.directory):
            for line in self.lines(COMMANDS_THAT_CHANGE_NO_MEMBER):
                status, _, errors = self.run_command(*line)
                self.assertEqual(0, status, errors)
        self.assertEqual(before, content_of(self.directory))

    async def test_restore_onto_a_running_member_says_not_empty_as_etcdutl_does(self):
        await self.started()
        line = ("snapshot", "restore", self.snapshot_path, f"--data-dir={self.directory}")
        self.assertEqual(
            f'data-dir "{self.directory}" not empty or could not be read', self.run_expecting_error(*line)
        )

    def test_restore_onto_a_file_says_not_empty_as_etcdutl_does(self):
        target = Path(self.paths["target"])
        target.write_text("kept")
        error = self.run_expecting_error("snapshot", "restore", self.snapshot_path, f"--data-dir={target}")
        self.assertEqual(f'data-dir "{target}" not empty or could not be read', error)
        self.assertEqual("kept", target.read_text())

    def test_recovery_accepts_one_directory_under_two_names(self):
        self.run_successfully("recover", self.directory, f"{self.directory}/", "--yes")

    def test_command_changes_a_member_if_the_file_system_cannot_lock_directories(self):
        refuse_directory_locks(self)
        self.run_successfully("defrag", f"--data-dir={self.directory}")

    def test_command_does_not_create_a_missing_directory(self):
        target = self.paths["target"]
        error = self.run_expecting_error("defrag", f"--data-dir={target}")
        self.assertIn(f"stat {target}/member/snap/db: no such file or directory", error)
        self.assertFalse(os.path.exists(target))
