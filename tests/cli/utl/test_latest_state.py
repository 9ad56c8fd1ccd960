"""``export`` and ``dump`` of a directory have every write of its WAL, or fail."""

import os
import shutil
from contextlib import closing
from pathlib import Path

from tests.cli.utl.support import UtlCase
from tests.service.support import propose, put
from twistedetcd.backends.checksummed import ChecksummedBackend
from twistedetcd.client.inspection import parse_dump
from twistedetcd.files.wal_type import wal_type_path
from twistedetcd.member_data.store.selection import open_backend
from twistedetcd.mvcc.revision import record_key
from twistedetcd.pb.rpc_pb2 import CompactionRequest, DeleteRangeRequest, LeaseRevokeRequest
from twistedetcd.schema import KEY, META, SCHEDULED_COMPACTION_KEY

NO_COMMITS = "--backend-batch-interval=1h"


def contents(directory):
    # Every reader of an LMDB store registers in its lock file.
    files = (path for path in Path(directory).rglob("*") if path.is_file() and "lock" not in path.name)
    return {path: path.read_bytes() for path in files}


class CrashTests(UtlCase):
    async def crash(self):
        """Return a copy of the directory as a crash would leave it, and the member's hash."""
        etcd = await self.start_member(self.directory, NO_COMMITS)
        await put(etcd, b"late", b"1")
        await propose(etcd, "delete_range", DeleteRangeRequest(key=b"k1"))
        await propose(etcd, "lease_revoke", LeaseRevokeRequest(ID=7))
        await put(etcd, b"late", b"2")
        copy = shutil.copytree(self.directory, f"{self.directory}.crashed")
        found = await etcd.member.store_hasher.hash(0)
        await etcd.stopService()
        return copy, found

    def dump(self, *line):
        return parse_dump(self.run_successfully("dump", *line, "", "--prefix").encode()).records

    def assert_refused(self, cause, directory, *flags):
        target = self.mktemp()
        for line in (("export", target, f"--data-dir={directory}"), ("dump", directory, "k0")):
            self.assertRegex(self.run_expecting_error(*line, *flags), f"{cause}.*--wal-dir.*--without-wal")
        self.assertEqual([], os.listdir(os.path.dirname(target)))

    async def test_writes_that_only_the_wal_has_are_included_and_no_file_changes(self):
        crashed, expected = await self.crash()
        before, target = contents(crashed), self.mktemp()
        self.run_successfully("export", target, f"--data-dir={crashed}")
        self.assertEqual(self.dump(self.directory), self.dump(crashed))
        self.assertEqual(self.dump(self.directory), self.dump(target))
        self.assertEqual(b"2", self.dump(target)[b"late"].value)
        self.assertIn(str(expected.hash), self.run_successfully("hashkv", target))
        self.assertEqual(before, contents(crashed))

    async def test_compaction_that_only_the_wal_has_is_applied(self):
        old_store = shutil.copytree(f"{self.directory}/member/snap", self.mktemp())
        etcd = await self.start_member(self.directory)
        await propose(etcd, "compaction", CompactionRequest(revision=30, physical=True))
        expected = await etcd.member.store_hasher.hash(0)
        await etcd.stopService()
        shutil.copytree(old_store, f"{self.directory}/member/snap", dirs_exist_ok=True)
        target = self.mktemp()
        self.run_successfully("export", target, f"--data-dir={self.directory}")
        self.assertEqual(f"{expected.hash}, {expected.revision}, 30", self.run_successfully("hashkv", target))

    def test_record_lost_during_a_compaction_is_excused_only_where_a_start_excuses_it(self):
        with closing(open_backend("lmdb", f"{self.directory}/member/snap")) as store:
            checksummed = ChecksummedBackend(store, self.directory)
            checksummed.verify()
            checksummed.write({META: {SCHEDULED_COMPACTION_KEY: record_key(20, 0)}})
            store.write({KEY: {record_key(30, 0): None}})
        data_flag, database = f"--data-dir={self.directory}", f"{self.directory}/member/snap/db"
        for line in (
            ("export", self.mktemp(), data_flag),
            ("export", self.mktemp(), data_flag, "--without-wal"),
            ("dump", self.directory, "k0"),
            ("snapshot", "status", self.directory),
            ("snapshot", "restore", database, "--skip-hash-check", f"--data-dir={self.mktemp()}"),
            ("defrag", data_flag),
            ("recover", self.directory),
        ):
            status, _, errors = self.run_command(*line)
            self.assertEqual((1, True), (status, "is damaged" in errors), line)
        wal = shutil.move(f"{self.directory}/member/wal", self.mktemp())
        export = ("export", self.mktemp(), data_flag, f"--wal-dir={wal}")
        self.assertIn("is damaged", self.run_expecting_error(*export))
        os.remove(wal_type_path(wal))  # as after a release that compacts without updating the checksum
        self.run_successfully(*export)

    async def test_separate_wal_must_be_named(self):
        crashed, _ = await self.crash()
        wal = shutil.move(f"{crashed}/member/wal", self.mktemp())
        self.assert_refused("member/wal", crashed)
        self.assertIn(b"late", self.dump(crashed, f"--wal-dir={wal}"))
        target = self.mktemp()
        self.run_successfully("export", target, f"--data-dir={crashed}", f"--wal-dir={wal}")
        self.assertIn(b"late", self.dump(target))

    async def test_damaged_wal_fails_unless_the_store_alone_is_accepted(self):
        crashed, _ = await self.crash()
        for segment in Path(crashed, "member/wal").glob("*.wal"):
            with segment.open("r+b") as file:
                file.write(b"\xff" * 100)
        self.assert_refused("corrupt", crashed)
        for line in (("export", self.mktemp(), f"--data-dir={crashed}"), ("dump", crashed, "k0")):
            status, _, notices = self.run_command(*line, "--without-wal")
            self.assertEqual(0, status, notices)
            self.assertIn("The WAL may have later changes", notices)

    async def test_wal_that_the_member_has_left_behind_is_refused(self):
        old_wal = shutil.copytree(f"{self.directory}/member/wal", self.mktemp())
        await self.crash()
        self.assert_refused("older than the store", self.directory, f"--wal-dir={old_wal}")

    def test_wal_of_another_member_is_refused(self):
        other = self.restore_snapshot("other", "--initial-cluster-token=other")
        self.assert_refused("another member", self.directory, f"--wal-dir={other}/member/wal")

    def test_wal_from_before_a_restore_is_refused(self):
        restored = self.restore_snapshot("restored")
        self.assert_refused("would undo the restore", restored, f"--wal-dir={self.directory}/member/wal")
