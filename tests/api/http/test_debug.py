"""The ``/debug/`` endpoints."""

import json
import sys

from tests.api.http.http_case import HTTPCase
from twistedetcd.api.http.routes import site


class DebugTests(HTTPCase):
    """The paths and variable names are etcd's."""

    def test_debug_vars_reports_raft_status_with_etcd_names(self) -> None:
        status = json.loads(self.fetch("/debug/vars").body)["raft.status"]
        self.assertEqual(("7", "7", "StateLeader"), (status["id"], status["lead"], status["raftState"]))
        self.assertEqual({"match", "next", "state"}, set(status["progress"]["7"]))
        self.assertEqual("StateReplicate", status["progress"]["7"]["state"])

    def test_pprof_is_served_only_when_enabled(self) -> None:
        """The path without a trailing slash redirects to the index."""
        for path in ("/debug/pprof", "/debug/pprof/"):
            self.assertEqual(404, self.fetch(path).status)
        self.site = site(self.running.member, self.running.clock, enable_pprof=True)
        for query in ("", "?a=b&c=%20"):
            response = self.fetch(f"/debug/pprof{query}")
            self.assertEqual(307, response.status)
            self.assertEqual(f"/debug/pprof/{query}".encode(), response.headers[b"Location"])
        self.assertIn(b"goroutine", self.fetch("/debug/pprof/").body)

    def test_command_line_is_reported_without_its_arguments(self) -> None:
        for name in ("argv", "orig_argv"):
            self.patch(sys, name, ["app.py", "--database=postgres://app:secret@db"])
        self.site = site(self.running.member, self.running.clock, enable_pprof=True)
        self.assertEqual(["app.py"], json.loads(self.fetch("/debug/vars").body)["cmdline"])
        self.assertEqual(b"app.py", self.fetch("/debug/pprof/cmdline").body)
