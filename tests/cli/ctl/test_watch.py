"""The output and error handling of ``watch``."""

import json
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred

from tests.cli.ctl import STILL_RUNNING, CtlCase
from twistedetcd.errors import StoppedError


class WatchTests(CtlCase):
    def put(self, key: bytes) -> None:
        """Put a key as another client."""
        self.running.put(key)

    def test_event_prints_type_then_previous_then_current_key_value(self) -> None:
        self.run_ok("put a/1 x")
        self.run_ok("put a/1 y")
        self.run_ok("del a/1")
        self.call_later(0.5, self.put, b"a/2")
        self.call_later(0.5, self.put, b"b")
        result = self.run_line("watch a/ --prefix --rev=3 --prev-kv")
        self.assertEqual(STILL_RUNNING, result.status)
        self.assertEqual("PUT\na/1\nx\na/1\ny\nDELETE\na/1\ny\na/1\n\nPUT\na/2\nv\n", result.output)

    def test_watch_json_uses_capitalized_field_names_like_etcdctl(self) -> None:
        self.run_ok("put a 1")
        document = json.loads(self.run_line("watch a --rev=1 -w json").output)
        self.assertEqual(["Header", "Events", "CompactRevision", "Canceled", "Created"], list(document))
        self.assertEqual("MQ==", document["Events"][0]["kv"]["value"])

    def test_command_after_separator_runs_with_the_event_in_its_environment(self) -> None:
        self.run_ok("put a '1 2'")
        result = self.run_line("watch a --rev=1 -- tell me --now")
        self.assertEqual((STILL_RUNNING, "PUT\na\n1 2\n"), result[:2])
        [(command, environ)] = self.process.programs
        self.assertEqual(["tell", "me", "--now"], command)
        expected = {"REVISION": "2", "EVENT_TYPE": '"PUT"', "KEY": '"a"', "VALUE": '"1 2"'}
        self.assertEqual(expected, {name.removeprefix("ETCD_WATCH_"): text for name, text in environ.items()})
        self.process.status = 3
        result = self.run_line("watch a --rev=1 -- tell")
        self.assertEqual((1, 'command ["tell"] error (exit status 3)\n'), (result.status, result.errors))

    def test_command_gets_the_revision_of_its_event_if_a_response_has_several(self) -> None:
        self.run_ok("put a 1")
        self.run_ok("put a 2")
        self.run_line("watch a --rev=1 -- tell")
        self.assertEqual(["2", "3"], [environ["ETCD_WATCH_REVISION"] for _, environ in self.process.programs])

    def test_environment_variables_set_watch_range_and_conflict_with_arguments(self) -> None:
        self.run_ok("put b 1")
        environ = {"ETCDCTL_WATCH_KEY": "a", "ETCDCTL_WATCH_RANGE_END": "c"}
        self.assertEqual("PUT\nb\n1\n", self.run_line("watch --rev=1", environ=environ).output)
        self.assertEqual(128, self.run_line("watch b --rev=1", environ=environ).status)

    def test_watch_from_compacted_revision_exits_with_status_5(self) -> None:
        for number in range(3):
            self.run_ok(f"put a {number}")
        self.run_ok("compaction 3")
        result = self.run_line("watch a --rev=1")
        self.assertEqual((5, ""), result[:2])
        reason = "watch was canceled (etcdserver: mvcc: required revision has been compacted)"
        self.assertEqual(f"{reason}\nError: watch is canceled by the server\n", result.errors)

    def test_watch_resumes_after_connection_loss_without_repeating_events(self) -> None:
        calls: list[Deferred[None]] = []
        original_open: Callable[..., Any] = self.process.channel.open

        def recording_open(*arguments: Any) -> Any:
            call = original_open(*arguments)
            calls.append(call.ended)
            return call

        self.patch(self.process.channel, "open", recording_open)
        self.run_ok("put a 1")
        self.call_later(1.0, lambda: calls[0].errback(StoppedError()))
        self.call_later(1.1, self.put, b"a")
        self.assertEqual("PUT\na\n1\nPUT\na\nv\n", self.run_line("watch a --rev=1").output)
        self.assertEqual(2, len(calls))

    def test_interactive_watch_executes_lines_and_reports_invalid_ones(self) -> None:
        self.run_ok("put a 1")
        self.process.lines = ["watch a --rev=1\n", "\n", "look\n", "progress\n", "watch b c --prefix\n"]
        result = self.run_line("watch -i")
        self.assertEqual((3, "PUT\na\n1\nprogress notify: 2\n"), result[:2])
        self.assertEqual(
            [
                "Invalid command:  (watch and progress supported)",
                "Invalid command look (only support watch)",
                "Invalid command watch b c --prefix (`range_end` and `--prefix` are mutually exclusive)",
                "Error: error reading watch request line: EOF",
            ],
            result.errors.splitlines(),
        )

    def test_watch_rejects_missing_key_and_conflicting_arguments(self) -> None:
        for line, reason in (
            ("watch", "bad number of arguments"),
            ("watch -- echo", "bad number of arguments"),
            ("watch a --", "bad number of arguments (found separator --, but no commands)"),
            ("watch a b --prefix", "`range_end` and `--prefix` are mutually exclusive"),
        ):
            self.assertEqual(reason, self.run_failing(line, 128), line)
