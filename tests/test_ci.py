"""``.ci/run`` counts trial's results, and fails on a skip that ``.ci/allowed-skips`` does not list."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended

ROOT = Path(__file__).parents[1]
ALLOWED = "needs h2spec"


@extended
class CIScriptTests(SynchronousTestCase):
    extended_recipe = "echo 'PASSED (successes=10)'"

    def run_ci(self, skip_messages, trial_flags="", pipe="", body="def test_passes(self): pass"):
        """
        Run the script on a project that has the tests in ``body``, and a skipped test for each message.

        These are its quick tests.  Its extended tier is a canned report of ten passed tests.
        """
        project = Path(self.mktemp()).absolute()
        shutil.copytree(ROOT / ".ci", project / ".ci")
        (project / "Makefile").write_text(
            f"test:\n\t@{sys.executable} -m tests.runner --tier=quick {trial_flags} sample {pipe}\n"
            f"test-extended:\n\t@{self.extended_recipe}\n"
        )
        lines = ["import unittest", "class Tests(unittest.TestCase):", f"    {body}"]
        lines += [f"    def test_{n}(self): self.skipTest({text!r})" for n, text in enumerate(skip_messages)]
        (project / "sample.py").write_text("\n".join(lines))
        environment = {**os.environ, "PYTHONPATH": f"{project}{os.pathsep}{ROOT}", "MAKEFLAGS": ""}
        result = subprocess.run(
            [project / ".ci" / "run"], env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )
        return result.returncode, result.stdout.decode().splitlines()

    def test_each_allowed_skip_is_one_that_a_test_can_report(self):
        paths = (*ROOT.glob("tests/*/**/*.py"), *ROOT.glob("twistedetcd/testing/*.py"))
        sources = "".join(path.read_text() for path in paths)
        lines = (ROOT / ".ci" / "allowed-skips").read_text().splitlines()
        starts = [line.partition("*")[0] for line in lines if not line.startswith("#")]
        self.assertEqual([], [start for start in starts if start not in sources])

    def test_run_without_skips_passes_and_names_a_test_only_among_the_slowest(self):
        status, lines = self.run_ci([])
        self.assertEqual((0, "11 passed, 0 failed"), (status, lines[-1]))
        named = [line for line in lines if "test_passes" in line]
        self.assertEqual([lines[lines.index("Slowest tests:") + 1]], named)

    def test_failed_test_is_named_before_the_report_with_its_traceback(self):
        status, lines = self.run_ci([], body="def test_fails(self): self.fail('on purpose')")
        self.assertEqual((1, "10 passed, 1 failed"), (status, lines[-1]))
        self.assertLess(lines.index("FAIL: sample.Tests.test_fails"), lines.index("[FAIL]"))
        self.assertIn("builtins.AssertionError: on purpose", lines)

    def test_slowest_modules_precede_the_closing_line_of_a_serial_and_a_parallel_run(self):
        for trial_flags in ("", "--jobs=2"):
            status, lines = self.run_ci([], trial_flags)
            self.assertEqual((0, "11 passed, 0 failed"), (status, lines[-1]))
            self.assertTrue(re.fullmatch(r" +\d+\.\d s  sample", lines[lines.index("Slowest modules:") + 1]))

    def test_parallel_run_without_tests_fails(self):
        status, lines = self.run_ci([], "--jobs=2", body="pass")
        self.assertEqual((1, "10 passed, 1 failed"), (status, lines[-1]))
        self.assertIn("No tests found in sample.", lines)

    def test_module_that_fails_to_import_is_reported_with_its_error(self):
        status, lines = self.run_ci([], "--jobs=2", body="raise ValueError('on purpose')")
        self.assertEqual((1, "10 passed, 1 failed"), (status, lines[-1]))
        self.assertIn("builtins.ValueError: on purpose", lines)

    def test_failed_check_is_counted_although_all_tests_pass(self):
        status, lines = self.run_ci([], pipe="&& false")
        self.assertEqual((1, "11 passed, 1 failed"), (status, lines[-1]))

    def test_listed_skips_are_counted_and_do_not_fail_the_run(self):
        status, lines = self.run_ci([ALLOWED, ALLOWED, "needs chromedriver and Chromium"])
        self.assertEqual((0, "11 passed, 0 failed, 3 skipped"), (status, lines[-1]))
        self.assertIn(f"Skipped 2: {ALLOWED}", lines)

    def test_unlisted_skips_fail_a_parallel_run_and_are_named(self):
        status, lines = self.run_ci(["needs a tool", ALLOWED, f"{ALLOWED}\n\nand more"], "--jobs=2")
        self.assertEqual((1, "11 passed, 2 failed, 1 skipped"), (status, lines[-1]))
        self.assertIn("Unexpected skip: needs a tool", lines)

    def test_ci_run_fails_if_a_skipped_test_is_counted_but_its_reason_is_not_reported(self):
        status, lines = self.run_ci([ALLOWED], pipe="| grep -v Skipped")
        self.assertEqual((1, "11 passed, 1 failed"), (status, lines[-1]))

    def test_extended_tier_that_fails_or_does_not_start_fails_the_run(self):
        for self.extended_recipe in ("echo 'FAILED (failures=1)'; false", "false", "true"):
            status, lines = self.run_ci([])
            self.assertEqual((1, "1 passed, 1 failed"), (status, lines[-1]))
