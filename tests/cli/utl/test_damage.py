"""No command passes on a damaged store, or gives it a valid checksum."""

import shutil
from pathlib import Path

from twisted.internet.defer import Deferred, inlineCallbacks
from twisted.trial.unittest import SkipTest

from tests.backends.pages import LMDB_PAGE_BYTES
from tests.cli.ctl import CtlCase
from tests.cli.utl.support import UtlCase
from tests.service.support import put
from tests.tiers import extended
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

    def assert_every_command_fails(self, message):
        data_dir = f"--data-dir={self.directory}"
        for line in (
            ("dump", str(self.store), "k9"),
            ("dump", self.directory, "k9"),
            ("snapshot", "status", str(self.store)),
            ("export", f"{self.directory}.copy", data_dir),
            ("defrag", data_dir),
            ("migrate", data_dir, "--target-version=3.5"),
            ("convert", data_dir, "--to=berkeleydb"),
            ("convert", data_dir, "--to=etcd"),
            ("recover", self.directory, "--yes"),
        ):
            self.assertIn(message, self.run_expecting_error(*line), line)

    @extended
    def test_every_command_reports_a_changed_value(self):
        self.flip_bit()
        self.assert_every_command_fails(f"{self.store} is damaged")
        self.assert_start_refused(self.store)

    def test_every_command_reports_a_lost_header(self):
        for content in (bytes(4096) + self.store.read_bytes()[4096:], b""):
            self.store.write_bytes(content)
            self.assert_every_command_fails(f"{self.store} is damaged")
            self.assertEqual(content, self.store.read_bytes())

    def test_no_command_creates_a_store_in_place_of_a_missing_one(self):
        self.store.unlink()
        names = sorted(self.store.parent.iterdir())
        self.assert_every_command_fails("is missing")
        self.assertEqual(names, sorted(self.store.parent.iterdir()))

    def test_hash_of_a_damaged_store_comes_with_a_warning(self):
        self.flip_bit()
        status, out, err = self.run_command("hashkv", str(self.store))
        self.assertEqual(0, status)
        self.assertIn(str(self.hash.revision), out)
        self.assertRegex(err, "^Warning: .* is damaged")

    def salvage(self, path):
        status, out, err = self.run_command("dump", str(path), "", "--prefix", "--salvage")
        self.assertEqual(0, status, err)
        self.assertIn("nothing was verified", err)
        return out.rstrip("\n")

    def test_salvage_returns_every_readable_record_with_a_warning(self):
        intact = self.run_successfully("dump", self.directory, "", "--prefix")
        self.flip_bit()
        self.assertIn("--salvage", self.run_expecting_error("dump", self.directory, "k9"))
        self.assertEqual(intact.replace('"v29"', '"v28"'), self.salvage(self.directory))

    def test_salvage_of_an_intact_store_equals_its_dump(self):
        intact = self.run_successfully("dump", self.directory, "", "--prefix")
        self.assertEqual(intact, self.salvage(self.store))
        copy = Path(self.directory, "member").rename(Path(self.directory, "member.damaged-1"))
        self.assertEqual(intact, self.salvage(copy))

    def test_salvaged_dump_loads_into_a_new_cluster_as_the_manual_says(self):
        self.flip_bit()
        dump = self.salvage(self.directory) + "\n"
        new_cluster = CtlCase()
        new_cluster.setUp()
        new_cluster.patch = self.patch
        new_cluster.run_line("revert '' --prefix --to-dump - --yes", dump.encode())
        self.assertEqual(10, len(new_cluster.run_ok("get '' --prefix --keys-only").split()))
        self.assertEqual("k8\nv28\n", new_cluster.run_ok("get k8"))

    @extended
    def test_salvage_reads_berkeleydb(self):
        if berkeleydb.db is None:
            raise SkipTest("needs berkeleydb")
        intact = self.run_successfully("dump", self.directory, "", "--prefix")
        self.run_successfully("convert", f"--data-dir={self.directory}", "--to=berkeleydb")
        [file] = self.store.parent.glob(f"*/{berkeleydb.BERKELEYDB_FILE_NAME}")
        file.write_bytes(file.read_bytes().replace(b"\x03v29", b"\x03v28"))
        self.assertIn("--salvage", self.run_expecting_error("dump", self.directory, "k9"))
        self.assertEqual(intact.replace('"v29"', '"v28"'), self.salvage(self.directory))

    def test_salvage_fails_if_nothing_is_readable(self):
        for size in (2 * LMDB_PAGE_BYTES, 0):
            self.store.write_bytes(self.store.read_bytes()[:size])
            self.assertIn(
                "cannot salvage", self.run_expecting_error("dump", self.directory, "k9", "--salvage")
            )

    @extended
    @inlineCallbacks
    def test_salvage_loses_only_the_records_of_a_zeroed_page(self):
        etcd = yield self.started()
        count = LMDB_PAGE_BYTES // 100  # several pages, so that the middle one holds no other keys
        for number in range(count):
            yield put(etcd, b"large%d" % number, b"<%d>" % number * 100)
        yield etcd.stopService()
        self.run_successfully("defrag", f"--data-dir={self.directory}")
        intact = set(self.run_successfully("dump", self.directory, "", "--prefix").splitlines())
        content = self.store.read_bytes()
        start = content.index(b"<%d>" % (count // 2)) // LMDB_PAGE_BYTES * LMDB_PAGE_BYTES
        self.store.write_bytes(content[:start] + bytes(LMDB_PAGE_BYTES) + content[start + LMDB_PAGE_BYTES :])
        lost = intact - set(self.salvage(self.directory).splitlines())
        self.assertEqual(content[start : start + LMDB_PAGE_BYTES].count(b"large"), len(lost))

    @extended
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

    @extended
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
