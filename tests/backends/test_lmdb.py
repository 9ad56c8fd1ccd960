"""The LMDB backend: the conformance suite, and failures specific to its file."""

import errno
import os
import resource
import subprocess
import sys
import weakref
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest import mock

import lmdb
from twisted.trial.unittest import SynchronousTestCase

from tests.snap.test_record_stream import content, load, random_store, stream_of
from twistedetcd.backends import lmdb as lmdb_backend
from twistedetcd.backends import lmdb_map_size
from twistedetcd.backends.lmdb import LMDBBackend, LMDBFactory, is_lmdb_file
from twistedetcd.backends.pacing import ITEMS_PER_PART
from twistedetcd.errors import BackendError, StoreDamagedError
from twistedetcd.snap import builder, record_stream
from twistedetcd.testing.backend import TEST_BUCKET_NAME, BackendKit

FILE = "db.lmdb"


class LMDBConformanceTests(BackendKit, SynchronousTestCase):
    """The conformance suite."""

    factory = LMDBFactory()
    frees_space_at_once = True


class OpeningTests(SynchronousTestCase):
    """An unusable directory is rejected with a one-line error."""

    def setUp(self) -> None:
        self.directory = os.path.abspath(self.mktemp())
        os.makedirs(self.directory)
        self.path = os.path.join(self.directory, FILE)

    def open_error(self, directory: str | None = None) -> str:
        error = self.assertRaises(BackendError, LMDBBackend, directory or self.directory)
        text = str(error)
        self.assertNotIn("\n", text)
        return text

    def assert_usable(self) -> None:
        """Assert that the backend can be opened and written, so no lock was leaked."""
        backend = LMDBBackend(self.directory)
        backend.write({TEST_BUCKET_NAME: {b"a": b"1"}})
        backend.close()

    def test_open_store_is_locked_until_it_is_closed(self) -> None:
        backend = LMDBBackend(self.directory)
        self.assertEqual(
            f"{self.path} is in use by another member; stop that member first", self.open_error()
        )
        backend.close()
        self.assert_usable()

    def test_open_syncs_the_file_before_the_first_read(self) -> None:
        """A killed process may have left unsynced writes."""
        LMDBBackend(self.directory).close()
        calls: list[str] = []
        opened = lmdb.open

        class Environment:
            """Wraps an LMDB environment and records attribute accesses."""

            def __init__(self, *arguments: Any, **options: Any) -> None:
                self._environment = opened(*arguments, **options)

            def __getattr__(self, name: str) -> Any:
                calls.append(name)
                return getattr(self._environment, name)

        self.patch(lmdb, "open", Environment)
        LMDBBackend(self.directory).close()
        self.assertIn("sync", calls)
        self.assertLess(calls.index("sync"), calls.index("begin"))

    def test_open_commits_a_no_op_transaction_to_make_the_previous_commit_durable(self) -> None:
        """The previous commit may exist only in the page cache."""
        backend = LMDBBackend(self.directory)
        backend.write({b"empty": {b"a": None}, TEST_BUCKET_NAME: {b"a": b"1", b"b": b"2"}})
        for _ in range(3):
            before = backend.environment.info()["last_txnid"]
            backend.close()
            backend = LMDBBackend(self.directory)
            self.assertEqual(before + 1, backend.environment.info()["last_txnid"])
            view = backend.read()
            self.assertEqual([(b"a", b"1"), (b"b", b"2")], list(view.range(TEST_BUCKET_NAME, b"", None)))
            view.close()
        backend.close()

    def test_file_of_another_format_is_rejected_and_left_unchanged(self) -> None:
        for data in (b"not a database", b"SQLite format 3\0" * 1000):
            with open(self.path, "wb") as file:
                file.write(data)
            self.assertIn(f"{self.path} is damaged: ", self.open_error())
            with open(self.path, "rb") as file:
                self.assertEqual(data, file.read())
        os.remove(self.path)
        self.assert_usable()

    def test_lmdb_file_with_plain_keys_instead_of_buckets_is_rejected(self) -> None:
        with lmdb.open(self.path, subdir=False) as environment, environment.begin(write=True) as transaction:
            transaction.put(b"key", b"value")
        self.assertIn(f"cannot open {self.path}: ", self.open_error())
        os.remove(self.path)
        self.assert_usable()

    def test_unopenable_data_file_is_rejected(self) -> None:
        os.mkdir(self.path)
        self.assertIn(f"cannot open {self.path}: ", self.open_error())
        os.rmdir(self.path)
        self.assert_usable()

    def test_missing_directory_is_rejected(self) -> None:
        self.assertIn("No such file or directory", self.open_error(os.path.join(self.directory, "missing")))
        self.assert_usable()
        self.assertIn("Not a directory", self.open_error(self.path))

    def test_files_are_accessible_only_to_their_owner(self) -> None:
        self.assert_usable()
        for name in os.listdir(self.directory):
            self.assertEqual(0o600, os.stat(os.path.join(self.directory, name)).st_mode & 0o777, name)


class FailedBatchTests(SynchronousTestCase):
    """A failed batch has no effect, and the backend stays usable."""

    def setUp(self) -> None:
        self.directory = os.path.abspath(self.mktemp())
        os.makedirs(self.directory)
        self.backend = LMDBBackend(self.directory, map_bytes=256 * 1024)
        self.addCleanup(lambda: self.backend.close())
        self.backend.write({TEST_BUCKET_NAME: {b"a": b"1", b"b": b"1"}})

    def content(self, bucket: bytes = TEST_BUCKET_NAME) -> list[tuple[bytes, bytes]]:
        view = self.backend.read()
        try:
            return list(view.range(bucket, b"", None))
        finally:
            view.close()

    def assertRefused(self, write: Callable[[], None]) -> None:
        error = self.assertRaises(BackendError, write)
        self.assertIn(f"cannot write to {os.path.join(self.directory, FILE)}: ", str(error))
        self.assertNotIn("\n", str(error))
        self.assertEqual([(b"a", b"1"), (b"b", b"1")], self.content())
        self.assertEqual([], self.content(b"new"))
        self.backend.write({TEST_BUCKET_NAME: {b"c": b"1"}, b"new": {b"n": b"1"}})
        self.assertEqual([(b"n", b"1")], self.content(b"new"))
        self.assertEqual(3, len(self.content()))

    def test_batch_that_fills_the_map_is_rolled_back(self) -> None:
        values: dict[bytes, bytes | None] = {b"a": None, b"b": b"2"}
        values.update({b"x%03d" % number: b"v" * 1000 for number in range(500)})
        self.assertRefused(lambda: self.backend.write({b"new": {b"n": b"2"}, TEST_BUCKET_NAME: values}))

    def test_batch_with_an_oversized_key_is_rolled_back(self) -> None:
        self.assertRefused(
            lambda: self.backend.write(
                {b"new": {b"n": b"2"}, TEST_BUCKET_NAME: {b"a": b"2", b"k" * 600: b""}}
            )
        )

    def test_bucket_created_by_a_failed_batch_reads_as_empty(self) -> None:
        view = self.backend.read()
        self.assertRaises(BackendError, self.backend.write, {b"new": {b"k" * 600: b""}})
        after = self.backend.read()
        for reader in (view, after):
            self.assertIsNone(reader.get(b"new", b"n"))
            self.assertEqual([], list(reader.range(b"new", b"", None)))
            reader.close()

    def test_failed_batch_is_absent_after_reopening(self) -> None:
        self.assertRaises(
            BackendError, self.backend.write, {TEST_BUCKET_NAME: {b"a": b"2", b"b": None, b"k" * 600: b""}}
        )
        self.backend.close()
        self.backend = LMDBBackend(self.directory)
        self.assertEqual([(b"a", b"1"), (b"b", b"1")], self.content())


class ReadersTests(SynchronousTestCase):
    """The limit on concurrent readers, and read errors."""

    def setUp(self) -> None:
        self.directory = os.path.abspath(self.mktemp())
        os.makedirs(self.directory)
        self.backend = LMDBBackend(self.directory)
        self.addCleanup(lambda: self.backend.close())
        self.backend.write({TEST_BUCKET_NAME: {b"a": b"1"}})

    def test_reader_beyond_the_limit_fails_until_another_closes(self) -> None:
        views = []
        with self.assertRaises(BackendError) as refused:
            while True:
                views.append(self.backend.read())
        self.assertIn("cannot read ", str(refused.exception))
        self.assertGreater(self.backend.size_in_use_bytes(), 0)  # Status needs no reader slot
        views.pop().close()
        self.backend.read().close()
        for view in views:
            view.close()

    def test_lmdb_read_errors_are_raised_as_backend_error(self) -> None:
        view = self.backend.read()
        self.assertRaises(BackendError, view.get, TEST_BUCKET_NAME, b"")  # LMDB rejects an empty key
        view.close()
        self.assertRaises(BackendError, view.get, TEST_BUCKET_NAME, b"a")
        self.assertRaises(BackendError, view.get_many, TEST_BUCKET_NAME, [b"a"])
        self.assertRaises(BackendError, list, view.range(TEST_BUCKET_NAME, b"", None))

    def test_closed_view_keeps_no_transaction_for_another_thread_to_free(self) -> None:
        """py-lmdb 1 crashes if a transaction is freed while another thread closes the environment."""
        self.backend.write({TEST_BUCKET_NAME: {b"b": b"2"}})
        view = self.backend.read()
        transaction = weakref.ref(view._read_transaction)
        suspended_scan = view.range(TEST_BUCKET_NAME, b"", None)
        next(suspended_scan)
        view.close()
        self.assertIsNone(transaction())
        self.assertRaises(BackendError, next, suspended_scan)

    def test_view_that_failed_to_renew_keeps_no_transaction(self) -> None:
        view = self.backend.read()
        transaction = weakref.ref(view._read_transaction)
        with mock.patch.object(self.backend, "environment") as environment:
            environment.begin.side_effect = lmdb.ReadersFullError("mdb_txn_begin")
            self.assertRaises(BackendError, view.renew)
        view.close()
        self.assertIsNone(transaction())
        self.assertRaises(BackendError, view.get, TEST_BUCKET_NAME, b"a")

    def test_os_error_at_open_raises_backend_error_and_releases_the_lock(self) -> None:
        self.backend.close()
        with mock.patch.object(os.path, "getsize", side_effect=OSError(5, "Input/output error")):
            self.assertRaises(BackendError, LMDBBackend, self.directory)
        self.backend = LMDBBackend(self.directory)

    def test_failed_stat_is_not_taken_for_a_file_of_another_format(self) -> None:
        with mock.patch("os.stat", side_effect=OSError(errno.EIO, "Input/output error")):
            self.assertRaises(OSError, is_lmdb_file, self.backend.path)


class FullDiskTests(SynchronousTestCase):
    """LMDB reports a short write as an I/O error, so the message adds a hint about free space."""

    def write_error_message(self, error: lmdb.Error, free_blocks: int) -> str:
        directory = os.path.abspath(self.mktemp())
        os.makedirs(directory)
        backend = LMDBBackend(directory)
        self.addCleanup(backend.close)

        def refuse(*arguments: object) -> None:
            raise error

        self.patch(backend, "_write_bucket", refuse)
        self.patch(os, "statvfs", lambda path: SimpleNamespace(f_bavail=free_blocks, f_frsize=4096))
        return str(self.assertRaises(BackendError, backend.write, {TEST_BUCKET_NAME: {b"a": b"1"}}))

    def test_io_error_on_a_nearly_full_disk_mentions_free_space(self) -> None:
        for reason in ("Input/output error", "No space left on device"):
            text = self.write_error_message(lmdb.Error(f"mdb_txn_commit: {reason}"), 2)
            self.assertTrue(text.endswith(f"{reason}; the disk may be full: 8192 bytes are free"), text)

    def test_no_full_disk_hint_with_ample_space_or_an_unrelated_error(self) -> None:
        for text in (
            self.write_error_message(lmdb.Error("mdb_txn_commit: Input/output error"), 10**9),
            self.write_error_message(lmdb.Error("mdb_put: MDB_BAD_VALSIZE"), 0),
        ):
            self.assertNotIn("the disk may be full", text)


class LargeBatchTests(SynchronousTestCase):
    """A batch that is passed to LMDB in several parts."""

    def test_large_unordered_batch_applies_every_put_and_delete(self) -> None:
        count = 2 * ITEMS_PER_PART + 5
        numbers = [number * 7919 % count for number in range(count)]  # each once, in no order
        directory = self.mktemp()
        os.mkdir(directory)
        backend = LMDBBackend(directory)
        self.addCleanup(backend.close)
        backend.write({b"key": {b"%08d" % number: b"1" for number in numbers}})
        changes = {b"%08d" % number: (b"2", None)[number % 2] for number in reversed(numbers)}
        backend.write({b"key": changes})
        view = backend.read()
        self.addCleanup(view.close)
        expected = [(b"%08d" % number, b"2") for number in range(0, count, 2)]
        self.assertEqual(expected, list(view.range(b"key", b"", None)))


class TruncatedFileTests(SynchronousTestCase):
    """A file that ends before its last page."""

    def test_truncated_file_raises_backend_error_instead_of_sigbus(self) -> None:
        directory = self.mktemp()
        os.mkdir(directory)
        backend = LMDBBackend(directory)
        backend.write({b"key": {b"%08d" % number: bytes(100) for number in range(20_000)}})
        backend.close()
        path = os.path.join(directory, "db.lmdb")
        size = os.path.getsize(path)
        for remaining_bytes in (size // 2, 12_288, 5_000):
            os.truncate(path, remaining_bytes)
            with self.assertRaisesRegex(BackendError, f"{path} is damaged"):
                backend = LMDBBackend(directory)
                try:
                    view = backend.read()
                    self.addCleanup(view.close)
                    list(view.range(b"key", b"", None))
                finally:
                    backend.close()

    def test_truncation_inside_a_value_is_damage_and_leaves_the_file_unchanged(self) -> None:
        directory = self.mktemp()
        os.mkdir(directory)
        path, records = Path(directory, FILE), {b"a": b"1", b"large": b"v" * 60_000}
        with closing(LMDBBackend(directory)) as backend:
            for _ in range(6):  # leaves free pages for the trees
                backend.write({b"key": {b"a": b"1"}})
            backend.write({b"key": records})
        whole = path.read_bytes()
        value_end = whole.index(records[b"large"]) + 60_000
        for size in (value_end - 1, value_end - 20_000):
            os.truncate(path, size)
            for read_only in (True, False):
                self.assertRaises(StoreDamagedError, LMDBBackend, directory, read_only=read_only)
                self.assertEqual(whole[:size], path.read_bytes())

    def test_missing_pages_that_no_tree_uses_are_accepted_without_a_write(self) -> None:
        directory = self.mktemp()
        os.mkdir(directory)
        path = Path(directory, FILE)
        with closing(LMDBBackend(directory)) as backend:
            for _ in range(6):
                backend.write({b"key": {b"a": b"1"}})
            database = backend.environment.open_db(b"key")
            with backend.environment.begin(database, write=True) as transaction:
                transaction.put(b"large", bytes(100_000))
                transaction.delete(b"large")
            self.assertLess(path.stat().st_size, backend.size_bytes())
        before = path.read_bytes()
        with closing(LMDBBackend(directory, read_only=True)) as backend, closing(backend.read()) as view:
            self.assertEqual([(b"a", b"1")], list(view.range(b"key", b"", None)))
        self.assertEqual(before, path.read_bytes())


NEW_STORE_SCRIPT = """
import sys
from twistedetcd.backends.lmdb import LMDBBackend
backend = LMDBBackend(sys.argv[1])
backend.write({b"key": {b"%d" % size: b"v" * size for size in (10, 2100, 4100, 8200)}})
backend.close()
"""


class FileContentTests(SynchronousTestCase):
    """What the library puts into the file."""

    def setUp(self) -> None:
        self.directory = self.mktemp()
        os.mkdir(self.directory)
        self.path = Path(self.directory, FILE)

    def create_store(self, **environment: str) -> None:
        command = [sys.executable, "-c", NEW_STORE_SCRIPT, self.directory]
        subprocess.run(command, env=os.environ | environment, check=True)

    def test_file_holds_no_uninitialized_memory(self) -> None:
        self.create_store(MALLOC_PERTURB_="90")  # glibc fills new memory with 0xA5, and freed with 0x5A.
        self.assertNotRegex(self.path.read_bytes(), rb"\xa5{16}|\x5a{16}")

    def test_new_file_has_the_format_of_lmdb_0_9_whatever_the_default_is(self) -> None:
        self.create_store(LMDB_DEFAULT_LIB_VERSION="1")
        self.assertTrue(is_lmdb_file(str(self.path)))

    def test_library_without_lmdb_0_9_is_refused_before_a_file_is_created(self) -> None:
        def version(lib_version: int = 1) -> tuple[int, int, int]:
            if lib_version != 1:
                raise lmdb.Error("this build has no LMDB 0.x engine")
            return 1, 0, 2

        self.patch(lmdb, "version", version)
        for environment in (SimpleNamespace(), SimpleNamespace(lib_version=None)):  # py-lmdb 2 and 3
            self.patch(lmdb, "Environment", environment)
            with self.assertRaisesRegex(BackendError, "needs LMDB 0.9, .* version 1.0.2"):
                LMDBBackend(self.directory)
            self.assertEqual([], os.listdir(self.directory))


LIMITED_ADDRESS_SPACE_SCRIPT = """
import resource, sys, tempfile
from contextlib import closing
from random import Random
from tests.snap.test_record_stream import content, load, random_store, stream_of
from twistedetcd.backends import lmdb as lmdb_backend
from twistedetcd.snap import builder, record_stream
from twistedetcd.backends.lmdb import LMDBBackend
resource.setrlimit(resource.RLIMIT_AS, (16 << 30, 16 << 30))
backends = [LMDBBackend(tempfile.mkdtemp(dir=sys.argv[1])) for _ in range(5)]
for backend in backends:
    backend.write({b"key": {b"a": b"1"}})
    print(backend.reduced_map_bytes)
LMDBBackend(sys.argv[1], map_bytes=1 << 40)
"""


class AddressSpaceTests(SynchronousTestCase):
    """A process with limited address space."""

    def test_default_map_shrinks_to_fit_address_space_but_explicit_does_not(self):
        directory = self.mktemp()
        os.mkdir(directory)
        done = subprocess.run(
            [sys.executable, "-c", LIMITED_ADDRESS_SPACE_SCRIPT, directory], capture_output=True, text=True
        )
        sizes = [int(word) for word in done.stdout.split()]
        self.assertEqual(5, len(sizes), done.stderr)
        self.assertEqual(sizes[0], sizes[1])
        self.assertGreater(sizes[0], 4 << 30)
        self.assertIn("not enough address space", done.stderr)


class ReservationTests(SynchronousTestCase):
    """A process without a limit, on a system that refuses only LMDB's maps, above `granted_bytes`."""

    full_bytes = 64 << 20
    granted_bytes = 1000 * full_bytes

    def setUp(self) -> None:
        self.directory = self.mktemp()
        os.mkdir(self.directory)
        self.reserved: list[int] = []
        open_environment = lmdb.open

        def open_lmdb(path, map_size, **options):
            if map_size > self.granted_bytes:
                raise lmdb.MemoryError("no address space")
            self.reserved.append(map_size)
            return open_environment(path, map_size, **options)

        self.patch(lmdb, "open", open_lmdb)
        self.patch(resource, "getrlimit", lambda kind: (resource.RLIM_INFINITY,) * 2)
        self.patch(lmdb_map_size, "DEFAULT_MAP_BYTES", self.full_bytes)
        self.patch(lmdb_map_size, "_first_free_bytes", None)

    def open(self) -> LMDBBackend:
        backend = LMDBBackend(self.directory)
        self.addCleanup(backend.close)
        return backend

    def test_nothing_but_the_map_is_reserved_if_the_system_grants_it(self):
        self.assertIsNone(self.open().reduced_map_bytes)
        self.assertEqual([lmdb_map_size.MAP_BYTES_MIN, self.full_bytes], self.reserved)

    def test_disk_that_fills_up_within_a_new_header_is_not_reported_as_damage(self):
        open_environment = lmdb.open

        def write_half_a_header(path, **options):
            self.patch(lmdb, "open", open_environment)
            with open(path, "wb") as file:
                file.write(b"half")
            raise lmdb.DiskError("No space left on device")

        self.patch(lmdb, "open", write_half_a_header)
        self.assertIn("No space left", str(self.assertRaises(BackendError, self.open)))

    def test_refused_map_shrinks_to_about_a_third_of_what_is_granted_and_stays_so(self):
        self.granted_bytes = 48 << 20
        backend = self.open()
        self.assertTrue(14 << 20 <= backend.reduced_map_bytes <= 16 << 20, backend.reduced_map_bytes)
        self.reserved.clear()
        backend.begin_bulk_load()
        backend.write({b"key": {b"a": b"1"}})
        backend.end_bulk_load()
        self.assertEqual({backend.reduced_map_bytes}, set(self.reserved))

    def test_store_that_opens_with_no_map_does_not_shrink_the_map_of_the_next(self):
        self.granted_bytes = 0
        self.assertIn("not enough address space", str(self.assertRaises(BackendError, self.open)))
        self.granted_bytes = 48 << 20
        self.assertGreaterEqual(self.open().reduced_map_bytes, 14 << 20)

    def test_store_that_fills_the_default_map_can_grow_by_a_quarter(self):
        LMDBBackend(self.directory).close()
        os.truncate(os.path.join(self.directory, FILE), self.full_bytes)
        self.assertGreaterEqual(self.open().environment.info()["map_size"], self.full_bytes * 5 // 4)


class DriveCacheTests(SynchronousTestCase):
    """On macOS, older versions of LMDB leave a commit in the drive's cache."""

    def count_own_syncs(self, platform: str, version: tuple[int, int, int]) -> int:
        """Open a store and write one batch."""
        os.mkdir(directory := self.mktemp())
        with (
            mock.patch.object(sys, "platform", platform),
            mock.patch.object(lmdb, "version", return_value=version),
            mock.patch.object(lmdb_backend, "sync_data") as sync,
            closing(LMDBBackend(directory)) as backend,
        ):
            backend.write({TEST_BUCKET_NAME: {b"a": b"1"}})
        return sync.call_count

    def test_commits_of_an_older_version_are_flushed(self) -> None:
        self.assertEqual(2, self.count_own_syncs("darwin", (0, 9, 35)))

    def test_commits_that_are_already_durable_are_not_flushed_again(self) -> None:
        self.assertEqual(0, self.count_own_syncs("darwin", (0, 9, 36)))
        self.assertEqual(0, self.count_own_syncs("linux", (0, 9, 35)))


class BulkLoadTests(SynchronousTestCase):
    """A snapshot's store is filled without waiting for each sync."""

    def setUp(self) -> None:
        self.patch(record_stream, "CHUNK_BYTES", 100)
        self.patch(builder, "BATCH_BYTES_MAX", 1000)
        self.directory = os.path.abspath(self.mktemp())
        os.makedirs(self.directory)

    def test_result_equals_that_of_durable_writes_and_later_commits_are_synced(self) -> None:
        for seed, count in enumerate((0, 1, 10, 30, 300)):
            source, name = random_store(Random(seed), count), f"store-{seed}"
            with closing(LMDBBackend(self.directory, file_name=name)) as backend:
                load(stream_of(source), backend=backend)
                self.assertTrue(backend.environment.flags()["sync"])
            with closing(LMDBBackend(self.directory, file_name=name)) as backend:
                self.assertEqual(content(source), content(backend))

    def test_failure_of_any_one_background_sync_fails_the_load(self) -> None:
        chunks = stream_of(random_store(Random(1), 100))
        with (
            mock.patch.object(lmdb_backend, "sync_data") as sync,
            closing(LMDBBackend(self.directory)) as backend,
        ):
            load(chunks, backend=backend)
        self.assertGreater(sync.call_count, 6)
        for failing in (0, sync.call_count - 1):
            outcomes = [OSError(5, "lost") if call == failing else None for call in range(sync.call_count)]
            with (
                mock.patch.object(lmdb_backend, "sync_data", side_effect=outcomes),
                closing(LMDBBackend(self.directory, file_name=f"failing-{failing}")) as backend,
            ):
                self.assertRaises(BackendError, load, chunks, backend=backend)
