"""Log file rotation."""

import gzip
import os
from contextlib import closing
from itertools import count
from pathlib import Path
from unittest.mock import patch

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.logs import captured_logs
from twistedetcd.util import logfiles
from twistedetcd.util.logfiles import LogFile, RotationSettings, parse_rotation_settings

LINE = "x" * 99 + "\n"


class LogFileTests(SynchronousTestCase):
    """A megabyte is a thousand bytes here."""

    def setUp(self) -> None:
        self.patch(logfiles, "MEGABYTE", 1000)
        self.directory = self.mktemp()
        os.mkdir(self.directory)
        self.path = os.path.join(self.directory, "etcd.log")

    def write(self, lines: int, rotation: RotationSettings | None) -> list[str]:
        """Write lines, reopening the file periodically; return the names of the rotated files."""
        file = LogFile(self.path, rotation)
        for number in range(lines):
            file.write(LINE)
            if number % 7 == 0:
                file.close()
                file = LogFile(self.path, rotation)
        file.close()
        return sorted(name for name in os.listdir(self.directory) if name != "etcd.log")

    def test_log_file_grows_without_limit_when_rotation_is_off(self) -> None:
        self.assertEqual([], self.write(50, None))
        self.assertEqual(5000, os.path.getsize(self.path))

    def test_maxsize_zero_means_100_megabytes(self):
        self.assertEqual([], self.write(1000, parse_rotation_settings('{"maxsize": 0}')))
        self.assertEqual(1, len(self.write(1, RotationSettings(maxsize=0))))

    def test_rotation_keeps_files_within_maxsize_without_losing_lines(self) -> None:
        now = iter(range(1_700_000_000, 1_800_000_000))
        self.patch(logfiles.time, "time", lambda: float(next(now)))
        rotated = self.write(45, RotationSettings(maxsize=1))
        self.assertEqual(4, len(rotated))
        sizes = [os.path.getsize(os.path.join(self.directory, name)) for name in rotated]
        self.assertEqual([1000] * 4, sizes)
        self.assertEqual(500, os.path.getsize(self.path))
        self.assertRegex(rotated[0], r"^etcd-2023-11-14T22-13-\d\d\.000\.log$")

    def test_rotation_keeps_only_maxbackups_compressed_files(self) -> None:
        now = iter(range(1_700_000_000, 1_800_000_000))
        self.patch(logfiles.time, "time", lambda: float(next(now)))
        rotated = self.write(45, RotationSettings(maxsize=1, maxbackups=2, compress=True))
        self.assertEqual(2, len(rotated))
        with gzip.open(os.path.join(self.directory, rotated[0]), "rt") as file:
            self.assertEqual(LINE * 10, file.read())

    def test_deleted_log_file_is_created_again_at_the_next_rotation(self) -> None:
        with closing(LogFile(self.path, RotationSettings(maxsize=1, compress=True))) as file:
            file.write(LINE * 10)
            os.remove(self.path)
            file.write(LINE)
        self.assertEqual(["etcd.log"], os.listdir(self.directory))
        self.assertEqual(LINE, Path(self.path).read_text())

    def test_rotation_that_fails_at_any_step_warns_once_loses_no_line_and_is_completed_later(self) -> None:
        self.patch(logfiles.time, "time", count(1_700_000_000).__next__)
        for step in "os.replace", "os.open", "os.fchmod", "os.listdir", "shutil.copyfileobj", "os.remove":
            directory = Path(self.directory, step)
            directory.mkdir()
            path = directory / "etcd.log"
            with closing(LogFile(str(path), RotationSettings(maxsize=1, compress=True))) as file:
                for _outage in range(2):
                    with patch(step, side_effect=OSError("failed")), captured_logs() as events:
                        for _ in range(30):
                            file.write(LINE)
                    self.assertEqual(1, len(events), step)
                    for _ in range(10):
                        file.write(LINE)
            rotated = [gzip.decompress(one.read_bytes()) for one in directory.glob("etcd-*")]
            self.assertEqual(LINE * 70, b"".join(rotated).decode(), step)
            self.assertEqual(LINE * 10, path.read_text(), step)

    def test_new_log_gets_default_mode_and_rotation_preserves_the_mode(self) -> None:
        """The default is 0o600 with rotation, and otherwise whatever the umask allows."""
        self.addCleanup(os.umask, os.umask(0o027))
        for rotation, mode in ((None, 0o640), (RotationSettings(), 0o600)):
            LogFile(self.path, rotation).close()
            self.assertEqual(mode, os.stat(self.path).st_mode & 0o777)
            os.remove(self.path)
        for compress in (False, True):
            LogFile(self.path).close()
            os.chmod(self.path, 0o664)
            [rotated] = self.write(15, RotationSettings(maxsize=1, compress=compress))
            for name in (rotated, "etcd.log"):
                path = os.path.join(self.directory, name)
                self.assertEqual(0o664, os.stat(path).st_mode & 0o777, name)
                os.remove(path)

    def test_rotation_preserves_the_log_file_owner(self) -> None:
        if os.geteuid():
            raise SkipTest("only root may give files away")
        LogFile(self.path).close()
        os.chown(self.path, 1, 2)
        for name in (*self.write(15, RotationSettings(maxsize=1, compress=True)), "etcd.log"):
            status = os.stat(os.path.join(self.directory, name))
            self.assertEqual((1, 2), (status.st_uid, status.st_gid), name)

    def test_rotation_json_is_case_insensitive_and_rejects_invalid_settings(self) -> None:
        self.assertEqual(
            RotationSettings(maxsize=5, localtime=True),
            parse_rotation_settings('{"maxSize": 5, "localtime": true}'),
        )
        for text in ("[]", "{", '{"size": 1}', '{"maxsize": "1"}', '{"maxsize": -1}', '{"compress": 1}'):
            self.assertRaises(ValueError, parse_rotation_settings, text)
