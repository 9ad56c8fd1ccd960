"""Log files that are begun anew."""

from __future__ import annotations

import gzip
import os

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from twistedetcd.util import logfiles
from twistedetcd.util.logfiles import LogFile, Rotation, parse_rotation

LINE = "x" * 99 + "\n"


class LogFileTests(SynchronousTestCase):
    """A megabyte is a thousand bytes here."""

    def setUp(self) -> None:
        self.patch(logfiles, "MEGABYTE", 1000)
        self.directory = self.mktemp()
        os.mkdir(self.directory)
        self.path = os.path.join(self.directory, "etcd.log")

    def write(self, lines: int, rotation: Rotation | None) -> list[str]:
        """Write lines, each through a file of its own now and then; returns the names of the older files."""
        file = LogFile(self.path, rotation)
        for number in range(lines):
            file.write(LINE)
            if number % 7 == 0:
                file.close()
                file = LogFile(self.path, rotation)
        file.close()
        return sorted(name for name in os.listdir(self.directory) if name != "etcd.log")

    def test_grows(self) -> None:
        """Without rotation one file has all."""
        self.assertEqual([], self.write(50, None))
        self.assertEqual(5000, os.path.getsize(self.path))

    def test_default_size(self):
        """A maxsize of 0 means 100 megabytes."""
        self.assertEqual([], self.write(1000, parse_rotation('{"maxsize": 0}')))
        self.assertEqual(1, len(self.write(1, Rotation(maxsize=0))))

    def test_rotated(self) -> None:
        """No file is longer than allowed, and nothing is lost."""
        now = iter(range(1_700_000_000, 1_800_000_000))
        self.patch(logfiles.time, "time", lambda: float(next(now)))
        older = self.write(45, Rotation(maxsize=1))
        self.assertEqual(4, len(older))
        sizes = [os.path.getsize(os.path.join(self.directory, name)) for name in older]
        self.assertEqual([1000] * 4, sizes)
        self.assertEqual(500, os.path.getsize(self.path))
        self.assertRegex(older[0], r"^etcd-2023-11-14T22-13-\d\d\.000\.log$")

    def test_few_and_packed(self) -> None:
        """Of the older files the last ones stay, packed if that is wanted."""
        now = iter(range(1_700_000_000, 1_800_000_000))
        self.patch(logfiles.time, "time", lambda: float(next(now)))
        older = self.write(45, Rotation(maxsize=1, maxbackups=2, compress=True))
        self.assertEqual(2, len(older))
        with gzip.open(os.path.join(self.directory, older[0]), "rt") as file:
            self.assertEqual(LINE * 10, file.read())

    def test_access(self) -> None:
        """A new file is for whom the umask allows, or for us if it is rotated; later ones are alike."""
        self.addCleanup(os.umask, os.umask(0o027))
        for rotation, mode in ((None, 0o640), (Rotation(), 0o600)):
            LogFile(self.path, rotation).close()
            self.assertEqual(mode, os.stat(self.path).st_mode & 0o777)
            os.remove(self.path)
        for compress in (False, True):
            LogFile(self.path).close()
            os.chmod(self.path, 0o664)
            [older] = self.write(15, Rotation(maxsize=1, compress=compress))
            for name in (older, "etcd.log"):
                path = os.path.join(self.directory, name)
                self.assertEqual(0o664, os.stat(path).st_mode & 0o777, name)
                os.remove(path)

    def test_owner(self) -> None:
        """Who collects the lines, and was given the file, is given the later ones, too."""
        if os.geteuid():
            raise SkipTest("only root may give files away")
        LogFile(self.path).close()
        os.chown(self.path, 1, 2)
        for name in (*self.write(15, Rotation(maxsize=1, compress=True)), "etcd.log"):
            status = os.stat(os.path.join(self.directory, name))
            self.assertEqual((1, 2), (status.st_uid, status.st_gid), name)

    def test_options(self) -> None:
        """etcd's JSON, whose names may have capitals; anything else is refused by name."""
        self.assertEqual(
            Rotation(maxsize=5, localtime=True), parse_rotation('{"maxSize": 5, "localtime": true}')
        )
        for text in ("[]", "{", '{"size": 1}', '{"maxsize": "1"}', '{"maxsize": -1}', '{"compress": 1}'):
            self.assertRaises(ValueError, parse_rotation, text)
