"""The commands ``history``, ``diff``, ``dump``, ``revert``, ``undo``, ``du`` and ``top``."""

import json
from pathlib import Path
from unittest import mock

from twisted.internet.defer import fail

from tests.cli.ctl import STILL_RUNNING, CtlCase, Terminal
from twistedetcd.cli.ctl import revert
from twistedetcd.client.inspection import history
from twistedetcd.cluster.members import Member
from twistedetcd.errors import Code, EtcdError, RequestTooLargeError


class InspectionTests(CtlCase):
    def setUp(self):
        super().setUp()
        for line in ("put /a/x 1", "put /a/y 'two\nlines'", "del /a/ --prefix"):
            self.running.pump(2)
            self.run_ok(line)

    def test_history_prints_one_line_per_change_with_a_time_that_diff_accepts(self):
        rows = [line.split() for line in self.run_ok("history /a/y").splitlines()[1:]]
        time, _ = (row.pop(1) for row in rows)
        self.assertEqual([["3", "PUT", "/a/y", r'"two\nlines"'], ["4", "DELETE", "/a/y"]], rows)
        self.assertEqual(
            "deleted /a/x\n  - 1\nFrom revision 3 to 4: 0 added, 0 changed, 1 deleted.\n",
            self.run_ok(f"diff /a/x --from {time}"),
        )

    def test_revert_without_yes_is_a_dry_run_and_prints_a_command_that_spares_later_writes(self):
        """The printed command contains neither a relative time nor a password."""
        command = self.run_ok("revert /a/ --prefix --to 1s --user=root:secret").splitlines()[-1]
        confirm = "revert /a/ --prefix --unchanged-since 4 --to 3 --yes"
        self.assertEqual(f"  etcdctl --user=root {confirm}", command)
        self.assertEqual("", self.run_ok("get /a/ --prefix"))
        self.run_ok("put /a/y newer")
        result = self.run_line(confirm)
        self.assertEqual(1, result.status)
        self.assertRegex(result.output, "^conflict /a/y.*\nReverted 1 key ")
        self.assertEqual("/a/x\n1\n/a/y\nnewer\n", self.run_ok("get /a/ --prefix"))

    def test_each_inspection_command_prints_one_json_document(self):
        for line, field, count in (
            ("history /a/x", "changes", 2),
            ("diff '' --prefix --from 1 --to 3", "differences", 2),
            ("revert /a/x --to 2", "writes", 1),
            ("undo 4", "writes", 2),
            ("du --depth 2", "rows", 3),
            ("top", "clients", 1),
        ):
            self.assertEqual(count, len(json.loads(self.run_ok(f"{line} -w json"))[field]), line)

    def test_history_flags_select_changes(self):
        for flags, revisions in (
            ("--from 3", [3, 4, 4]),
            ("--to 3", [2, 3]),
            ("--from 1s", [4, 4]),
            ("--from 5000w --to 2", [2]),
            ("--deletes", [4, 4]),
            ("--limit 3", [2, 3, 4]),
        ):
            changes = json.loads(self.run_line(f"history /a/ --prefix {flags} -w json").output)["changes"]
            self.assertEqual(revisions, [change["revision"] for change in changes], flags)
        self.assertIn("next change is at revision 3", self.run_line("history /a/ --prefix --limit 1").errors)
        self.assertNotIn("lines", self.run_ok("history /a/y --keys-only"))

    def test_history_in_several_batches_is_one_list(self):
        self.running.pump(2)
        expected = [self.run_ok(f"history /a/ --prefix -w {form}").split() for form in ("simple", "json")]
        self.patch(history, "CHANGE_BATCH_SIZE", 1)
        self.patch(history, "WATCH_UNREAD_BYTES_MAX", 1)
        self.assertEqual(
            expected, [self.run_ok(f"history /a/ --prefix -w {form}").split() for form in ("simple", "json")]
        )

    def test_diff_shows_only_the_changed_part_of_a_long_value(self):
        for separator in ("\n", ","):
            value = separator.join(f"option{number}: off" for number in range(200))
            self.run_ok(f"put k '{value}'")
            self.running.pump(2)
            self.run_ok(f"put k '{value.replace('117: off', '117: on')}'")
            output = self.run_ok("diff k --from 1s")
            self.assertRegex(output, r"  - .*option117: off.*\n  \+ .*option117: on")
            self.assertLess(len(output), 400)

    def test_empty_result_for_a_key_that_is_a_prefix_gets_a_hint(self):
        for line in ("history /a", "diff /a --from 2", "revert /a/ --to 2", "dump /a/"):
            self.assertIn("--prefix", self.run_line(line).errors, line)
        self.run_ok("history /b")

    def test_shortened_plan_lists_deletions_first_and_says_how_to_see_the_rest(self):
        self.patch(revert, "PREVIEW_KEYS_MAX", 1)
        for key in "vw":
            self.run_ok(f"put /a/z{key} new")
        self.assertRegex(
            self.run_ok("revert /a/ --prefix --to 3"),
            r"(?s)^deleted /a/zv\n.*1 more deletion; --full.*added /a/x.*revision 3 \(written \S+Z\)",
        )
        self.assertIn("deleted /a/zw", self.run_ok("revert /a/ --prefix --to 3 --full"))

    def test_refused_key_is_named_and_does_not_stop_the_others(self):
        call = self.process.channel.call

        def refuse_x(path, request, seconds=None):
            is_refused = path.endswith("/Txn") and request.compare[0].key == b"/a/x"
            return fail(RequestTooLargeError()) if is_refused else call(path, request, seconds)

        self.patch(self.process.channel, "call", refuse_x)
        result = self.run_line("undo 4 --yes")
        self.assertEqual(1, result.status)
        self.assertRegex(result.output, "^failed /a/x: .*too large\nReverted 1 key ")

    def test_printed_command_keeps_the_options_of_the_plan(self):
        dump = Path(self.mktemp())
        dump.write_text(self.run_ok("dump /a/ --prefix --rev 3"))
        for key in ("z", "other"):
            self.run_ok(f"put /a/{key} new")
        plan = self.run_ok(
            f"revert /a/ --prefix --to-dump {dump} --keep-extra --one-per-revision --match '/a/?'"
        )
        self.assertIn("spares 1 key", plan)
        result = self.run_line(plan.splitlines()[-1].removeprefix("  etcdctl "))
        self.assertRegex(result.output, "spares 1 key.\nReverted 2 keys .* in 2 transactions")

    def test_truncated_dump_or_empty_flag_changes_nothing(self):
        self.run_ok("put /a/z new")
        header = self.run_ok("dump /a/ --prefix").splitlines()[0].encode()
        self.assertIn("truncated", self.run_failing("revert /a/ --prefix --to-dump - --yes", 1, header))
        for line in ("revert /a/ --prefix --to 2 --match=", "revert /a/ --prefix --to-dump=", "undo ''"):
            self.run_failing(f"{line} --yes", 128)
        self.assertEqual("/a/z\nnew\n", self.run_ok("get /a/ --prefix"))

    def test_plan_from_standard_input_says_that_its_confirmation_needs_the_dump_again(self):
        dump = self.run_ok("dump /a/ --prefix --rev 3").encode()
        result = self.run_line("revert /a/ --prefix --to-dump -", dump)
        self.assertIn("To confirm, run this command, with the same dump on standard input:", result.output)

    def test_dump_is_not_awaited_from_a_terminal(self):
        with mock.patch("io.TextIOWrapper") as stdin:
            stdin.return_value.isatty.return_value = True
            self.assertIn("standard input", self.run_failing("revert /a/ --prefix --to-dump - --yes", 128))

    def test_pages_are_bounded_in_bytes_but_a_single_value_is_not(self):
        channel, refused = self.process.channel, []

        def refuse_page(path, request, seconds=None):
            refused.append(request.limit)
            return fail(EtcdError.told(Code.RESOURCE_EXHAUSTED, "exceeds the limit"))

        self.run_ok("compaction 3")
        lines = ("history /a/ --prefix --to 3", "dump /a/ --prefix --rev 3")
        expected = list(map(self.run_ok, lines))
        bounded = mock.Mock(call=refuse_page)
        self.patch(self.process, "connect", lambda flags, _: bounded if flags["max-recv-bytes"] else channel)
        for line, output in zip(lines, expected, strict=True):
            refused.clear()
            self.assertEqual(output, self.run_ok(line))
            self.assertGreater(min(refused), 1)

    def test_du_command_reports_the_size_of_deleted_keys_as_history_bytes(self):
        self.assertEqual("0     0 B   50 B     /a/", self.run_ok("du").splitlines()[1])

    def test_top_prints_once_to_a_pipe_and_redraws_on_a_terminal(self):
        self.assertEqual(1, self.run_ok("top").count("ADDRESS"))
        result = self.run_line("top", stream=Terminal)
        self.assertEqual(STILL_RUNNING, result.status)
        self.assertGreater(result.output.count("\x1b[2JADDRESS"), 1)

    def test_top_escapes_member_names(self):
        self.running.member.cluster.add(Member(99, ("http://b:2380",), True, "b\x1bc", ("http://b:2379",)))
        self.assertIn(r'Member "b\x1bc" did not report', self.run_ok("top"))

    def test_revert_rejects_a_malformed_target_a_future_revision_or_an_unrecorded_time(self):
        for state in ("", "0", "-1", "-5m", "soon", "9" * 30, "9" * 30 + "h", "0001-01-01"):
            self.assertIn("needs a revision", self.run_failing(f"revert k --to={state}", 128))
        self.assertIn("future revision", self.run_failing("revert k --to 99", 1))
        self.assertIn("time index", self.run_failing("revert k --to 1h", 1))
