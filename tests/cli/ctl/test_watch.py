"""``watch``: what it shows, and what it survives."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred

from tests.cli.ctl import RUNS_ON, CtlCase
from twistedetcd.errors import StoppedError


class WatchTests(CtlCase):
    """Changes as they come."""

    def put(self, key: bytes) -> None:
        """Put a key, from somewhere else."""
        self.running.put(key)

    def test_simple(self) -> None:
        """An event is its kind, then what was there before if that is wanted, then the key."""
        self.done("put a/1 x")
        self.done("put a/1 y")
        self.done("del a/1")
        self.later(0.5, self.put, b"a/2")
        self.later(0.5, self.put, b"b")
        told = self.run_line("watch a/ --prefix --rev=3 --prev-kv")
        self.assertEqual(RUNS_ON, told.status)
        self.assertEqual("PUT\na/1\nx\na/1\ny\nDELETE\na/1\ny\na/1\n\nPUT\na/2\nv\n", told.output)

    def test_json(self) -> None:
        """The structure of etcd's client, whose names begin with capitals."""
        self.done("put a 1")
        shown = json.loads(self.run_line("watch a --rev=1 -w json").output)
        self.assertEqual(["Header", "Events", "CompactRevision", "Canceled", "Created"], list(shown))
        self.assertEqual("MQ==", shown["Events"][0]["kv"]["value"])

    def test_program(self) -> None:
        """A program behind two hyphens is run at each event, which its environment describes."""
        self.done("put a '1 2'")
        told = self.run_line("watch a --rev=1 -- tell me --now")
        self.assertEqual((RUNS_ON, "PUT\na\n1 2\n"), told[:2])
        [(command, environ)] = self.inside.programs
        self.assertEqual(["tell", "me", "--now"], command)
        expected = {"REVISION": "2", "EVENT_TYPE": '"PUT"', "KEY": '"a"', "VALUE": '"1 2"'}
        self.assertEqual(expected, {name.removeprefix("ETCD_WATCH_"): text for name, text in environ.items()})
        self.inside.status = 3
        told = self.run_line("watch a --rev=1 -- tell")
        self.assertEqual((1, 'command ["tell"] error (exit status 3)\n'), (told.status, told.errors))

    def test_environment(self) -> None:
        """Variables may name the keys, if nothing else does."""
        self.done("put b 1")
        environ = {"ETCDCTL_WATCH_KEY": "a", "ETCDCTL_WATCH_RANGE_END": "c"}
        self.assertEqual("PUT\nb\n1\n", self.run_line("watch --rev=1", environ=environ).output)
        self.assertEqual(128, self.run_line("watch b --rev=1", environ=environ).status)

    def test_compacted(self) -> None:
        """A watch of what is not known any more is over, by status 5."""
        for number in range(3):
            self.done(f"put a {number}")
        self.done("compaction 3")
        told = self.run_line("watch a --rev=1")
        self.assertEqual((5, ""), told[:2])
        reason = "watch was canceled (etcdserver: mvcc: required revision has been compacted)"
        self.assertEqual(f"{reason}\nError: watch is canceled by the server\n", told.errors)

    def test_connection_lost(self) -> None:
        """The watch begins again where it was: each event is shown once."""
        calls: list[Deferred[None]] = []
        begin: Callable[..., Any] = self.inside.channel.open

        def begun(*arguments: Any) -> Any:
            call = begin(*arguments)
            calls.append(call.ended)
            return call

        self.patch(self.inside.channel, "open", begun)
        self.done("put a 1")
        self.later(1.0, lambda: calls[0].errback(StoppedError()))
        self.later(1.1, self.put, b"a")
        self.assertEqual("PUT\na\n1\nPUT\na\nv\n", self.run_line("watch a --rev=1").output)
        self.assertEqual(2, len(calls))

    def test_interactive(self) -> None:
        """Lines begin watches and ask for progress; what is none of both is told, and the end ends it."""
        self.done("put a 1")
        self.inside.lines = ["watch a --rev=1\n", "\n", "look\n", "progress\n", "watch b c --prefix\n"]
        told = self.run_line("watch -i")
        self.assertEqual((3, "PUT\na\n1\nprogress notify: 2\n"), told[:2])
        self.assertEqual(
            [
                "Invalid command:  (watch and progress supported)",
                "Invalid command look (only support watch)",
                "Invalid command watch b c --prefix (`range_end` and `--prefix` are mutually exclusive)",
                "Error: error reading watch request line: EOF",
            ],
            told.errors.splitlines(),
        )

    def test_refused(self) -> None:
        """The words must name a key, or two."""
        for line, reason in (
            ("watch", "bad number of arguments"),
            ("watch -- echo", "bad number of arguments"),
            ("watch a --", "bad number of arguments (found separator --, but no commands)"),
            ("watch a b --prefix", "`range_end` and `--prefix` are mutually exclusive"),
        ):
            self.assertEqual(reason, self.refused(line, 128), line)
