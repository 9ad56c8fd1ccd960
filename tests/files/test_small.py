"""A replaced file has either its old content or all of the new."""

import errno
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.files.local import LOCAL_FILES, LocalFile, LocalFiles
from twistedetcd.files.small import replace_file, replacing_file


class ReplacementTests(SynchronousTestCase):
    def setUp(self):
        self.directory = Path(self.mktemp())
        self.directory.mkdir()
        self.path, self.temporary = self.directory / "file", self.directory / "file.tmp"
        self.path.write_bytes(b"old")

    def contents(self):
        return {path.name: path.read_bytes() for path in self.directory.iterdir()}

    def test_leftover_file_passes_on_neither_its_content_nor_its_mode(self):
        self.temporary.write_bytes(b"leftover")
        self.temporary.chmod(0o644)
        replace_file(LOCAL_FILES, str(self.path), b"new")
        self.assertEqual({"file": b"new"}, self.contents())
        self.assertEqual(0o600, self.path.stat().st_mode & 0o777)

    def test_failure_of_any_step_leaves_only_the_old_file(self):
        for kind, step in ((LocalFile, "write"), (LocalFile, "sync"), (LocalFiles, "rename")):
            with mock.patch.object(kind, step, side_effect=OSError(errno.EIO, step)):
                self.assertRaises(OSError, replace_file, LOCAL_FILES, str(self.path), b"new")
            self.assertEqual({"file": b"old"}, self.contents(), step)

    def test_interruption_leaves_only_the_old_file(self):
        with (
            self.assertRaises(KeyboardInterrupt),
            replacing_file(LOCAL_FILES, str(self.path), str(self.temporary)) as file,
        ):
            file.write(0, b"half")
            raise KeyboardInterrupt
        self.assertEqual({"file": b"old"}, self.contents())

    def test_failed_clean_up_does_not_hide_the_cause(self):
        with (
            mock.patch.object(LocalFile, "write", side_effect=OSError(errno.ENOSPC, "full")),
            mock.patch.object(LocalFiles, "remove", side_effect=[None, OSError(errno.EROFS, "read-only")]),
        ):
            error = self.assertRaises(OSError, replace_file, LOCAL_FILES, str(self.path), b"new")
        self.assertEqual(errno.ENOSPC, error.errno)
