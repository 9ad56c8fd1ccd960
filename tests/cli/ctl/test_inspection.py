"""The commands ``history``, ``diff``, ``revert``, ``du`` and ``top``."""

import json

from tests.cli.ctl import STILL_RUNNING, CtlCase, Terminal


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
            ("du --depth 2", "rows", 3),
            ("top", "clients", 1),
        ):
            self.assertEqual(count, len(json.loads(self.run_ok(f"{line} -w json"))[field]), line)

    def test_du_command_reports_the_size_of_deleted_keys_as_history_bytes(self):
        self.assertEqual("0     0 B   50 B     /a/", self.run_ok("du").splitlines()[1])

    def test_top_prints_once_to_a_pipe_and_redraws_on_a_terminal(self):
        self.assertEqual(1, self.run_ok("top").count("ADDRESS"))
        result = self.run_line("top", stream=Terminal)
        self.assertEqual(STILL_RUNNING, result.status)
        self.assertGreater(result.output.count("\x1b[2JADDRESS"), 1)

    def test_revert_rejects_a_malformed_target_a_future_revision_or_an_unrecorded_time(self):
        for state in ("", "0", "-1", "-5m", "soon", "9" * 30, "9" * 30 + "h", "0001-01-01"):
            self.assertIn("needs a revision", self.run_failing(f"revert k --to={state}", 128))
        self.assertIn("future revision", self.run_failing("revert k --to 99", 1))
        self.assertIn("time index", self.run_failing("revert k --to 1h", 1))
