"""
Conformance suite for `IFiles`, the file system that stores the WAL and snapshots.

Mix it into a trial test case and implement ``make_files``::

    from twisted.trial.unittest import SynchronousTestCase
    from twistedetcd.testing.files import FilesKit

    class MyFilesTests(FilesKit, SynchronousTestCase):
        def make_files(self):
            return MyFiles()

Crash consistency is not tested, because only a simulated disk can crash on demand.
"""

import os.path
from typing import TYPE_CHECKING

from zope.interface.verify import verifyObject

from twistedetcd.interfaces import IFile, IFiles

if TYPE_CHECKING:
    from twisted.trial.unittest import SynchronousTestCase as _TestCaseBase
else:
    _TestCaseBase = object  # keeps trial from collecting the suite itself

__all__ = ["FilesKit"]

_LARGE_WRITE_PAYLOAD = bytes(range(256)) * 1000  # larger than a sector, a page and a pipe buffer


class FilesKit(_TestCaseBase):
    """
    Test case mixin that verifies an `IFiles` implementation.

    Attributes:
        files: The file system under test.
        directory: A directory in it, new and empty for each test.
    """

    files: IFiles
    directory: str

    def setUp(self) -> None:
        self.files = self.make_files()
        self.directory = os.path.abspath(self.mktemp())
        self.files.make_directory(self.directory)

    def make_files(self) -> IFiles:
        """Return the file system under test."""
        raise NotImplementedError

    def path(self, *names: str) -> str:
        """Return a path inside the test directory."""
        return os.path.join(self.directory, *names)

    def opened(self, name: str, create: bool = False) -> IFile:
        """Open a file in the test directory and close it when the test ends."""
        file = self.files.open(self.path(name), create)
        self.addCleanup(file.close)
        return file

    def test_contracts(self) -> None:
        """The file system must provide ``IFiles``, and an open file ``IFile`` with its path as ``name``."""
        verifyObject(IFiles, self.files)
        file = self.opened("file", create=True)
        verifyObject(IFile, file)
        self.assertEqual(self.path("file"), file.name)

    def test_read_and_write(self) -> None:
        """A write past the end zero-fills the gap; a read is short only at the end of the file."""
        file = self.opened("file", create=True)
        file.write(4, b"abcd")
        file.sync()
        self.assertEqual(b"\0\0\0\0abcd", file.read(0, 100))
        self.assertEqual(b"bc", file.read(5, 2))
        self.assertEqual(b"", file.read(8, 10))
        self.assertEqual(b"", file.read(800, 10))
        file.write(1, b"xy")
        self.assertEqual((8, b"\0xy\0abcd"), (file.size(), file.read(0, 8)))

    def test_large(self) -> None:
        """A large write at an unaligned offset must read back unchanged."""
        file = self.opened("file", create=True)
        file.write(700, _LARGE_WRITE_PAYLOAD)
        file.write(100, b"z")
        self.assertEqual(_LARGE_WRITE_PAYLOAD[5000:60000], file.read(5700, 55000))
        self.assertEqual(700 + len(_LARGE_WRITE_PAYLOAD), file.size())

    def test_truncate(self) -> None:
        """Shrinking a file discards its tail, and extending it appends zeros."""
        file = self.opened("file", create=True)
        file.write(0, b"abcdefgh")
        file.truncate(2)
        self.assertEqual((2, b"ab"), (file.size(), file.read(0, 10)))
        file.truncate(5)
        self.assertEqual(b"ab\0\0\0", file.read(0, 10))

    def test_open(self) -> None:
        """`IFiles.open` creates only new files, opens only existing ones, and makes no directory."""
        with self.assertRaises(FileNotFoundError):
            self.opened("file")
        self.opened("file", create=True)
        with self.assertRaises(FileExistsError):
            self.opened("file", create=True)
        with self.assertRaises(FileNotFoundError):
            self.opened("missing/file", create=True)

    def test_two_handles(self) -> None:
        """Bytes written through one handle must be read through another at once; closing twice is allowed."""
        first, second = self.opened("file", create=True), self.opened("file")
        first.write(0, b"abc")
        self.assertEqual(b"abc", second.read(0, 3))
        first.close()
        first.close()
        self.assertEqual(3, second.size())

    def test_lock(self) -> None:
        """A file lock excludes other handles, even in the same process, until its handle is closed."""
        first, second = self.opened("file", create=True), self.opened("file")
        first.lock()
        with self.assertRaises(BlockingIOError):
            second.lock()
        first.close()
        second.lock()

    def test_handle_follows_a_rename(self) -> None:
        """An open file must keep its contents and its lock when its parent directory is renamed."""
        self.files.make_directory(self.path("old"))
        file = self.opened("old/file", create=True)
        file.lock()
        self.files.rename(self.path("old"), self.path("new"))
        file.write(0, b"x")
        other = self.opened("new/file")
        self.assertEqual(b"x", other.read(0, 1))
        with self.assertRaises(BlockingIOError):
            other.lock()

    def test_handle_outlives_its_name(self) -> None:
        """An open file must stay usable after it is unlinked or replaced by a rename."""
        file = self.opened("file", create=True)
        file.write(0, b"old")
        self.opened("other", create=True).write(0, b"other")
        self.files.rename(self.path("other"), self.path("file"))
        self.assertEqual(b"old", file.read(0, 3))
        self.assertEqual(b"other", self.opened("file").read(0, 10))
        self.files.remove(self.path("file"))
        file.write(3, b"er")
        self.assertEqual(b"older", file.read(0, 10))
        self.assertFalse(self.files.exists(self.path("file")))

    def test_names(self) -> None:
        """Listings are sorted; a missing path lists as empty, and removing it is not an error."""
        missing = self.path("missing")
        self.assertEqual([], self.files.list(missing))
        self.assertFalse(self.files.exists(missing))
        self.files.remove(missing)
        self.files.remove_directory(missing)
        for name in "cab":
            self.opened(name, create=True)
        self.files.rename(self.path("c"), self.path("b"))
        self.files.sync_directory(self.directory)
        self.assertEqual(["a", "b"], self.files.list(self.directory))
        self.files.remove(self.path("a"))
        self.assertEqual(["b"], self.files.list(self.directory))
        with self.assertRaises(FileNotFoundError):
            self.files.rename(missing, self.path("d"))
        with self.assertRaises(FileNotFoundError):
            self.files.sync_directory(missing)

    def test_directories(self) -> None:
        """`IFiles.make_directory` creates parents and accepts an existing directory, but not a file."""
        inner = self.path("a", "b", "c")
        self.files.make_directory(inner)
        self.files.make_directory(inner)
        self.opened("a/b/c/file", create=True)
        self.assertEqual(["file"], self.files.list(inner))
        with self.assertRaises(FileExistsError):
            self.files.make_directory(os.path.join(inner, "file"))
        self.files.remove_directory(self.path("a"))
        self.assertFalse(self.files.exists(inner))
        self.assertEqual([], self.files.list(self.directory))
