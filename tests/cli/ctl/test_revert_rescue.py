"""A revert that cannot continue loses no key, even if its history is compacted."""

import contextlib
import tempfile
from pathlib import Path

from twisted.internet.defer import fail

from tests.cli.ctl import CtlCase
from twistedetcd.cli.ctl import revert_rescue
from twistedetcd.client.inspection import InspectionClient
from twistedetcd.errors import CallTimeoutError, CorruptError, NoSpaceError

UNDO = "undo 5 --one-per-revision --yes"


class RescueTests(CtlCase):
    def setUp(self):
        super().setUp()
        self.directory = Path(self.mktemp()).absolute() / "with space"
        self.directory.mkdir(parents=True)
        self.enterContext(contextlib.chdir(self.directory))
        for line in ("put /a/1 x", "put /a/2 y", "put /a/3 z", "del /a/ --prefix", "put /a/other o"):
            self.run_ok(line)
        self.outcomes, self.call = [], self.process.channel.call
        self.patch(self.process.channel, "call", self.call_with_outcome)
        self.patch(revert_rescue, "RETRY_INTERVAL_SECONDS", 0.1)

    def call_with_outcome(self, path, request, seconds=None):
        """Give each transaction the next of ``outcomes``. One that times out is applied nevertheless."""
        error = self.outcomes.pop(0) if self.outcomes and path.endswith("/Txn") else None
        if error is CallTimeoutError:
            return self.call(path, request, seconds).addCallback(lambda _: fail(error()))
        return self.call(path, request, seconds) if error is None else fail(error())

    def values(self):
        return self.run_ok("get /a/ --prefix --print-value-only").split()

    def finish_as_printed(self, errors):
        def last_command(text):
            return text.rpartition("\n  etcdctl ")[2].splitlines()[0]

        self.outcomes.clear()
        self.run_ok("compaction 7")
        before, plan = self.values(), self.run_ok(last_command(errors))
        self.assertEqual(before, self.values())
        self.assertIn("Reverted", self.run_line(last_command(plan)).output)

    def test_undo_waits_for_space_takes_no_own_write_for_a_conflict_and_removes_its_dump(self):
        self.outcomes = [None, NoSpaceError, NoSpaceError, CallTimeoutError]
        result = self.run_line(UNDO)
        self.assertEqual(0, result.status)
        self.assertIn("Saved 2 unwritten keys", result.errors)
        self.assertIn("Reverted 3 keys", result.output)
        self.assertEqual(["x", "y", "z", "o"], self.values())
        self.assertEqual([], list(self.directory.iterdir()))

    def test_write_that_times_out_while_it_waits_for_space_is_retried(self):
        self.outcomes = [None, CallTimeoutError]
        result = self.run_line(UNDO)
        self.assertEqual(0, result.status)
        self.assertIn("Saved 2 unwritten keys", result.errors)
        self.assertEqual(["x", "y", "z", "o"], self.values())

    def test_printed_command_finishes_and_spares_restored_and_unrelated_keys(self):
        self.patch(revert_rescue, "RETRY_SECONDS_MAX", 1)
        self.outcomes = [None, NoSpaceError, None, *[NoSpaceError] * 20]
        result = self.run_line(UNDO)
        self.assertEqual(1, result.status)
        [dump] = self.directory.iterdir()
        self.assertEqual(0o600, dump.stat().st_mode & 0o777)
        self.run_ok("put /a/2 newer")
        self.finish_as_printed(result.errors)
        self.assertEqual(["x", "newer", "z", "o"], self.values())

    def test_dump_exists_while_the_command_waits_and_stays_after_an_interrupt(self):
        self.patch(revert_rescue, "RETRY_INTERVAL_SECONDS", 500)
        dumps = []
        self.call_later(1, lambda: dumps.extend(self.directory.iterdir()))
        self.call_later(2, self.process.interrupt)
        self.outcomes = [None, NoSpaceError]
        result = self.run_line(UNDO)
        self.assertIn("Error: interrupted", result.errors)
        self.assertEqual(dumps, list(self.directory.iterdir()))
        self.finish_as_printed(result.errors)
        self.assertEqual(["x", "y", "z", "o"], self.values())

    def test_other_error_stops_at_once_and_pending_deletions_are_only_listed(self):
        self.outcomes = [None, CorruptError]
        result = self.run_line("revert '' --prefix --to 4 --one-per-revision --yes")
        self.assertIn("1 pending deletion, to make with del:\nnot deleted /a/other\n", result.errors)
        self.finish_as_printed(result.errors)
        self.assertEqual(["x", "y", "z", "o"], self.values())

    def test_dump_goes_to_the_temporary_directory_if_the_current_one_is_unusable(self):
        self.patch(tempfile, "tempdir", str(self.directory.parent))
        self.directory.rmdir()
        self.outcomes = [None, CorruptError]
        self.finish_as_printed(self.run_line(UNDO).errors)
        self.assertEqual(["x", "y", "z", "o"], self.values())

    def test_program_gets_the_remaining_plan_with_the_error(self):
        def wait(deferred):
            self.running.pump(1)
            return deferred

        client = InspectionClient(self.process.channel, self.running.clock)
        plan = self.successResultOf(wait(client.plan_undo(5, one_per_revision=True)))
        self.outcomes = [None, NoSpaceError]
        error = self.failureResultOf(wait(client.revert(plan)), NoSpaceError).value
        self.run_ok("compaction 7")
        self.assertEqual([], self.successResultOf(wait(client.revert(error.remaining_plan))).conflicts)
        self.assertEqual(["x", "y", "z", "o"], self.values())
