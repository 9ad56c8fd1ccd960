"""Whichever disk operation fails while a store is replaced, the next start finds all written data."""

import contextlib
import os
import signal
import socket
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest import mock, skipUnless

from twisted.trial.unittest import SynchronousTestCase

from tests.examples import install_plugins
from tests.syncs import syncing_with
from tests.tiers import extended
from twistedetcd.backends import berkeleydb
from twistedetcd.backends.lmdb import LMDBBackend
from twistedetcd.config.plugins import select_plugin
from twistedetcd.errors import BackendError, MemberError, StoreInDoubtError
from twistedetcd.files import copies, removal
from twistedetcd.files.store_directory import StoreDirectory
from twistedetcd.interfaces import IBackend
from twistedetcd.member_data.store import reading as store_reading
from twistedetcd.member_data.store.cleanup import remove_inactive_stores
from twistedetcd.member_data.store.replacement import ReplacementStore, defragment_offline
from twistedetcd.member_data.store.selection import find_active_store, open_backend
from twistedetcd.schema import CONSISTENT_INDEX, META

FSYNC = os.fsync


def failing_fsync(from_call: int, calls: float = 1) -> Callable[[int], None]:
    """Return an ``os.fsync`` that fails ``calls`` times, starting with call number ``from_call``."""
    made = iter(range(1, 1000))

    def fsync(descriptor: int) -> None:
        if from_call <= next(made) < from_call + calls:
            raise OSError(5, "Input/output error")
        FSYNC(descriptor)

    return fsync


class StoreDirectoryCase(SynchronousTestCase):
    """A directory in the layout of earlier releases, with a store that has one key."""

    def setUp(self) -> None:
        self.directory = self.mktemp()
        os.mkdir(self.directory)
        LMDBBackend(self.directory).close()
        self.write(b"first")

    def write(self, *keys: bytes) -> None:
        """Start, write keys, and stop."""
        backend = open_backend("lmdb", self.directory)
        backend.write({b"key": dict.fromkeys(keys, b"")})
        backend.close()

    def keys(self) -> list[bytes]:
        """Open the store as a start does, remove inactive stores, and return the keys."""
        backend = open_backend("lmdb", self.directory)
        try:
            remove_inactive_stores(StoreDirectory(self.directory))
            view = backend.read()
            found = [key for key, _ in view.range(b"key", b"", None)]
            view.close()
            return found
        finally:
            backend.close()

    def create_foreign_path(self, name: str) -> str:
        """Create a file that no backend owns, or a directory if the name ends with a slash."""
        path = os.path.join(self.directory, name)
        if name.endswith("/"):
            os.mkdir(path)
        else:
            open(path, "w").close()
        return path


class UnconvertedDatabaseTests(SynchronousTestCase):
    def test_no_backend_opens_an_empty_store_in_place_of_an_unconverted_database(self) -> None:
        directory = Path(self.mktemp())
        directory.mkdir()
        (directory / "db").write_bytes(b"not an LMDB store")
        for backend in ("lmdb", "memory"):
            error = self.assertRaises(MemberError, open_backend, backend, str(directory))
            self.assertIn("has not been converted", str(error))
        self.assertEqual(["db"], os.listdir(directory))


class FreeSpaceTests(StoreDirectoryCase):
    def test_a_member_starts_without_space_for_defragmentation(self) -> None:
        """Defragmentation at startup is skipped, and runs once there is space."""
        self.patch(LMDBBackend, "size_bytes", lambda _: 1 << 30)
        with mock.patch("twistedetcd.files.local.LocalFiles.free_space", return_value=1000):
            open_backend("lmdb", self.directory, free_bytes_max=1).close()
        self.assertNotIn("store-1", os.listdir(self.directory))
        open_backend("lmdb", self.directory, free_bytes_max=1).close()
        self.assertIn("store-1", os.listdir(self.directory))


class SyncFailureTests(StoreDirectoryCase):
    """A sync that fails."""

    def defragment(self) -> IBackend:
        """Defragment the store, and return the backend that is active afterwards."""
        backend = open_backend("lmdb", self.directory)
        try:
            return defragment_offline(backend, ReplacementStore("lmdb", self.directory))
        except StoreInDoubtError:
            backend.close()
            raise
        except OSError:
            return backend

    def test_writes_after_a_failed_fsync_in_defragmentation_survive_a_restart(self) -> None:
        listings = set()
        for number, call in enumerate(range(1, 7)):
            with syncing_with(failing_fsync(call)):
                backend = self.defragment()
            backend.write({b"key": {b"later %d" % number: b""}})
            backend.close()
            self.assertEqual([b"first", *(b"later %d" % before for before in range(number + 1))], self.keys())
            listings.add(tuple(sorted(os.listdir(self.directory))))
        self.assertLess(1, len(listings))

    def test_persistent_fsync_failure_fails_defragmentation_and_keeps_old_and_new_stores(self) -> None:
        with syncing_with(failing_fsync(4, calls=100)):
            error = self.assertRaises(StoreInDoubtError, self.defragment)
        self.assertIn(self.directory, str(error))
        self.assertLessEqual({"db.lmdb", "store-1"}, set(os.listdir(self.directory)))
        with syncing_with(failing_fsync(1)):
            self.assertRaises(OSError, self.keys)
        self.assertLessEqual({"db.lmdb", "store-1"}, set(os.listdir(self.directory)))
        self.assertEqual([b"first"], self.keys())

    def defragment_with_sigint(self, handler: Any) -> int:
        """Defragment the store with a SIGINT for ``handler`` after each sync, and return their number."""
        synced = []

        def fsync(descriptor: int) -> None:
            FSYNC(descriptor)
            synced.append(descriptor)
            signal.raise_signal(signal.SIGINT)

        self.addCleanup(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, handler))
        with closing(open_backend("lmdb", self.directory)) as backend, syncing_with(fsync):
            defragment_offline(backend, ReplacementStore("lmdb", self.directory)).close()
        return len(synced)

    def test_sigint_during_store_replacement_loses_no_data(self) -> None:
        self.defragment_with_sigint(signal.default_int_handler)
        self.assertEqual([b"first"], self.keys())

    def test_sigint_handler_that_exits_after_store_replacement_loses_no_data(self) -> None:
        self.assertRaises(SystemExit, self.defragment_with_sigint, lambda *_: sys.exit())
        self.assertEqual([b"first"], self.keys())

    def test_exit_during_a_defragmentation_at_startup_closes_each_store_once(self) -> None:
        closed = []
        close, make_active = LMDBBackend.close, ReplacementStore.make_active

        def record_close(backend: LMDBBackend) -> None:
            closed.append(backend)
            close(backend)

        def interrupt_and_make_active(replacement: ReplacementStore) -> None:
            signal.raise_signal(signal.SIGINT)
            make_active(replacement)

        self.patch(LMDBBackend, "close", record_close)
        self.patch(LMDBBackend, "size_in_use_bytes", lambda _: 0)  # The whole store counts as free.
        self.patch(ReplacementStore, "make_active", interrupt_and_make_active)
        self.addCleanup(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, lambda *_: sys.exit()))
        self.assertRaises(SystemExit, open_backend, "lmdb", self.directory, free_bytes_max=1)
        self.assertEqual([1, 1], list(Counter(closed).values()))
        self.assertEqual([b"first"], self.keys())

    def test_application_receives_a_sigint_that_arrived_during_store_replacement(self) -> None:
        handler = mock.Mock()
        self.defragment_with_sigint(handler)
        handler.assert_called_once()
        self.assertIs(handler, signal.getsignal(signal.SIGINT))
        self.assertEqual([b"first"], self.keys())

    def test_event_loop_sees_a_sigint_during_store_replacement_only_once(self) -> None:
        reader, writer = map(self.enterContext, socket.socketpair())
        writer.setblocking(False)
        self.addCleanup(signal.set_wakeup_fd, signal.set_wakeup_fd(writer.fileno()))
        sent_count = self.defragment_with_sigint(lambda *_: None)
        self.assertEqual(sent_count, reader.recv(1000).count(signal.SIGINT))

    def test_defragmenting_a_memory_backend_does_not_touch_another_backends_files(self) -> None:
        backend = open_backend("memory", self.directory)
        defragment_offline(backend, ReplacementStore("memory", self.directory)).close()
        self.assertEqual([b"first"], self.keys())


class OtherFilesTests(StoreDirectoryCase):
    """Other files in the store's directory."""

    def defragment(self) -> None:
        backend = open_backend("lmdb", self.directory)
        defragment_offline(backend, ReplacementStore("lmdb", self.directory)).close()

    def test_cleanup_keeps_files_that_no_backend_created(self) -> None:
        made = [
            self.create_foreign_path(name)
            for name in ("db.lmdb.bak", "monday.db", "lost+found/", "wal/", "store-old/")
        ]
        for _ in range(2):
            self.defragment()
            self.assertEqual([b"first"], self.keys())
        self.assertEqual([], [path for path in made if not os.path.exists(path)])
        self.assertNotIn("db.lmdb", os.listdir(self.directory))

    def test_failure_to_remove_an_old_store_does_not_prevent_startup(self) -> None:
        self.create_foreign_path("store-7/")
        remove: Any = mock.Mock(side_effect=PermissionError(13, "Permission denied"))
        with mock.patch("os.rmdir", remove):
            self.assertEqual([b"first"], self.keys())
        remove.assert_called_once()
        self.assertIn("store-7", os.listdir(self.directory))

    def test_missing_file_naming_the_active_store_fails_startup_and_keeps_the_store(self) -> None:
        self.defragment()
        marker = os.path.join(self.directory, "backend")
        os.remove(marker)
        for _ in range(2):
            error = self.assertRaises(MemberError, open_backend, "lmdb", self.directory)
            self.assertIn("such as: lmdb store-1", str(error))
        with open(marker, "w") as file:
            file.write("lmdb store-1\n")
        self.assertEqual([b"first"], self.keys())

    def test_store_written_by_an_older_release_is_used_if_its_applied_index_is_higher(self) -> None:
        self.defragment()
        marker = os.path.join(self.directory, "backend")
        for applied, found in ((0, [b"first"]), (9, [b"first", b"later"])):
            os.rename(marker, f"{marker}.aside")
            os.rename(os.path.join(self.directory, "store-1"), os.path.join(self.directory, "aside"))
            backend = LMDBBackend(self.directory)
            backend.write({b"key": {b"first": b"", b"later": b""}})
            backend.write({META: {CONSISTENT_INDEX: applied.to_bytes(8, "big")}})
            backend.close()
            os.rename(f"{marker}.aside", marker)
            os.rename(os.path.join(self.directory, "aside"), os.path.join(self.directory, "store-1"))
            backend = open_backend("lmdb", self.directory)
            ReplacementStore("lmdb", self.directory)  # defragmentation creates one while the backend is open
            backend.close()
            self.assertLessEqual({"db.lmdb", "store-1"}, set(os.listdir(self.directory)))
            self.assertEqual(found, self.keys())
        self.assertNotIn("store-1", os.listdir(self.directory))

    def test_missing_active_store_fails_startup_and_other_stores_are_kept(self) -> None:
        with open(os.path.join(self.directory, "backend"), "w") as file:
            file.write("lmdb store-1\n")
        error = self.assertRaises(MemberError, open_backend, "lmdb", self.directory)
        self.assertRegex(str(error), "backend names the store in .*store-1, which is missing")
        self.assertIn("db.lmdb", os.listdir(self.directory))


class RemovalTests(StoreDirectoryCase):
    """Removing an old store does not damage other references to its files."""

    content = b"x" * 1000

    def setUp(self):
        super().setUp()
        self.patch(removal, "TRUNCATE_STEP_BYTES", 300)
        self.patch(removal, "time", mock.Mock())
        self.old = Path(self.create_foreign_path("store-7/")).absolute() / "file"
        self.old.write_bytes(self.content)
        self.other = Path(self.mktemp()).absolute()

    def remove(self):
        remove_inactive_stores(StoreDirectory(self.directory))
        self.assertFalse(self.old.parent.exists())

    @skipUnless(sys.platform == "linux", "needs Linux, whose file leases show that a file is not open")
    def test_disk_space_of_an_unreferenced_old_store_file_is_freed_in_steps(self):
        self.remove()
        self.assertEqual(3, removal.time.sleep.call_count)

    def test_removal_preserves_the_content_of_a_hard_link(self):
        os.link(self.old, self.other)
        self.remove()
        self.assertEqual(self.content, self.other.read_bytes())

    def test_open_reader_can_still_read_a_removed_file(self):
        with self.old.open("rb") as reader:
            self.remove()
            self.assertEqual(self.content, reader.read())

    def test_removal_leaves_the_target_of_a_symbolic_link_intact(self):
        self.old.rename(self.other)
        self.old.symlink_to(self.other)
        self.remove()
        self.assertEqual(self.content, self.other.read_bytes())


class ReadOnlyTests(SynchronousTestCase):
    """Reading a store without write access."""

    name = "lmdb"

    def setUp(self):
        self.directory = self.mktemp()
        os.mkdir(self.directory)
        with closing(open_backend(self.name, self.directory)) as backend:
            backend.write({b"key": {b"a": b"1"}})

    def files(self):
        paths = Path(self.directory).rglob("*")
        return {path: (path.stat().st_mtime_ns, path.is_file() and hash(path.read_bytes())) for path in paths}

    def read(self):
        directory = StoreDirectory(self.directory)
        with (
            mock.patch("os.access", return_value=False),  # File modes do not restrict root.
            store_reading.open_backend_for_reading(directory, find_active_store(directory)) as backend,
            closing(backend.read()) as view,
        ):
            return view.get(b"key", b"a")

    def test_read_only_access_creates_and_modifies_no_file(self):
        """This holds even if the lock file is missing."""
        for _ in range(2):
            before = self.files()
            self.assertEqual(b"1", self.read())
            self.assertEqual(before, self.files())
            Path(self.directory, "db.lock").unlink(missing_ok=True)

    def test_reading_the_store_of_a_running_member_is_refused(self):
        with closing(open_backend(self.name, self.directory)):
            self.assertIn("in use", str(self.assertRaises(BackendError, self.read)))

    def test_only_a_backend_without_read_only_mode_is_copied_for_reading(self):
        with mock.patch.object(copies, "_copy_tree", wraps=copies._copy_tree) as copy:
            self.read()
        self.assertEqual(self.name != "lmdb", copy.called)


@extended
class ReadOnlyBerkeleyDBTests(ReadOnlyTests):
    """The same for a backend that writes whenever it opens a store."""

    name = "berkeleydb"
    skip = "needs berkeleydb" if berkeleydb.db is None else None


class UnusableLibraryTests(SynchronousTestCase):
    def test_library_without_lmdb_0_9_leaves_a_new_directory_empty(self) -> None:
        directory = self.mktemp()
        os.mkdir(directory)
        with mock.patch("lmdb.version", return_value=(1, 0, 2)):
            self.assertRaisesRegex(BackendError, "needs LMDB 0.9", open_backend, "lmdb", directory)
        self.assertEqual([], os.listdir(directory))


class FirstPluginStoreTests(SynchronousTestCase):
    def setUp(self):
        install_plugins(self)
        self.factory, _ = select_plugin("--backend", "sqlite")
        self.make_directory()

    def make_directory(self):
        self.path = self.mktemp()
        os.mkdir(self.path)

    def test_first_store_has_its_own_directory_whichever_sync_failed_before(self):
        for call in range(1, 10):
            self.make_directory()
            with syncing_with(failing_fsync(call, 1000)), contextlib.suppress(BackendError):
                open_backend("sqlite", self.path).close()
            open_backend("sqlite", self.path).close()
            self.assertEqual(["backend", "store-1"], sorted(os.listdir(self.path)))

    def test_defragmentation_removes_all_files_of_the_first_store(self):
        backend = open_backend("sqlite", self.path)
        Path(self.path, "store-1", "000001.table").touch()
        defragment_offline(backend, ReplacementStore("sqlite", self.path)).close()
        self.assertEqual([], list(Path(self.path).rglob("*.table")))

    def test_store_of_an_earlier_release_opens_in_place_with_or_without_its_marker(self):
        with closing(self.factory.open(self.path)) as backend:
            backend.write({b"key": {b"k": b"v"}})
        for _ in range(2):
            with closing(open_backend("sqlite", self.path)) as backend, closing(backend.read()) as view:
                self.assertEqual(b"v", view.get(b"key", b"k"))

    def test_backend_that_refuses_to_open_leaves_the_directory_empty(self):
        with mock.patch.object(self.factory, "open", side_effect=BackendError("no library")):
            self.assertRaises(BackendError, open_backend, "sqlite", self.path)
        self.assertEqual([], os.listdir(self.path))

    def test_backend_that_proves_volatile_leaves_no_marker(self):
        with mock.patch.object(self.factory, "open", select_plugin("--backend", "memory")[0].open):
            open_backend("sqlite", self.path).close()
        self.assertEqual([], os.listdir(self.path))
