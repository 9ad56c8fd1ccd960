"""How a member classifies a store or a WAL that is missing, empty or rolled back when it starts."""

import os
import shutil
from pathlib import Path

from twisted.internet.defer import inlineCallbacks

from tests.cli.utl.support import UtlCase
from tests.service.support import ServiceCase, put
from tests.tiers import extended
from twistedetcd.backends import berkeleydb
from twistedetcd.backends.lmdb import LMDBBackend
from twistedetcd.errors import DataDamagedError, DataMissingError, MemberError
from twistedetcd.member_data.store.replacement import ReplacementStore, defragment_offline
from twistedetcd.member_data.store.selection import open_backend


class LostStoreTestsMixin:
    backend = "lmdb"

    def setUp(self):
        super().setUp()
        self.member = Path(self.directory, "member")
        self.snap = self.member / "snap"
        self.file = self.snap / self.file_name
        self.snap.mkdir(parents=True)
        self.prepare_layout()

    def prepare_layout(self):
        """Leave the directory empty, for the current layout."""

    @inlineCallbacks
    def write(self, *flags, count=12, value=b"v"):
        """Start, write, stop, and return the revision."""
        etcd = yield self.started(f"--backend={self.backend}", "--snapshot-count=5", *flags)
        for _ in range(count):
            yield put(etcd, b"key", value)
        # A stop abandons the snapshot in progress, and the tests depend on which ones exist.
        while not flags and count and etcd.member.snapshots.snapshot_index < etcd.member.applied_index - 5:
            yield put(etcd, b"key", value)
        revision = etcd.member.store.revision
        yield etcd.stopService()
        return revision

    def assert_start_fails(self, kind, *flags):
        """Check that the start fails with an error that is damage, or missing data, only if ``kind`` is."""
        error = self.assertRaises(kind, self.started, f"--backend={self.backend}", *flags)
        for special in (DataDamagedError, DataMissingError):
            self.assertEqual(issubclass(kind, special), isinstance(error, special), error)
        return str(error)

    def save(self, path):
        """Copy a directory, and return a function that rolls it back to this state."""
        copy = shutil.copytree(path, self.mktemp())

        def roll_back():
            shutil.rmtree(path)
            shutil.copytree(copy, path)

        return roll_back

    @extended
    @inlineCallbacks
    def test_missing_store_is_not_created_again_and_may_come_back(self):
        revision = yield self.write()
        lost = self.file.parent if "store-" in self.file_name else self.file
        away = lost.rename(self.mktemp())
        names = sorted(self.snap.rglob("*"))
        for _ in range(2):
            self.assertIn(str(self.snap), self.assert_start_fails(DataMissingError))
            self.assertEqual(names, sorted(self.snap.rglob("*")))
        away.rename(lost)
        self.assertEqual(revision, (yield self.write(count=0)))

    @inlineCallbacks
    def test_log_without_a_snapshot_rebuilds_a_missing_store(self):
        revision = yield self.write("--snapshot-count=1000")
        if "store-" in self.file_name:
            shutil.rmtree(self.file.parent)
        else:
            self.file.unlink()
        self.assertEqual(revision, (yield self.write(count=0)))

    @inlineCallbacks
    def test_empty_file_and_zeroed_header_are_damage(self):
        yield self.write()
        for content in (bytes(4096) + self.file.read_bytes()[4096:], b"12345", b""):
            self.file.write_bytes(content)
            self.assertRaises(DataDamagedError, self.started, f"--backend={self.backend}")
            self.assertEqual(content, self.file.read_bytes())

    @extended
    @inlineCallbacks
    def test_store_rolled_back_behind_the_snapshot_is_damage(self):
        yield self.write()
        roll_back = self.save(self.snap)
        yield self.write()
        snapshots = {path: path.read_bytes() for path in self.snap.glob("*.snap")}
        roll_back()
        for path, content in snapshots.items():
            path.write_bytes(content)
        self.assertIn("has applied only", self.assert_start_fails(DataDamagedError))

    @inlineCallbacks
    def test_wrong_backend_is_not_damage(self):
        yield self.write()
        for other in {"lmdb", "berkeleydb", "memory"} - {self.backend}:
            self.assert_start_fails(MemberError, f"--backend={other}")


class LMDBTests(LostStoreTestsMixin, ServiceCase):
    file_name = "db"

    @extended
    @inlineCallbacks
    def test_rolled_back_wal_is_damage(self):
        yield self.write()
        roll_back = self.save(self.member / "wal")
        yield self.write()
        roll_back()
        self.assertIn("the WAL ends at", self.assert_start_fails(DataDamagedError))

    def write_and_purge(self, *flags):
        """Write several WAL segments, and remove the first one as the periodic purge would."""
        wal = Path(flags[0].partition("=")[2]) if flags else self.member / "wal"
        written = self.write(*flags, count=20, value=bytes(60_000))
        return written.addCallback(lambda _: min(wal.glob("*.wal")).unlink())

    @extended
    @inlineCallbacks
    def test_snapshots_rolled_back_behind_a_purged_wal_are_damage(self):
        flag = f"--wal-dir={self.mktemp()}"
        yield self.write(flag, count=1)
        roll_back = self.save(self.snap)
        yield self.write_and_purge(flag)
        roll_back()
        self.assertIn("no snapshot", self.assert_start_fails(DataDamagedError, flag))

    @inlineCallbacks
    def test_store_lost_with_its_snapshots_is_missing_if_the_wal_was_purged(self):
        yield self.write_and_purge()
        shutil.rmtree(self.snap)
        self.assert_start_fails(DataMissingError)
        self.assertEqual([], os.listdir(self.snap))

    @inlineCallbacks
    def test_whole_wal_rebuilds_a_store_lost_with_its_snapshots(self):
        revision = yield self.write()
        shutil.rmtree(self.snap)
        self.assertEqual(revision, (yield self.write(count=0)))

    @extended
    @inlineCallbacks
    def test_wrong_wal_directory_is_not_damage(self):
        """It may hold another member's WAL, or a stale copy of the one that is in the default place."""
        other = self.mktemp()
        etcd = yield self.started("--initial-cluster-token=other", directory=other)
        yield etcd.stopService()
        yield self.write()
        stale = shutil.copytree(self.member / "wal", self.mktemp())
        yield self.write()
        self.assertIn("--wal-dir", self.assert_start_fails(MemberError, f"--wal-dir={stale}"))
        shutil.rmtree(self.member / "wal")
        self.assertIn("--wal-dir", self.assert_start_fails(MemberError, f"--wal-dir={other}/member/wal"))

    @inlineCallbacks
    def test_store_is_not_missing_while_another_backend_has_one(self):
        yield self.write()
        (self.snap / "backend").unlink()
        self.file.unlink()
        (self.snap / "db.berkeleydb").mkdir()
        (self.snap / berkeleydb.BERKELEYDB_FILE_NAME).write_bytes(b"records")
        self.assertIn("berkeleydb", self.assert_start_fails(MemberError))

    @inlineCallbacks
    def test_file_in_a_newer_format_is_not_damage(self):
        yield self.write()
        self.file.write_bytes(bytes(8) + self.file.read_bytes())
        self.assertIn("format", self.assert_start_fails(MemberError))

    @inlineCallbacks
    def test_zeroed_backend_marker_is_damage(self):
        yield self.write()
        for content in (b"", bytes(5)):
            (self.snap / "backend").write_bytes(content)
            self.assertIn("names no backend", self.assert_start_fails(DataDamagedError))


class FirstReleaseLayoutTests(LostStoreTestsMixin, ServiceCase):
    file_name = "db.lmdb"

    def prepare_layout(self):
        LMDBBackend(str(self.snap)).close()


class SubdirectoryLayoutTests(LostStoreTestsMixin, ServiceCase):
    file_name = "store-1/db.lmdb"

    def prepare_layout(self):
        LMDBBackend(str(self.snap)).close()
        backend = open_backend("lmdb", str(self.snap))
        defragment_offline(backend, ReplacementStore("lmdb", str(self.snap))).close()


class BerkeleyDBTests(LostStoreTestsMixin, ServiceCase):
    skip = "needs berkeleydb" if berkeleydb.db is None else None
    backend = "berkeleydb"
    file_name = f"store-1/{berkeleydb.BERKELEYDB_FILE_NAME}"


@extended
class TopLevelBerkeleyDBTests(BerkeleyDBTests):
    """The layout of releases before 0.6.0."""

    file_name = berkeleydb.BERKELEYDB_FILE_NAME

    def prepare_layout(self):
        (self.snap / "backend").write_text("berkeleydb\n")


@extended
class RestoredMemberTests(UtlCase):
    @inlineCallbacks
    def test_wal_of_a_restored_member_does_not_rebuild_its_store(self):
        """The restored keys are in no entry, so a replay would silently leave them out."""
        directory = self.restore_snapshot("restored")
        etcd = yield self.start_member(directory)
        yield put(etcd, b"later")
        yield etcd.stopService()
        snap = Path(directory, "member/snap")
        shutil.rmtree(snap)
        yield self.assertFailure(self.start_member(directory), DataMissingError)
        self.assertEqual([], os.listdir(snap))
