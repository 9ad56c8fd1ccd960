"""The runner never reports more than has run."""

import io
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.platforms.runner import Platform, main

PLATFORMS = (
    Platform("broken", "real", lambda workspace: workspace.run(["sh", "-c", "echo $((6 * 7)); false"])),
    Platform("absent", "emulated", lambda workspace: workspace.set_up([workspace.directory / "emulator"])),
    Platform("working", "imitated", lambda workspace: workspace.run(["echo", workspace.tests]).strip()),
)


class RunnerTests(SynchronousTestCase):
    def report(self, *arguments):
        """Return the exit status, and the lines below the table's heading."""
        self.logs = Path(self.mktemp())
        with redirect_stdout(io.StringIO()) as output:
            status = main(PLATFORMS, arguments, self.logs)
        lines = output.getvalue().partition("Details\n")[2].splitlines()
        return status, [" ".join(line.split()) for line in lines]

    def test_only_the_named_platforms_run(self):
        self.assertEqual((0, ["working imitated passed tests"]), self.report("working"))

    def test_failure_keeps_its_log_and_does_not_stop_later_platforms(self):
        status, [broken, _, working] = self.report()
        self.assertEqual(1, status)
        self.assertRegex(broken, "^broken real failed .*broken.log$")
        self.assertIn("\n42\n", (self.logs / "broken.log").read_text())
        self.assertIn("passed", working)

    def test_platform_that_cannot_be_set_up_is_not_a_pass(self):
        status, [absent, _] = self.report("absent", "working")
        self.assertEqual(1, status)
        self.assertRegex(absent, "^absent emulated could not be set up .*emulator")

    def test_selection_of_tests_is_passed_on_and_reported(self):
        _, [working, note] = self.report("--tests=tests.raft", "working")
        self.assertEqual("working imitated passed tests.raft", working)
        self.assertIn("only tests.raft ran", note)

    def test_unknown_platform_is_an_error(self):
        with redirect_stderr(io.StringIO()) as errors:
            self.assertEqual(2, self.assertRaises(SystemExit, self.report, "working", "wrking").code)
        self.assertIn("wrking", errors.getvalue())
