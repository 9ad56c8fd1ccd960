"""`LocalFiles` conforms to `IFiles`, and handles the specifics of a real file system."""

import errno
import os
import stat
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.files.local import LocalFiles
from twistedetcd.testing.files import FilesKit


class LocalConformanceTests(FilesKit, SynchronousTestCase):
    def make_files(self) -> LocalFiles:
        return LocalFiles()


class LocalFilesTests(SynchronousTestCase):
    """Behaviour that only a real file system has."""

    def setUp(self) -> None:
        self.files = LocalFiles()
        self.directory = self.mktemp()
        self.files.make_directory(self.directory)
        self.path = os.path.join(self.directory, "file")

    def test_short_reads_and_writes_are_continued_until_complete(self) -> None:
        file = self.files.open(self.path, create=True)
        self.addCleanup(file.close)
        pwrite, pread = os.pwrite, os.pread
        with mock.patch("os.pwrite", lambda fd, data, offset: pwrite(fd, bytes(data[:3]), offset)):
            file.write(0, b"0123456789")
        with mock.patch("os.pread", lambda fd, length, offset: pread(fd, min(length, 4), offset)):
            self.assertEqual(b"0123456789", file.read(0, 10))
            self.assertEqual(b"123456789", file.read(1, 100))

    def test_close_unlocks_a_file_whose_descriptor_a_forked_child_shares(self) -> None:
        """Otherwise no WAL segment could be purged for as long as the child lives."""
        file = self.files.open(self.path, create=True)
        file.lock()
        self.addCleanup(os.close, os.dup(file._descriptor))  # A fork shares a descriptor in the same way.
        file.close()
        other = self.files.open(self.path)
        self.addCleanup(other.close)
        self.assertIsNone(other.lock())

    def test_close_in_a_forked_child_leaves_the_parents_lock(self) -> None:
        file = self.files.open(self.path, create=True)
        file.lock()
        self.addCleanup(os.close, os.dup(file._descriptor))
        with mock.patch("os.getpid", return_value=os.getpid() + 1):
            file.close()
        other = self.files.open(self.path)
        self.addCleanup(other.close)
        self.assertRaises(BlockingIOError, other.lock)

    def test_make_directory_reports_a_dangling_symbolic_link(self) -> None:
        path = os.path.abspath(self.mktemp())
        os.symlink("nowhere", path)
        with self.assertRaisesRegex(FileNotFoundError, f"Dangling symbolic link: '{path}'"):
            LocalFiles().make_directory(path)

    def test_make_directory_accepts_a_path_that_ends_with_a_dot_or_a_slash(self) -> None:
        for name, ending in (("dot", "/."), ("slash", "/"), ("both", "/./"), ("nested/dot", "/./.")):
            path = os.path.join(self.directory, name)
            self.files.make_directory(path + ending)
            self.assertEqual([], os.listdir(path))

    def test_new_files_and_directories_are_accessible_only_to_the_owner(self) -> None:
        inner = os.path.join(self.directory, "a", "b")
        self.files.make_directory(inner)
        self.files.open(self.path, create=True).close()
        modes = [stat.S_IMODE(os.stat(path).st_mode) for path in (os.path.dirname(inner), inner, self.path)]
        self.assertEqual([0o700, 0o700, 0o600], modes)

    def test_io_errors_include_the_file_path(self) -> None:
        file = self.files.open(self.path, create=True)
        self.addCleanup(file.close)
        directory = os.path.abspath(self.directory)
        for name, call, path in (
            ("os.pwrite", lambda: file.write(0, b"x"), self.path),
            ("os.ftruncate", lambda: file.truncate(0), self.path),
            ("twistedetcd.files.local.sync_data", file.sync, self.path),
            ("twistedetcd.util.fsync.sync_file", lambda: self.files.sync_directory(directory), directory),
        ):
            refuse = mock.Mock(side_effect=OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)))
            with mock.patch(name, refuse), self.assertRaises(OSError) as caught:
                call()
            self.assertEqual(f"[Errno 28] No space left on device: '{path}'", str(caught.exception))
