"""A backend with damaged files reports damage or is unaffected; it never crashes, hangs or loses records."""

import errno
import shutil
from contextlib import closing
from pathlib import Path
from random import Random
from statistics import median
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.backends import berkeleydb
from twistedetcd.backends.berkeleydb_damage import is_caused_by_damage
from twistedetcd.backends.berkeleydb_salvage import RecordSalvager
from twistedetcd.backends.checksummed import ChecksummedBackend
from twistedetcd.backends.lmdb import LMDB_FILE_NAME, LMDBBackend
from twistedetcd.backends.lmdb_pages import PageReader
from twistedetcd.errors import BackendError, DataDamagedError
from twistedetcd.schema import CONSISTENT_INDEX, KEY, META

PAGE_BYTES = 4096


class DamageTestsMixin:
    """The store has branches, leaves, overflow pages and free pages."""

    def setUp(self):
        self.patch(berkeleydb, "TRANSACTION_LOG_FILE_BYTES", 256 << 10)  # Each case copies the log.
        self.intact, self.directory = Path(self.mktemp()), Path(self.mktemp())
        self.intact.mkdir()
        random, self.records = Random(1), {}
        with closing(ChecksummedBackend(self.open(self.intact), "")) as backend:
            backend.verify()
            for batch in range(3):
                sizes = [9000, 2000] + [200] * 13
                values = {b"%d%0300d" % (batch, n): random.randbytes(size) for n, size in enumerate(sizes)}
                backend.write({KEY: values, META: {CONSISTENT_INDEX: b"%d" % batch}})
                self.records |= values
        self.content = (self.intact / self.file_name).read_bytes()
        self.offsets = range(0, len(self.content), PAGE_BYTES)

    def install(self, content):
        shutil.rmtree(self.directory, ignore_errors=True)
        shutil.copytree(self.intact, self.directory)
        (self.directory / self.file_name).write_bytes(content)

    def is_reported(self, content):
        """Open a store with this content as a member does, and return whether that found damage."""
        self.install(content)
        try:
            with closing(ChecksummedBackend(self.open(self.directory), "")) as backend:
                backend.verify()
                backend.write({KEY: {b"later": bytes(9000)}})
                with closing(backend.read()) as view:
                    self.assertEqual(self.records, dict(view.range(KEY, b"", b"later")))
                    self.assertEqual(b"2", view.get(META, CONSISTENT_INDEX))
        except DataDamagedError as error:
            self.assertIn(str(self.directory), str(error))
            return True
        return False

    def zeroed(self, start, size):
        return self.content[:start] + bytes(size) + self.content[start + size :]

    def test_intact_store_is_not_damaged(self):
        self.assertFalse(self.is_reported(self.content))

    def test_any_zeroed_page_is_reported_unless_it_is_free(self):
        reported = [at for at in self.offsets if self.is_reported(self.zeroed(at, PAGE_BYTES))]
        self.assertEqual([0, PAGE_BYTES], reported[:2])
        self.assertGreater(len(reported), len(self.offsets) / 2)

    def test_zeros_across_a_page_boundary_are_reported_unless_they_are_harmless(self):
        reported = [at for at in self.offsets[1:] if self.is_reported(self.zeroed(at - 512, 1024))]
        self.assertGreater(len(reported), len(self.offsets) / 2)

    def test_truncated_file_is_reported(self):
        for size in (10, 100, PAGE_BYTES, 5000, 2 * PAGE_BYTES, self.offsets[len(self.offsets) // 2]):
            self.assertTrue(self.is_reported(self.content[:size]), size)

    def salvage(self, content):
        """Return the records that are read from a file with this content, and the skipped pages."""
        self.install(content)
        skipped = set()
        with (self.directory / self.file_name).open("rb") as file:
            return dict(self.read_salvaged(file.fileno(), skipped)), skipped

    def test_salvage_reads_every_record_of_an_intact_file(self):
        self.assertEqual((self.records, set()), self.salvage(self.content))

    def test_salvage_skips_only_the_zeroed_page(self):
        counts = []
        for at in self.offsets[2:]:
            records, skipped = self.salvage(self.zeroed(at, PAGE_BYTES))
            self.assertLessEqual(skipped, {at // PAGE_BYTES})
            self.assertTrue(skipped or records.keys() == self.records.keys())
            counts.append(len(records))
        self.assertGreater(median(counts), len(self.records) * 3 / 4)

    def test_salvage_ends_on_any_garbage(self):
        random = Random(2)
        for at in self.offsets[2:]:
            content = self.content[: at + 16] + random.randbytes(64) + self.content[at + 80 :]
            self.assertLess(len(self.salvage(content)[0]), PAGE_BYTES)

    def assert_not_damage(self):
        error = self.assertRaises(BackendError, self.open, self.directory)
        self.assertNotIsInstance(error, DataDamagedError)

    def test_missing_permission_is_not_damage(self):
        self.install(self.content)
        with mock.patch("os.open", side_effect=PermissionError(errno.EACCES, "Permission denied")):
            self.assert_not_damage()


class LMDBDamageTests(DamageTestsMixin, SynchronousTestCase):
    file_name = LMDB_FILE_NAME

    def open(self, directory):
        return LMDBBackend(str(directory))

    def read_salvaged(self, descriptor, skipped):
        return PageReader.open(descriptor).salvage(KEY, skipped)

    def test_io_error_is_not_damage(self):
        self.install(self.content)
        with mock.patch("os.pread", side_effect=OSError(errno.EIO, "Input/output error")):
            self.assert_not_damage()

    def test_newer_format_is_not_damage(self):
        newer_version = self.content[:20] + b"\x09" + self.content[21:]
        longer_header = bytes(8) + self.content[:-8]
        for content in (newer_version, longer_header):
            self.install(content)
            self.assert_not_damage()


class BerkeleyDBDamageTests(DamageTestsMixin, SynchronousTestCase):
    skip = "needs berkeleydb" if berkeleydb.db is None else None
    file_name = berkeleydb.BERKELEYDB_FILE_NAME

    def open(self, directory):
        return berkeleydb.BerkeleyDBBackend(str(directory), berkeleydb.CACHE_BYTES_MIN)

    def read_salvaged(self, descriptor, skipped):
        return RecordSalvager(descriptor, skipped).records(berkeleydb.bucket_key_prefix(KEY))

    def test_changed_bit_is_reported_unless_it_is_unused(self):
        changed = (
            self.content[:at] + bytes([self.content[at] ^ 1]) + self.content[at + 1 :]
            for at in range(4000, len(self.content), PAGE_BYTES)
        )
        self.assertGreater(sum(map(self.is_reported, changed)), len(self.offsets) / 2)

    def test_lost_transaction_log_is_reported(self):
        for log in self.intact.glob("*/log.*"):
            log.unlink()
        self.assertTrue(self.is_reported(self.content))

    def test_panic_is_damage_only_if_the_file_explains_it_and_the_system_does_not(self):
        path, panic = str(self.directory / self.file_name), berkeleydb.db.DBRunRecoveryError
        self.install(self.content)
        self.assertFalse(is_caused_by_damage(panic(-30973, "PANIC"), path))
        self.install(self.zeroed(PAGE_BYTES, PAGE_BYTES))
        self.assertTrue(is_caused_by_damage(panic(-30973, "PANIC"), path))
        for cause in ("Input/output error", "No space left on device", "unsupported log version 99"):
            self.assertFalse(is_caused_by_damage(panic(-30973, f"PANIC: {cause}"), path))
        with mock.patch("shutil.disk_usage", return_value=mock.Mock(free=0)):
            self.assertFalse(is_caused_by_damage(panic(-30973, "PANIC"), path))


class LegacyBerkeleyDBDamageTests(BerkeleyDBDamageTests):
    """The file has one unnamed tree, as earlier releases created it."""

    def open(self, directory):
        if not (path := directory / self.file_name).exists():
            path.parent.mkdir()
            with closing(berkeleydb.db.DB()) as tree:
                tree.set_pagesize(PAGE_BYTES)
                tree.set_flags(berkeleydb.db.DB_CHKSUM)
                tree.open(str(path), dbtype=berkeleydb.db.DB_BTREE, flags=berkeleydb.db.DB_CREATE)
        return super().open(directory)
