"""Log lines as etcd writes them."""

import io
import json
import os
import sys
from importlib import import_module
from typing import Any

from twisted.logger import (
    LegacyLogObserverWrapper,
    LogEvent,
    Logger,  # noqa: TID251  # These observers must also escape other libraries' events.
    LogLevel,
    LogPublisher,
    formatEvent,
    textFileLogObserver,
)
from twisted.logger._legacy import publishToNewObserver
from twisted.plugin import getPlugins
from twisted.python.failure import Failure
from twisted.python.log import textFromEventDict
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from twistedetcd.cli.daemon.logs import BufferedLogObserver, as_json_line, make_log_observer
from twistedetcd.interfaces import IBackendFactory
from twistedetcd.util.log_events import log_event, seconds


class LogLineTests(SynchronousTestCase):
    """Each event is written as one line."""

    def setUp(self) -> None:
        self.out = io.StringIO()

    def logger(self, level: str = "info", log_format: str = "json") -> Logger:
        """A logger whose events go through the observer only."""
        return Logger("room.module", observer=LogPublisher(make_log_observer(self.out, level, log_format)))

    def lines(self) -> list[dict[str, Any]]:
        """Return the written lines, parsed as JSON."""
        return [json.loads(line) for line in self.out.getvalue().splitlines()]

    def test_json_line_has_standard_fields_first_then_serializable_extras(self) -> None:
        self.logger().info("put {key} in {seconds}", key="a", seconds=0.5, many=3, good=True, other=object())
        [line] = self.lines()
        self.assertEqual(["level", "ts", "caller", "msg", "key", "seconds", "many", "good"], list(line))
        self.assertEqual(
            ["info", "room.module", "put a in 0.5"], [line["level"], line["caller"], line["msg"]]
        )
        self.assertRegex(line["ts"], r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z$")

    def test_json_line_has_no_spaces_after_separators(self) -> None:
        """Search patterns written for etcd's log must still match."""
        self.logger().warn("x", count=3, names=["a", "b"])
        self.assertIn('{"level":"warn","ts":"', self.out.getvalue())
        self.assertIn(',"msg":"x","count":3,"names":["a","b"]}\n', self.out.getvalue())

    def test_unloadable_plugin_is_logged_once_with_file_and_reason(self) -> None:
        directory = self.mktemp()
        package = os.path.join(directory, "plugins_of_others")
        os.makedirs(package)
        for name, text in {"__init__.py": "", "other.py": "import notthere\n"}.items():
            with open(os.path.join(package, name), "w") as file:
                file.write(text)
        self.patch(sys, "path", [directory, *sys.path])
        plugins = import_module("plugins_of_others")
        self.addCleanup(sys.modules.pop, "plugins_of_others")
        observe = make_log_observer(self.out, "info", "json")
        with captured_logs() as events:
            for _ in range(3):
                self.assertEqual([], list(getPlugins(IBackendFactory, plugins)))
        self.flushLoggedErrors(ImportError)
        for event in events:
            observe(event)
        [line] = self.lines()
        self.assertEqual("warn", line["level"])
        self.assertIn("other.py: No module named 'notthere'", line["msg"])

    def test_timestamps_are_utc_with_microseconds(self) -> None:
        line = as_json_line({"log_time": 1700000000.25, "log_level": LogLevel.info, "log_format": "x"})
        self.assertEqual("2023-11-14T22:13:20.250000Z", json.loads(line)["ts"])

    def test_event_fields_cannot_overwrite_standard_fields(self) -> None:
        self.logger().info("text", msg="other", ts="other", caller="other")
        [line] = self.lines()
        self.assertEqual(["info", "room.module", "text"], [line["level"], line["caller"], line["msg"]])
        self.assertNotEqual("other", line["ts"])

    def test_log_level_hides_lower_levels_and_critical_is_named_fatal(self) -> None:
        expected = {
            "debug": ["debug", "info", "warn", "error", "fatal"],
            "info": ["info", "warn", "error", "fatal"],
            "warn": ["warn", "error", "fatal"],
            "error": ["error", "fatal"],
            "dpanic": ["fatal"],
            "panic": ["fatal"],
            "fatal": ["fatal"],
        }
        for level, visible_levels in expected.items():
            self.out = io.StringIO()
            logger = self.logger(level)
            for emit in (logger.debug, logger.info, logger.warn, logger.error, logger.critical):
                emit("x")
            self.assertEqual(visible_levels, [line["level"] for line in self.lines()], level)

    def test_failure_is_logged_as_one_line_with_its_traceback(self) -> None:
        try:
            raise ZeroDivisionError("by nought")
        except ZeroDivisionError:
            self.logger().failure("It broke", Failure())
        [line] = self.lines()
        self.assertEqual("error", line["level"])  # fatal is reserved for errors that stop the member
        self.assertTrue(line["msg"].startswith("It broke\nTraceback"), line["msg"])
        self.assertIn("ZeroDivisionError: by nought", line["msg"])

    def test_log_event_keeps_message_verbatim_and_hyphenates_field_names(self) -> None:
        log_event(
            self.logger().info,
            "added member",
            added_peer_id="8e9",
            added_peer_peer_urls=["http://a", "http://b"],
        )
        [line] = self.lines()
        self.assertEqual("added member", line["msg"])
        self.assertEqual(
            ("8e9", ["http://a", "http://b"]), (line["added-peer-id"], line["added-peer-peer-urls"])
        )

    def test_standard_twisted_formatting_shows_log_fields_as_key_value_pairs(self) -> None:
        events: list[LogEvent] = []
        log = Logger("room", observer=events.append)
        log_event(log.info, "added member", added_peer_id="{x}", took=seconds(0.25))
        self.assertEqual(
            ["added member added_peer_id={x} took=0.25s"], [formatEvent(event) for event in events]
        )

    def test_twisted_info_events_appear_only_at_debug_level(self) -> None:
        messages = {}
        for level in ("debug", "info", "error"):
            self.out = io.StringIO()
            publisher = LogPublisher(make_log_observer(self.out, level, "json"))
            for namespace in ("twisted.scripts.x", "twisted.web.client._HTTP11ClientFactory"):
                log = Logger(namespace, observer=publisher)
                log.info("twistd {version} starting up", version="26")
                log.error("Something else")
            messages[level] = [line["msg"] for line in self.lines()]
            self.assertTrue(all(set(line) == {"level", "ts", "caller", "msg"} for line in self.lines()))
        self.assertEqual(["Something else"] * 2, messages["info"])
        self.assertEqual(["Something else"] * 2, messages["error"])
        self.assertEqual(["twistd 26 starting up", "Something else"] * 2, messages["debug"])

    def test_twisted_port_opened_and_closed_messages_are_logged_only_at_debug_level(self) -> None:
        texts = ("Site (TLS) starting on 2379", "(TCP Port 2379 Closed)", "a plugin is starting")
        for level, expected in (("info", 1), ("debug", 3)):
            self.out = io.StringIO()
            publisher = LogPublisher(make_log_observer(self.out, level, "json"))
            for text in texts:
                publishToNewObserver(
                    publisher, {"message": (text,), "time": 0.0, "isError": 0}, textFromEventDict
                )
            self.assertEqual(list(texts[-expected:]), [line["msg"] for line in self.lines()])

    def test_console_format_is_tab_separated_with_fields_last(self) -> None:
        self.logger(log_format="console").info("hello {name}", name="you")
        self.logger(log_format="console").info("bye")
        first, second = self.out.getvalue().splitlines()
        self.assertRegex(first, r'^\d{4}-\S+Z\tinfo\troom\.module\thello you\t\{"name": "you"\}$')
        self.assertRegex(second, r"^\d{4}-\S+Z\tinfo\troom\.module\tbye$")

    def test_client_text_cannot_inject_log_lines_or_control_characters(self) -> None:
        texts = ("a\nlevel\tb", "\x1b[2J", "\r\n{oops", "\udcff\u2028\x9b", "%s {0!r} {}", "\0\x7f", '"}\n{"')
        for log_format in ("json", "console"):
            for text in texts:
                self.out = io.StringIO()
                self.logger(log_format=log_format).warn("refused: {reason}", reason=text)
                written = self.out.getvalue()
                self.assertEqual(
                    1, len([line for line in written.split("\n") if line[:1] not in ("", "\t")]), text
                )
                self.assertNotRegex(written, "[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028]")
                written.encode()

    def test_client_text_cannot_inject_lines_or_control_characters_into_twistds_log(self) -> None:
        observer = BufferedLogObserver("twistd", textFileLogObserver(self.out))
        observer.buffer.start()
        log, text = Logger("room", observer=observer), "ann\x1b[2K\r{0}\nforged"
        log.warn("refused: {name}", name=text)
        log.failure("failed", Failure(ValueError(text)))
        log.failure("failed", Failure(ValueError("harmless")))
        observer.buffer.close(60)
        written = self.out.getvalue()
        self.assertEqual(2, written.count("ann\\x1b[2K\\x0d{0}\n\tforged"), written)
        self.assertNotRegex(written, "[\x1b\r]")
        self.assertIn("ValueError: harmless", written)

    def test_fields_added_by_legacy_observers_are_omitted(self) -> None:
        legacy_first = LogPublisher(
            LegacyLogObserverWrapper(lambda event: None), make_log_observer(self.out, "info", "json")
        )
        Logger("room", observer=legacy_first).info("it {what}", what="starts")
        [line] = self.lines()
        self.assertEqual({"level", "ts", "caller", "msg", "what"}, set(line))
        self.assertEqual("it starts", line["msg"])

    def test_each_log_line_is_flushed_immediately(self) -> None:
        flushed: list[str] = []
        self.out.flush = lambda: flushed.append(self.out.getvalue())  # type: ignore[method-assign]
        self.logger().info("one")
        self.assertEqual([self.out.getvalue()], flushed)
