"""A backend with damaged files reports damage or is unaffected; it never crashes, hangs or loses records."""

import errno
import re
import shutil
import struct
from contextlib import closing
from pathlib import Path
from random import Random
from statistics import median
from unittest import mock

import lmdb
from twisted.trial.unittest import SynchronousTestCase

from tests.backends.pages import LMDB_PAGE_BYTES
from tests.tiers import extended
from twistedetcd.backends import berkeleydb
from twistedetcd.backends.berkeleydb_damage import is_caused_by_damage
from twistedetcd.backends.berkeleydb_salvage import RecordSalvager
from twistedetcd.backends.checksummed import ChecksummedBackend
from twistedetcd.backends.lmdb import LMDB_FILE_NAME, LMDBBackend
from twistedetcd.backends.lmdb_pages import PageReader
from twistedetcd.errors import BackendError, DataDamagedError
from twistedetcd.schema import CONSISTENT_INDEX, KEY, META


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
                sizes = [size * self.page_bytes // 4096 for size in [9000, 2000] + [200] * 13]
                values = {b"%d%0300d" % (batch, n): random.randbytes(size) for n, size in enumerate(sizes)}
                backend.write({KEY: values, META: {CONSISTENT_INDEX: b"%d" % batch}})
                self.records |= values
        self.content = (self.intact / self.file_name).read_bytes()
        self.offsets = range(0, len(self.content), self.page_bytes)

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
        reported = [at for at in self.offsets if self.is_reported(self.zeroed(at, self.page_bytes))]
        self.assertEqual([0, self.page_bytes], reported[:2])
        self.assertGreater(len(reported), len(self.offsets) / 2)

    @extended
    def test_zeros_across_a_page_boundary_are_reported_unless_they_are_harmless(self):
        reported = [at for at in self.offsets[1:] if self.is_reported(self.zeroed(at - 512, 1024))]
        self.assertGreater(len(reported), len(self.offsets) / 2)

    def test_truncated_file_is_reported(self):
        for size in (
            10,
            100,
            self.page_bytes,
            5000,
            2 * self.page_bytes,
            self.offsets[len(self.offsets) // 2],
        ):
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
            records, skipped = self.salvage(self.zeroed(at, self.page_bytes))
            self.assertLessEqual(skipped, {at // self.page_bytes})
            self.assertTrue(skipped or records.keys() == self.records.keys())
            counts.append(len(records))
        self.assertGreater(median(counts), len(self.records) * 3 / 4)

    def test_salvage_ends_on_any_garbage(self):
        random = Random(2)
        for at in self.offsets[2:]:
            content = self.content[: at + 16] + random.randbytes(64) + self.content[at + 80 :]
            self.assertLess(len(self.salvage(content)[0]), self.page_bytes)

    def assert_not_damage(self):
        error = self.assertRaises(BackendError, self.open, self.directory)
        self.assertNotIsInstance(error, DataDamagedError)

    def test_missing_permission_is_not_damage(self):
        self.install(self.content)
        with mock.patch("os.open", side_effect=PermissionError(errno.EACCES, "Permission denied")):
            self.assert_not_damage()


class LMDBDamageTests(DamageTestsMixin, SynchronousTestCase):
    file_name = LMDB_FILE_NAME
    page_bytes = LMDB_PAGE_BYTES

    def open(self, directory):
        return LMDBBackend(str(directory))

    def read_salvaged(self, descriptor, skipped):
        return PageReader.open(descriptor).salvage(KEY, skipped)

    def test_io_error_is_not_damage(self):
        self.install(self.content)
        with mock.patch("os.pread", side_effect=OSError(errno.EIO, "Input/output error")):
            self.assert_not_damage()

    def test_newer_format_is_not_damage(self):
        newer_version = bytearray(self.content)
        newer_version[20] = newer_version[self.page_bytes + 20] = 9
        longer_header = bytes(8) + self.content[:-8]
        for content in (newer_version, longer_header):
            self.install(content)
            self.assert_not_damage()

    def test_valid_header_that_the_library_cannot_read_is_a_version_error(self):
        self.install(self.content)
        with mock.patch("lmdb.open", side_effect=lmdb.InvalidError("MDB_INVALID")):
            self.assert_not_damage()
            self.assertRaisesRegex(BackendError, "another LMDB version", self.open, self.directory)

    def flipped(self, at, bit):
        return self.content[:at] + bytes([self.content[at] ^ 1 << bit]) + self.content[at + 1 :]

    def assert_refused_as_damaged(self, content):
        self.install(content)
        with mock.patch("lmdb.open", side_effect=AssertionError("LMDB must not read this file")):
            self.assertRaises(DataDamagedError, self.open, self.directory)

    def newest_header(self):
        return max((0, self.page_bytes), key=lambda at: struct.unpack_from("<Q", self.content, at + 144))

    def test_another_format_in_only_one_header_is_damage(self):
        for header in (0, self.page_bytes):
            self.assertTrue(self.is_reported(self.flipped(header + 20, 3)))

    def test_changed_flags_of_a_tree_are_damage(self):
        header = self.newest_header()
        [root] = struct.unpack_from("<Q", self.content, header + 128)
        bucket = self.content.index(KEY, root * self.page_bytes) + len(KEY)
        for tree in (header + 40, header + 88, bucket):
            for bit in range(1, 7):
                self.assert_refused_as_damaged(self.flipped(tree + 4, bit))

    def test_last_page_below_a_tree_or_beyond_the_map_is_damage(self):
        at = self.newest_header() + 136
        for page in (len(self.offsets) - 2, 1 << 32):
            self.assert_refused_as_damaged(
                self.content[:at] + struct.pack("<Q", page) + self.content[at + 8 :]
            )

    def test_large_value_that_ends_beyond_the_file_is_damage(self):
        node = self.content.rindex(b"2%0300d" % 0) - 8
        for bit in range(20, 32):
            self.assert_refused_as_damaged(self.flipped(node + bit // 8, bit % 8))

    def error_after_library_failure(self, content, failure):
        """Return the error of a write in which LMDB fails, after the open file has got this content."""
        self.install(self.content)
        with closing(self.open(self.directory)) as backend:
            with (self.directory / self.file_name).open("r+b") as file:
                file.write(content)
            with mock.patch.object(backend, "_write_bucket", side_effect=failure):
                error = self.assertRaises(BackendError, backend.write, {KEY: {b"a": b"1"}})
            self.assertIs(type(error), type(backend.translate_read_error(failure)))
            return error

    def test_corruption_that_the_library_reports_in_an_intact_file_is_not_damage(self):
        for failure in (lmdb.CorruptedError("MDB_CORRUPTED"), lmdb.PageNotFoundError("MDB_PAGE_NOTFOUND")):
            error = self.error_after_library_failure(b"", failure)
            self.assertNotIsInstance(error, DataDamagedError)
            self.assertIn("try another py-lmdb", str(error))

    def test_corruption_that_the_library_reports_is_damage_if_a_record_is_out_of_place(self):
        key = b"1%0300d" % 7
        # Free pages hold older copies of the record, and their order depends on the page size.
        nodes = [match.start() for match in re.finditer(re.escape(key + self.records[key]), self.content)]
        overflow_page = self.content.index(self.records[b"1%0300d" % 0]) - 16
        fields = [[node - offset for node in nodes] for offset in (8, 4, 2)]
        for copies in (*fields, [overflow_page + 10], [overflow_page + 12]):
            content = bytearray(self.content)
            for at in copies:
                content[at : at + 2] = b"\xff\xff"
            error = self.error_after_library_failure(content, lmdb.CorruptedError("MDB_CORRUPTED"))
            self.assertIsInstance(error, DataDamagedError)

    def test_no_file_that_lmdb_has_written_is_damaged(self):
        random = Random(3)
        with closing(self.open(self.intact)) as backend, (self.intact / self.file_name).open("rb") as file:
            for _ in range(40):
                deleted_share, start = random.choice((0, 0.5, 1)), random.randrange(300)
                values = {
                    b"%0200d" % number: None
                    if random.random() < deleted_share
                    else bytes(random.choice((0, 100, 1900, 4080, 4081, 20_000)))
                    for number in range(start, start + random.randrange(300))
                }
                backend.write({KEY: values})
                reader = PageReader.open(file.fileno())
                reader.check_structure(every_record=True)
                self.assertTrue(reader.has_intact_header())

    def test_salvage_finds_the_second_header_at_any_page_size(self):
        path = self.intact / "other"
        for page_bytes in (4096, 8192, 16384, 32768):
            path.unlink(missing_ok=True)
            LMDBBackend(str(self.intact), file_name=path.name).close()
            header = bytearray(path.read_bytes()[:152])
            struct.pack_into("<I", header, 40, page_bytes)  # LMDB takes the page size from an existing file.
            path.write_bytes(header.ljust(page_bytes, b"\0") * 2)
            with closing(LMDBBackend(str(self.intact), file_name=path.name)) as backend:
                backend.write({KEY: self.records})
                backend.write({META: {b"in both": b"headers"}})
            self.assertEqual((self.records, set()), self.salvage(bytes(512) + path.read_bytes()[512:]))


class BerkeleyDBDamageTests(DamageTestsMixin, SynchronousTestCase):
    skip = "needs berkeleydb" if berkeleydb.db is None else None
    file_name = berkeleydb.BERKELEYDB_FILE_NAME
    page_bytes = 4096

    def open(self, directory):
        return berkeleydb.BerkeleyDBBackend(str(directory), berkeleydb.CACHE_BYTES_MIN)

    def read_salvaged(self, descriptor, skipped):
        return RecordSalvager(descriptor, skipped).records(berkeleydb.bucket_key_prefix(KEY))

    @extended
    def test_changed_bit_is_reported_unless_it_is_unused(self):
        changed = (
            self.content[:at] + bytes([self.content[at] ^ 1]) + self.content[at + 1 :]
            for at in range(4000, len(self.content), self.page_bytes)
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
        self.install(self.zeroed(self.page_bytes, self.page_bytes))
        self.assertTrue(is_caused_by_damage(panic(-30973, "PANIC"), path))
        for cause in ("Input/output error", "No space left on device", "unsupported log version 99"):
            self.assertFalse(is_caused_by_damage(panic(-30973, f"PANIC: {cause}"), path))
        with mock.patch("shutil.disk_usage", return_value=mock.Mock(free=0)):
            self.assertFalse(is_caused_by_damage(panic(-30973, "PANIC"), path))

    def test_unreadable_transaction_log_is_not_damage(self):
        self.install(self.zeroed(self.page_bytes, self.page_bytes))  # as an interrupted recovery can leave it
        path = self.directory / self.file_name
        (path.parent / "log.0000000099").mkdir()
        self.assertFalse(is_caused_by_damage(berkeleydb.db.DBRunRecoveryError(-30973, "PANIC"), str(path)))


class LegacyBerkeleyDBDamageTests(BerkeleyDBDamageTests):
    """The file has one unnamed tree, as earlier releases created it."""

    def open(self, directory):
        if not (path := directory / self.file_name).exists():
            path.parent.mkdir()
            with closing(berkeleydb.db.DB()) as tree:
                tree.set_pagesize(self.page_bytes)
                tree.set_flags(berkeleydb.db.DB_CHKSUM)
                tree.open(str(path), dbtype=berkeleydb.db.DB_BTREE, flags=berkeleydb.db.DB_CREATE)
        return super().open(directory)
