"""``.ci/run`` counts trial's results, and fails on a skip that ``.ci/allowed-skips`` does not list."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

ALLOWED = "takes long: set INTEROP_LONG=1"


class CIScriptTests(SynchronousTestCase):
    def run_ci(self, skip_messages, trial_flags="", pipe=""):
        """Run the script on a project that has one passing test, and one skipped test for each message."""
        project = Path(self.mktemp()).absolute()
        shutil.copytree(Path(__file__).parents[1] / ".ci", project / ".ci")
        (project / "Makefile").write_text(
            f"test:\n\t{sys.executable} -m twisted.trial {trial_flags} sample {pipe}\n"
        )
        lines = ["import unittest", "class Tests(unittest.TestCase):", "    def test_passes(self): pass"]
        lines += [f"    def test_{n}(self): self.skipTest({text!r})" for n, text in enumerate(skip_messages)]
        (project / "sample.py").write_text("\n".join(lines))
        environment = {**os.environ, "PYTHONPATH": str(project), "MAKEFLAGS": ""}
        result = subprocess.run(
            [project / ".ci" / "run"], env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )
        return result.returncode, result.stdout.decode().splitlines()

    def test_each_allowed_skip_is_one_that_a_test_can_report(self):
        top = Path(__file__).parents[1]
        sources = "".join(path.read_text() for path in top.glob("tests/*/**/*.py"))
        lines = (top / ".ci" / "allowed-skips").read_text().splitlines()
        starts = [line.partition("*")[0] for line in lines if not line.startswith("#")]
        self.assertEqual([], [start for start in starts if start not in sources])

    def test_run_without_skips_passes(self):
        status, lines = self.run_ci([])
        self.assertEqual((0, "1 passed, 0 failed"), (status, lines[-1]))

    def test_listed_skips_are_counted_and_do_not_fail_the_run(self):
        status, lines = self.run_ci([ALLOWED, ALLOWED, "needs chromedriver and Chromium"])
        self.assertEqual((0, "1 passed, 0 failed, 3 skipped"), (status, lines[-1]))

    def test_unlisted_skips_fail_a_parallel_run_and_are_named(self):
        status, lines = self.run_ci(["needs a tool", ALLOWED, f"{ALLOWED}\n\nand more"], "--jobs=2")
        self.assertEqual((1, "1 passed, 2 failed, 1 skipped"), (status, lines[-1]))
        self.assertEqual("    sample.Tests.test_0", lines[lines.index("Unexpected skip: needs a tool") + 1])

    def test_ci_run_fails_if_a_skipped_test_is_counted_but_not_named_in_the_trial_output(self):
        status, lines = self.run_ci([ALLOWED], pipe="| grep -v SKIPPED")
        self.assertEqual((1, "1 passed, 1 failed"), (status, lines[-1]))
