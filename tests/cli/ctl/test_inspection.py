"""The commands ``history``, ``diff``, ``revert``, ``du`` and ``top``."""

import json

from tests.cli.ctl import RUNS_ON, CtlCase, Terminal


class InspectionTests(CtlCase):
    def setUp(self):
        super().setUp()
        for line in ("put /a/x 1", "put /a/y 'two\nlines'", "del /a/ --prefix"):
            self.running.pump(2)
            self.done(line)

    def test_history(self):
        """Each change takes one line, and its time can be passed to other commands."""
        rows = [line.split() for line in self.done("history /a/y").splitlines()[1:]]
        time, _ = (row.pop(1) for row in rows)
        self.assertEqual([["3", "PUT", "/a/y", r'"two\nlines"'], ["4", "DELETE", "/a/y"]], rows)
        self.assertEqual(
            "deleted /a/x\n  - 1\nFrom revision 3 to 4: 0 added, 0 changed, 1 deleted.\n",
            self.done(f"diff /a/x --from {time}"),
        )

    def test_revert(self):
        """The plan writes nothing.  Its command has no age or password, and keeps later writes."""
        command = self.done("revert /a/ --prefix --to 1s --user=root:secret").splitlines()[-1]
        confirm = "revert /a/ --prefix --unchanged-since 4 --to 3 --yes"
        self.assertEqual(f"  etcdctl --user=root {confirm}", command)
        self.assertEqual("", self.done("get /a/ --prefix"))
        self.done("put /a/y newer")
        result = self.run_line(confirm)
        self.assertEqual(1, result.status)
        self.assertRegex(result.output, "^conflict /a/y.*\nReverted 1 key ")
        self.assertEqual("/a/x\n1\n/a/y\nnewer\n", self.done("get /a/ --prefix"))

    def test_json(self):
        """Each command prints one JSON document."""
        for line, field, count in (
            ("history /a/x", "changes", 2),
            ("diff '' --prefix --from 1 --to 3", "differences", 2),
            ("revert /a/x --to 2", "writes", 1),
            ("du --depth 2", "rows", 3),
            ("top", "clients", 1),
        ):
            self.assertEqual(count, len(json.loads(self.done(f"{line} -w json"))[field]), line)

    def test_du(self):
        """Deleted keys count as history."""
        self.assertEqual("0     0 B   50 B     /a/", self.done("du").splitlines()[1])

    def test_top(self):
        """``top`` prints one sample in a pipe, and redraws on a terminal."""
        self.assertEqual(1, self.done("top").count("ADDRESS"))
        result = self.run_line("top", stream=Terminal)
        self.assertEqual(RUNS_ON, result.status)
        self.assertGreater(result.output.count("\x1b[2JADDRESS"), 1)

    def test_invalid_states(self):
        """A malformed, future or unindexed state is refused with a reason."""
        for state in ("", "0", "-1", "-5m", "soon", "9" * 30, "9" * 30 + "h", "0001-01-01"):
            self.assertIn("needs a revision", self.refused(f"revert k --to={state}", 128))
        self.assertIn("future revision", self.refused("revert k --to 99", 1))
        self.assertIn("time index", self.refused("revert k --to 1h", 1))
