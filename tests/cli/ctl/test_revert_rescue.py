"""A revert that cannot continue loses no key, even if its history is compacted."""

import contextlib
import errno
import tempfile
from pathlib import Path
from unittest import mock

from twisted.internet.defer import Deferred, fail
from twisted.internet.task import deferLater

from tests.cli.ctl import CtlCase
from twistedetcd.cli.ctl import revert_rescue
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.client.inspection import InspectionClient, parse_dump
from twistedetcd.errors import CallTimeoutError, CorruptError, NoSpaceError, RequestTooLargeError

DELETED_VALUES = ["x", "y", "z"]
OTHER_VALUE = "o"
UNDO = "undo 5 --one-per-revision --yes"
"""Restores the `DELETED_VALUES`, which revision 5 deleted, with one transaction each."""


class RescueTests(CtlCase):
    def setUp(self):
        super().setUp()
        self.directory = Path(self.mktemp()).absolute() / "with space"
        self.directory.mkdir(parents=True)
        self.enterContext(contextlib.chdir(self.directory))
        for number, value in enumerate(DELETED_VALUES, start=1):
            self.run_ok(f"put /a/{number} {value}")
        self.run_ok("del /a/ --prefix")
        self.run_ok(f"put /a/other {OTHER_VALUE}")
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

    def finish_as_printed(self, errors, compacted_revision=7):
        def last_command(text):
            return text.rpartition("\n  etcdctl ")[2].splitlines()[0]

        self.outcomes.clear()
        self.run_ok(f"compaction {compacted_revision}")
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

    def test_dump_is_kept_with_a_warning_if_its_directory_cannot_be_synced(self):
        self.outcomes = [None, CorruptError]
        with mock.patch(
            "twistedetcd.cli.saved_file.sync_directory", side_effect=OSError(errno.EINVAL, "refused")
        ):
            errors = self.run_line(UNDO).errors
        self.assertIn("The dump is complete, but a power failure could still lose it.", errors)
        self.assertEqual(1, len(list(self.directory.iterdir())))

    def test_write_that_times_out_while_it_waits_for_space_is_retried(self):
        self.outcomes = [None, CallTimeoutError]  # The first key is written, and the second times out.
        result = self.run_line(UNDO)
        self.assertEqual(0, result.status)
        self.assertIn(f"Saved {len(DELETED_VALUES) - 1} unwritten keys", result.errors)
        self.assertEqual([*DELETED_VALUES, OTHER_VALUE], self.values())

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

    def test_printed_command_spares_a_newer_write_although_the_history_is_compacted(self):
        self.outcomes = [None, CorruptError]
        errors = self.run_line(UNDO).errors
        self.run_ok("put /a/3 newer")
        self.finish_as_printed(errors, compacted_revision=8)
        self.assertEqual(["x", "y", "newer", "o"], self.values())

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

    def test_command_that_is_killed_at_its_first_write_has_saved_all_keys_and_printed_both_commands(self):
        files = {}

        def hang_at_first_write(path, request, seconds=None):
            if not path.endswith("/Txn"):
                return self.call(path, request, seconds)
            files.update({one: one.read_bytes() for one in self.directory.iterdir()})
            return Deferred()

        patch = self.patch(self.process.channel, "call", hang_at_first_write)
        errors = self.run_line(UNDO).errors
        patch.restore()
        [(dump, content)] = files.items()
        self.assertEqual(content, dump.read_bytes())
        self.assertEqual(0o600, dump.stat().st_mode & 0o777)
        resume, from_dump, *_ = (line for line in errors.splitlines() if line.startswith("  etcdctl "))
        self.assertEqual(f"  etcdctl {UNDO}", resume)
        self.run_ok("put /a/other o")
        self.finish_as_printed(f"\n{from_dump}")
        self.assertEqual(["x", "y", "z", "o"], self.values())
        self.assertIn("compacted", self.run_line(UNDO).errors)

    def test_success_leaves_no_file(self):
        self.assertRegex(self.run_line(UNDO).errors, "(?s)Saved 3 unwritten keys.*Removed")
        self.assertEqual([], list(self.directory.iterdir()))

    def test_single_transaction_puts_no_value_on_the_disk(self):
        self.assertNotIn("Saved", self.run_line("undo 5 --yes").errors)

    def test_file_keeps_only_the_keys_that_the_server_refused(self):
        self.outcomes = [None, RequestTooLargeError]
        self.assertEqual(1, self.run_line(UNDO).status)
        [dump] = self.directory.iterdir()
        self.assertEqual([b"/a/2"], list(parse_dump(dump.read_bytes()).records))

    def test_command_warns_and_continues_if_no_directory_is_writable(self):
        self.patch(tempfile, "tempdir", str(self.directory))
        self.directory.rmdir()
        result = self.run_line(UNDO)
        self.assertEqual(0, result.status)
        self.assertEqual(1, result.errors.count("Warning: could not save 3 unwritten keys"))
        self.assertEqual(["x", "y", "z", "o"], self.values())

    def test_file_that_cannot_be_removed_does_not_fail_a_complete_undo(self):
        with mock.patch.object(Path, "unlink", side_effect=OSError(errno.EROFS, "Read-only file system")):
            result = self.run_line(UNDO)
        self.assertEqual(0, result.status)
        self.assertIn("Warning: could not remove", result.errors)

    def test_closed_terminal_shortens_the_file_although_nothing_can_be_printed(self):
        def write_slowly_and_close_terminal(path, request, seconds=None):
            if not path.endswith("/Txn"):
                return self.call(path, request, seconds)
            self.patch(Invocation, "print_notice", mock.Mock(side_effect=OSError(errno.EIO, "I/O error")))
            return deferLater(self.running.clock, 2, self.call, path, request, seconds)

        self.patch(self.process.channel, "call", write_slowly_and_close_terminal)
        self.assertEqual(1, self.run_line(UNDO).status)
        [dump] = self.directory.iterdir()
        self.assertEqual([b"/a/2", b"/a/3"], list(parse_dump(dump.read_bytes()).records))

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
