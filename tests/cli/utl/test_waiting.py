"""``--timeout`` makes ``twistedetcdutl`` wait for a locked database."""

import os
from types import SimpleNamespace

from tests.cli.utl.support import UtlCase
from tests.tiers import extended
from twistedetcd.cli.utl import waiting
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.locks import lock_database


class TimeoutTests(UtlCase):
    def run_while_locked(self, lock_seconds: float, *line: str) -> tuple[int, str]:
        """Run a command on a fake clock, and return its exit status and stderr."""
        database = DataDirectory(self.directory).store.database
        held = [lock_database(database, database)]
        self.now = 0.0

        def sleep(seconds: float) -> None:
            self.now += seconds
            if held and self.now >= lock_seconds:
                os.close(held.pop())

        self.patch(waiting, "time", SimpleNamespace(monotonic=lambda: self.now, sleep=sleep))
        status, _, errors = self.run_command(*line)
        for descriptor in held:
            os.close(descriptor)
        return status, errors

    @extended
    def test_command_waits_for_the_lock_until_the_timeout(self) -> None:
        data_dir = f"--data-dir={self.directory}"
        for line in (
            ("defrag", data_dir),
            ("hashkv", self.directory),
            ("migrate", data_dir, "--target-version=3.5"),
        ):
            self.assertEqual(0, self.run_while_locked(9, *line)[0])
            self.assertEqual(0, self.run_while_locked(12, "--timeout", "0", *line)[0])
            status, errors = self.run_while_locked(3, *line, "--timeout=2s")
            self.assertEqual(1, status)
            self.assertRegex(errors, "^Waiting for a lock.*\nError: .*in use by another member.*\n$")

    def test_other_errors_are_reported_without_waiting(self) -> None:
        self.assertEqual((1, 0.0), (self.run_while_locked(5, "hashkv", "missing")[0], self.now))
