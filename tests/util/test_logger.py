"""Text from a client stays text in any observer's output, and the JSON format still has the original."""

import io
import json
import logging

from twisted.logger import STDLibLogObserver, formatEvent, textFileLogObserver
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cli.daemon.logs import as_json_line
from twistedetcd.util.logger import Logger

TEXTS = ("ann\nforged", "ann\x1b[2K\r\nforged", "{0}\u2028forged", "\udcff\x9b\0forged")


class ResponseError(Exception):
    """Looks attributes up in a response, and so raises `KeyError` for an unknown one."""

    def __getattr__(self, name):
        return {"status": 500}[name]


def caused_by(cause):
    error = RuntimeError("harmless")
    error.__cause__ = cause
    return error


class LoggerTests(SynchronousTestCase):
    def setUp(self):
        self.events = []
        self.log = Logger("test", observer=self.events.append)

    def assert_safe_in_common_observers(self, event):
        out = io.StringIO()
        textFileLogObserver(out)(event)
        observer = STDLibLogObserver(self.id())
        observer.logger.handlers, observer.logger.propagate = [logging.StreamHandler(out)], False
        observer(event)
        self.assertGreaterEqual(out.getvalue().count("forged"), 2)
        self.assertNotRegex(out.getvalue(), "\nforged|[\0\x1b\r\x9b\u2028\udcff]")

    def test_field_cannot_forge_a_line_or_control_a_terminal(self):
        for text in TEXTS:
            for value in (text, ValueError(text)):
                self.log.warn("refused {name}", name=value)
                self.assert_safe_in_common_observers(self.events.pop())

    def test_control_characters_in_a_traceback_cannot_forge_a_line_or_control_a_terminal(self):
        for text in TEXTS[1:]:
            for error in (ValueError(text), caused_by(ValueError(text))):
                self.log.failure("failed, {word}", Failure(error), word="forged")
                self.assert_safe_in_common_observers(self.events.pop())

    def test_escaped_failure_keeps_its_type_for_observers_that_select_by_it(self):
        """trial's ``flushLoggedErrors`` does."""
        self.log.failure("failed", Failure(ValueError("\x1b[31mred")))
        self.assertIs(ValueError, self.events[0]["log_failure"].check(ValueError))

    def test_exception_with_several_lines_reaches_observers_unchanged(self):
        """Error trackers need the exception itself, with its frames."""
        error = ValueError("1 validation error\nname")
        for failure in (Failure(error), Failure(caused_by(error))):
            self.log.failure("failed", failure)
            self.assertIs(failure, self.events.pop()["log_failure"])

    def test_logging_an_unusual_failure_does_not_raise(self):
        own_cause = RuntimeError()
        own_cause.__cause__ = own_cause
        for failure in (Failure("no exception"), Failure(ResponseError()), Failure(own_cause)):
            self.log.failure("failed", failure)
            self.assertIs(failure, self.events.pop()["log_failure"])

    def test_harmless_fields_and_failures_reach_observers_unchanged(self):
        error = ValueError("tab\there")
        failure = Failure(error)
        self.log.failure("{error} {id:x}", failure, error=error, id=255)
        [event] = self.events
        self.assertIs(error, event["error"])
        self.assertIs(failure, event["log_failure"])
        self.assertEqual("tab\there ff", formatEvent(event))

    def test_escaped_event_keeps_its_format_for_programs_that_match_it(self):
        self.log.warn("refused {name} {id:x}", name="a\rb", id=255)
        [event] = self.events
        self.assertEqual("refused {name} {id:x}", event["log_format"])
        self.assertEqual("refused a\\x0db ff", formatEvent(event))

    def test_json_format_has_the_original_text(self):
        for text in TEXTS:
            self.log.warn("refused {name}: {error}", name=text, error=ValueError(text))
            line = json.loads(as_json_line(self.events.pop()))
            del line["ts"]
            expected = {"level": "warn", "caller": "test", "msg": f"refused {text}: {text}", "name": text}
            self.assertEqual(expected, line)

    def test_json_format_has_the_original_traceback(self):
        failure = Failure(ValueError("a\r\nb"))
        self.log.failure("failed", failure)
        self.assertEqual(f"failed\n{failure.getTraceback()}", json.loads(as_json_line(self.events[0]))["msg"])
