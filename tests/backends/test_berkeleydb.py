"""The Berkeley DB backend: the conformance suite, and failures specific to its files."""

import os
import subprocess
import sys
from random import Random
from threading import Thread
from unittest import mock
from unittest.mock import Mock, call

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.tiers import LONG, extended
from twistedetcd.backends import berkeleydb
from twistedetcd.backends.berkeleydb import BerkeleyDBBackend, BerkeleyDBFactory
from twistedetcd.errors import BackendError
from twistedetcd.testing import test_built_in
from twistedetcd.testing.backend import TEST_BUCKET_NAME

CRASHING_WRITER_SCRIPT = """
import os, sys
from twistedetcd.backends.berkeleydb import BerkeleyDBBackend
backend = BerkeleyDBBackend(sys.argv[1])
view = backend.read()
for number in range(50):
    records = {b"%d" % key: b"%d" % number * 1000 for key in range(100)}
    backend.write({b"key": records, b"n": {b"%d" % number: b""}})
os._exit(9)
"""
FAILING_COPIES_SCRIPT = """
import resource, signal, sys, tempfile
from contextlib import suppress
from unittest.mock import Mock
from twistedetcd.backends.berkeleydb import BerkeleyDBBackend
from twistedetcd.errors import BackendError
from twistedetcd.server.storage.staged_store import StagedStore
signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
resource.setrlimit(resource.RLIMIT_FSIZE, (6 << 20, resource.RLIM_INFINITY))
for _ in range(8):
    store = StagedStore(Mock(open=lambda: BerkeleyDBBackend(tempfile.mkdtemp(dir=sys.argv[1]), 8 << 20)))
    backend = store.open()
    with suppress(BackendError):
        for batch in range(1000):
            backend.write({b"key": {b"%d %d" % (batch, key): bytes(3000) for key in range(300)}})
        sys.exit("no write has failed")
    store.discard()
    print(open("/proc/self/statm").read().split()[1])
"""


class BerkeleyDBConformanceTests(test_built_in.BerkeleyDBTests):
    """The conformance suite, and the record layout."""

    cache_bytes = berkeleydb.DEFAULT_CACHE_BYTES if LONG else berkeleydb.CACHE_BYTES_MIN
    space_ratio_max = 1.5

    def test_values_at_fragment_boundaries_can_be_written_and_deleted(self):
        random = Random(1)
        lengths = [
            max(0, pages * 4064 + fragments * 960 + offset)
            for pages in range(3)
            for fragments in range(5)
            for offset in range(-2, 3)
        ]
        keys = [b"k" + bytes(number) for number in range(len(lengths))]  # These resemble fragment keys.
        for _ in range(3 if LONG else 2):
            random.shuffle(lengths)
            values = dict(zip(keys, map(random.randbytes, lengths), strict=True))
            self.backend.write({TEST_BUCKET_NAME: values})
            self.reopen()
            self.assertEqual(values, dict(self.content()))
        self.backend.write({TEST_BUCKET_NAME: dict.fromkeys(keys)})
        self.assertLessEqual(self.backend.size_in_use_bytes(), 8 * 4096)

    def test_file_growth_is_bounded_for_values_that_just_overflow_a_page(self):
        for length in (1100, 2100, 4200):
            before = self.backend.size_bytes()
            self.backend.write(
                {TEST_BUCKET_NAME: {b"%d%013d" % (length, n): bytes(length) for n in range(300)}}
            )
            self.assertLess(self.backend.size_bytes() - before, self.space_ratio_max * 300 * length)

    def test_batch_is_rolled_back_if_its_undo_log_cannot_be_written(self):
        self.write(a="1", b="1")
        with mock.patch.object(berkeleydb.UndoLog, "save", side_effect=[None, OSError(28, "No space")]):
            self.assertRaises(BackendError, self.write, a="2", b="2")
        self.assertEqual([(b"a", b"1"), (b"b", b"1")], self.content())

    def test_views_see_complete_batches_during_concurrent_page_splits(self):

        def state(step):
            return {
                b"%04d" % n: bytes([step]) * (n * step % 6000 + 1) for n in range(step, 900, step % 3 + 1)
            }

        def work():
            for step in range(1, 12):
                self.backend.write({TEST_BUCKET_NAME: dict.fromkeys(state(step - 1)) | state(step)})

        self.backend.write({TEST_BUCKET_NAME: state(0)})
        writer = Thread(target=work)
        writer.start()
        self.addCleanup(writer.join)
        while writer.is_alive():
            found = dict(self.content())
            self.assertTrue(found == state(int(min(found))))
        self.assertTrue(dict(self.content()) == state(11))


@extended
class LayoutTests(SynchronousTestCase):
    def test_value_is_one_record_up_to_the_size_at_which_its_first_fragment_begins(self):
        if berkeleydb.db is None:
            raise SkipTest("needs berkeleydb")
        os.mkdir(directory := self.mktemp())
        backend = BerkeleyDBBackend(directory)
        self.addCleanup(backend.close)
        head_bytes = 959
        for length in range(2 * head_bytes):
            value = b"v" * length
            parts = [data for _, _, data in backend.record_file._split_into_fragments(b"k", value)]
            fragments = [value[head_bytes:]] if length > head_bytes else []
            self.assertEqual([value[:head_bytes] + bytes([len(fragments)]), *fragments], parts)


@extended
class LegacyLayoutTests(BerkeleyDBConformanceTests):
    """A file with one unnamed tree, as earlier releases created it."""

    space_ratio_max = 4

    def open_in(self, directory, **options):
        path = os.path.join(directory, "db.berkeleydb", "store")
        if not os.path.exists(path):
            os.mkdir(os.path.dirname(path))
            tree = berkeleydb.db.DB()
            tree.set_pagesize(4096)
            tree.set_flags(berkeleydb.db.DB_CHKSUM)
            tree.open(path, dbtype=berkeleydb.db.DB_BTREE, flags=berkeleydb.db.DB_CREATE)
            tree.close()
        return super().open_in(directory)

    def test_large_value_stays_one_record_in_a_file_of_an_earlier_release(self):
        """An earlier release must still be able to read the file."""
        self.write(a="v" * 1100)
        self.close_all()
        tree = berkeleydb.db.DB()
        self.addCleanup(tree.close)
        tree.open(os.path.join(self.backend.path, "store"), flags=berkeleydb.db.DB_RDONLY)
        self.assertEqual([(b"\xfckey", b""), (b"\xfckeya", b"v" * 1100)], tree.items())


class FilesTests(SynchronousTestCase):
    """Opening an environment whose files may be in any state."""

    def setUp(self) -> None:
        if berkeleydb.db is None:
            raise SkipTest("needs berkeleydb")
        self.directory = os.path.abspath(self.mktemp())
        self.home = os.path.join(self.directory, "db.berkeleydb")
        os.makedirs(self.directory)

    def open_error(self) -> str:
        """Return the one-line error from opening the backend."""
        text = str(self.assertRaises(BackendError, BerkeleyDBBackend, self.directory))
        self.assertNotIn("\n", text)
        return text

    def test_killed_process_leaves_all_batches_and_no_temporary_files(self) -> None:
        done = subprocess.run([sys.executable, "-c", CRASHING_WRITER_SCRIPT, self.directory])
        self.assertEqual(9, done.returncode)
        with open(os.path.join(self.home, "__db.freezer.1.4K"), "w"):
            pass
        backend = BerkeleyDBBackend(self.directory)
        view = backend.read()
        self.assertEqual({b"49" * 1000}, {value for _, value in view.range(TEST_BUCKET_NAME, b"", None)})
        self.assertEqual(50, len(list(view.range(b"n", b"", None))))
        view.close()
        backend.close()
        self.assertEqual([], [name for name in os.listdir(self.home) if name.startswith("__db")])

    def test_store_that_failed_writes_while_closing_only_after_expect_deletion(self) -> None:
        for expects_deletion in (False, True):
            backend = BerkeleyDBBackend(self.directory)
            backend._stop_all_io(berkeleydb.db.DBError(5, "the disk has failed"))
            backend.environment = environment = Mock(wraps=backend.environment)
            if expects_deletion:
                backend.expect_deletion()
            backend.close()
            resumes_io = call(berkeleydb.db.DB_PANIC_ENVIRONMENT, 0) in environment.set_flags.mock_calls
            self.assertEqual(expects_deletion, resumes_io)

    @extended
    def test_copy_that_is_discarded_after_a_failed_write_frees_its_cache(self) -> None:
        if sys.platform != "linux":
            raise SkipTest("needs Linux")
        command = [sys.executable, "-c", FAILING_COPIES_SCRIPT, self.directory]
        resident_sizes = [int(line) for line in subprocess.check_output(command).split()]
        self.assertLess(resident_sizes[-1], 1.2 * resident_sizes[1])

    def test_old_transaction_log_files_are_deleted(self) -> None:
        self.patch(berkeleydb, "TRANSACTION_LOG_FILE_BYTES", 1 << 20)
        backend = BerkeleyDBBackend(self.directory)
        for number in range(60):
            backend.write({TEST_BUCKET_NAME: {b"k": b"%d" % number * 100_000}})
        backend.close()
        logs = [name for name in os.listdir(self.home) if name.startswith("log.")]
        self.assertLess(len(logs), 5)

    def test_file_of_another_format_is_rejected_and_left_unchanged(self) -> None:
        os.makedirs(self.home)
        path = os.path.join(self.home, "store")
        with open(path, "wb") as file:
            file.write(b"not a database" * 1000)
        self.assertIn(f"{self.home} is damaged: ", self.open_error())
        with open(path, "rb") as file:
            self.assertEqual(b"not a database" * 1000, file.read())

    def test_environment_path_that_is_not_a_directory_is_rejected(self) -> None:
        with open(self.home, "w"):
            pass
        self.assertIn(f"cannot open {self.home}: ", self.open_error())

    def test_missing_package_error_says_what_to_install(self) -> None:
        self.patch(berkeleydb, "db", None)
        error = self.assertRaises(BackendError, BerkeleyDBFactory().open, self.directory)
        self.assertIn("install libdb5.3-dev, then pip install berkeleydb", str(error))

    def test_cache_bytes_option_accepts_only_valid_byte_counts(self) -> None:
        parse = BerkeleyDBFactory.options["cache-bytes"].parse
        self.assertEqual(1 << 31, parse("2147483648"))
        for text in ("", "1", "64M"):
            self.assertRaises(ValueError, parse, text)
        backend = BerkeleyDBFactory().open(self.directory, cache_bytes=(1 << 30) + (1 << 20))
        backend.close()
