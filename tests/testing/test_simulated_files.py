"""SimulatedFiles implements IFiles, and loses no more and no less than a real disk may."""

import errno
from itertools import product
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.testing.files import FilesKit
from twistedetcd.testing.simulated_files import SECTOR_BYTES, SimulatedFiles

A, B, C = (letter * SECTOR_BYTES for letter in (b"a", b"b", b"c"))


class SimulatedConformanceTests(FilesKit, SynchronousTestCase):
    """`SimulatedFiles` passes the conformance suite."""

    def make_files(self) -> SimulatedFiles:
        return SimulatedFiles(Random(1))


class CrashTests(SynchronousTestCase):
    """A crash keeps all synced data and any consistent subset of the rest."""

    def setUp(self) -> None:
        self.files = SimulatedFiles(Random(7))

    def crash_outcomes(self, path: str, crashes: int = 400) -> set[bytes | None]:
        """Return the contents that a file may have after a crash; ``None`` means that it is missing."""
        found: set[bytes | None] = set()
        for _ in range(crashes):
            files = self.files.crashed(0.5)
            found.add(files.open(path).read(0, 9999) if files.exists(path) else None)
        return found

    def test_each_unsynced_sector_is_independently_old_or_new(self) -> None:
        file = self.files.open("f", create=True)
        self.files.sync_directory(".")
        file.write(0, A * 3)
        file.sync()
        file.write(0, B * 3)
        expected = {b"".join(sectors) for sectors in product((A, B), repeat=3)}
        self.assertEqual(expected, self.crash_outcomes("f"))
        file.sync()
        self.assertEqual({B * 3}, self.crash_outcomes("f"))

    def test_partial_sector_write_preserves_the_rest_of_the_sector(self) -> None:
        file = self.files.open("f", create=True)
        self.files.sync_directory(".")
        file.write(0, A * 2)
        file.sync()
        file.write(500, b"x" * 24)
        halves = product((A, A[:500] + b"x" * 12), (A, b"x" * 12 + A[12:]))
        self.assertEqual({first + second for first, second in halves}, self.crash_outcomes("f"))

    def test_unsynced_file_length_may_be_lost_independently_of_data(self) -> None:
        file = self.files.open("f", create=True)
        self.files.sync_directory(".")
        file.write(0, A + B)
        zeros = bytes(SECTOR_BYTES)
        self.assertEqual({b"", A, zeros + B, A + B, zeros * 2, A + zeros}, self.crash_outcomes("f"))
        file.sync()
        file.truncate(SECTOR_BYTES)
        self.assertEqual({A, A + B, A + zeros}, self.crash_outcomes("f"))
        file.sync()
        self.assertEqual({A}, self.crash_outcomes("f"))

    def test_unsynced_create_rename_and_remove_may_each_be_lost(self) -> None:
        self.files.open("old", create=True).close()
        self.files.sync_directory(".")
        self.files.open("tmp", create=True).close()
        self.files.rename("tmp", "new")
        self.files.remove("old")
        found = {tuple(self.files.crashed(0.5).list(".")) for _ in range(300)}
        possible = {(), ("old",), ("new",), ("tmp",), ("new", "old"), ("old", "tmp")}
        self.assertEqual(possible, found)
        self.files.sync_directory(".")
        self.assertEqual({("new",)}, {tuple(self.files.crashed().list(".")) for _ in range(50)})

    def test_rename_over_a_file_leaves_the_old_or_the_new_one(self) -> None:
        for name, data in (("f", b"old"), ("tmp", b"new")):
            file = self.files.open(name, create=True)
            file.write(0, data)
            file.sync()
        self.files.sync_directory(".")
        self.files.rename("tmp", "f")
        self.assertEqual({b"old", b"new"}, self.crash_outcomes("f"))
        for _ in range(50):
            files = self.files.crashed()
            old = files.open("f").read(0, 9) == b"old"
            self.assertEqual(old, files.exists("tmp"))

    def test_unsynced_directory_may_be_lost_with_its_synced_files(self) -> None:
        self.files.make_directory("a/b")
        self.files.open("a/b/f", create=True).close()
        for path in ("a/b", "a"):
            self.files.sync_directory(path)
        self.assertIn(None, self.crash_outcomes("a/b/f"))
        self.files.sync_directory(".")
        self.assertEqual({b""}, self.crash_outcomes("a/b/f"))

    def test_removed_directory_may_reappear_with_any_of_its_files(self) -> None:
        self.files.make_directory("a")
        for name in ("a/1", "a/2"):
            self.files.open(name, create=True).close()
        for path in ("a", "."):
            self.files.sync_directory(path)
        self.files.remove_directory("a")
        found = set()
        for _ in range(200):
            files = self.files.crashed(0.5)
            found.add(tuple(files.list("a")) if files.exists("a") else None)
        self.assertEqual({None, (), ("1",), ("2",), ("1", "2")}, found)

    def test_crash_returns_an_independent_disk_without_locks(self) -> None:
        file = self.files.open("f", create=True)
        self.files.sync_directory(".")
        file.lock()
        left = self.files.crashed()
        left.open("f").lock()
        left.open("f").write(0, b"other")
        self.assertEqual(["f"], left.crashed().list("."))
        self.assertEqual(0, file.size())

    def test_seed_determines_which_data_a_crash_loses(self) -> None:
        found = []
        for seed in (1, 1, 2, 3, 4):
            files = SimulatedFiles(Random(seed))
            for name in map(str, range(30)):
                files.open(name, create=True).close()
            found.append(tuple(files.crashed(0.5).list(".")))
        self.assertEqual(found[0], found[1])
        self.assertEqual(4, len(set(found)))


class DiskFaultTests(SynchronousTestCase):
    """Disk faults other than crashes."""

    def setUp(self) -> None:
        self.files = SimulatedFiles(Random(1))

    def test_write_to_a_full_disk_is_partial_until_space_is_freed(self) -> None:
        self.files.capacity_bytes = 1000
        one, two = self.files.open("1", create=True), self.files.open("2", create=True)
        one.write(0, bytes(700))
        with self.assertRaises(OSError) as caught:
            two.write(0, b"x" * 400)
        self.assertEqual("[Errno 28] No space left on device: '2'", str(caught.exception))
        self.assertEqual(300, two.size())
        one.write(0, b"over what is there")
        with self.assertRaises(OSError):
            one.truncate(701)
        self.files.remove("1")
        two.write(300, bytes(700))
        self.assertEqual(0, self.files.free_bytes)

    def test_injected_errors_fail_changes_but_not_reads(self) -> None:
        file = self.files.open("f", create=True)
        self.files.fail_writes_after(1)
        file.write(0, b"x")
        for change in (lambda: file.write(1, b"y"), file.sync, lambda: self.files.remove("f")):
            with self.assertRaises(OSError) as caught:
                change()
            self.assertEqual(errno.EIO, caught.exception.errno)
        self.assertEqual(b"x", self.files.open("f").read(0, 9))

    def test_slow_disk_accumulates_latency_without_blocking(self) -> None:
        self.files.latency_function = lambda what, path: 1.5 if what == "sync" else 0.25
        file = self.files.open("f", create=True)
        file.write(0, b"x")
        file.sync()
        self.assertEqual(2.0, self.files.total_latency_seconds)

    def test_rename_across_directories_is_refused(self) -> None:
        self.files.make_directory("d")
        self.files.open("f", create=True).close()
        with self.assertRaises(OSError) as caught:
            self.files.rename("f", "d/f")
        self.assertEqual(errno.EXDEV, caught.exception.errno)
