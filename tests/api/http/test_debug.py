"""What a process tells of itself below ``/debug/``."""

from __future__ import annotations

import json
import sys

from tests.api.http.test_routes import HTTPCase
from twistedetcd.api.http.routes import site


class DebugTests(HTTPCase):
    """Etcd's paths, and the names in its numbers."""

    def test_numbers(self) -> None:
        """Raft's state has etcd's words, for the member itself and for each that it leads."""
        status = json.loads(self.fetch("/debug/vars").body)["raft.status"]
        self.assertEqual(("7", "7", "StateLeader"), (status["id"], status["lead"], status["raftState"]))
        self.assertEqual({"match", "next", "state"}, set(status["progress"]["7"]))
        self.assertEqual("StateReplicate", status["progress"]["7"]["state"])

    def test_profiles(self) -> None:
        """They are there if wanted; who forgets the last slash is sent to the list of them."""
        for path in ("/debug/pprof", "/debug/pprof/"):
            self.assertEqual(404, self.fetch(path).status)
        self.site = site(self.running.member, self.running.clock, profiles=True)
        for query in ("", "?a=b&c=%20"):
            answer = self.fetch(f"/debug/pprof{query}")
            self.assertEqual(307, answer.status)
            self.assertEqual(f"/debug/pprof/{query}".encode(), answer.headers[b"Location"])
        self.assertIn(b"goroutine", self.fetch("/debug/pprof/").body)

    def test_command(self) -> None:
        """It is told as it was typed, without Python, and without what was added for twistd."""
        self.patch(sys, "argv", ["/bin/twistedetcd", "-n", "etcd", "--name=a"])
        self.site = site(self.running.member, self.running.clock, profiles=True)
        for before, typed in ((["python3", "-I"], ["/bin/twistedetcd", "--name=a"]), ([], ["a", "b"])):
            self.patch(sys, "orig_argv", [*before, *typed])
            self.assertEqual(typed, json.loads(self.fetch("/debug/vars").body)["cmdline"])
            self.assertEqual("\0".join(typed).encode(), self.fetch("/debug/pprof/cmdline").body)
