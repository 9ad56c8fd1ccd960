"""Log observers: etcd's JSON and console formats, the ``--log-level`` filter, and buffered outputs."""

import json
import os
import re
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Any, TextIO

from twisted.logger import (
    FilteringLogObserver,
    ILogFilterPredicate,
    ILogObserver,
    LogEvent,
    LogLevel,
    LogLevelFilterPredicate,
    PredicateResult,
    eventAsText,
    formatEvent,
    formatEventAsClassicLogText,
)
from zope.interface import implementer

from twistedetcd.cli.daemon.journal import is_journal, with_priority
from twistedetcd.util.log_buffer import LogBuffer, write_all
from twistedetcd.util.log_events import ETCD_MESSAGE_EVENT_KEY, format_event_safely
from twistedetcd.util.logger import escape_and_indent, unescaped

_LOG_LEVEL_BY_NAME = {
    "debug": LogLevel.debug,
    "info": LogLevel.info,
    "warn": LogLevel.warn,
    "error": LogLevel.error,
    "dpanic": LogLevel.critical,
    "panic": LogLevel.critical,
    "fatal": LogLevel.critical,
}
# An explicit critical event means that the member stops.
_EXPLICIT_EVENT_LEVEL_RENAMES = {"critical": "fatal"}
# Twisted logs every failure as critical, even a survivable one.
_FAILURE_EVENT_LEVEL_RENAMES = {"critical": "error"}
_TWISTED_NAMESPACE = "twisted"  # only its warnings and errors matter to operators
_LISTENING_PORT_LOG_PATTERN = re.compile(r".* starting on .*|\(.* Port .* Closed\)")
"""Twisted's port messages, matched by text because legacy log events have no namespace."""
_TWISTED_PLUGIN_MODULE_PATH = os.path.join("twisted", "plugin.py")
# What `twisted.python.log` adds to every event.
_LEGACY_LOG_EVENT_KEYS = {"format", "isError", "system", "time", "why"}
_EVENT_MEMORY_OVERHEAD_BYTES = 1024  # the memory of an event, apart from its text


class BufferedLogOutput:
    """Writes text to a stream or a log file, and never blocks once its ``buffer`` has started."""

    def __init__(self, name: str, output_stream: Any) -> None:
        self._output_stream = output_stream
        self.is_journal = is_journal(output_stream)
        try:
            self.buffer = LogBuffer(name, partial(write_all, output_stream.fileno()))
        except AttributeError, OSError:  # a file that rotates, or a stream in memory
            self.buffer = LogBuffer(name, self._write_lines)

    def _write_lines(self, lines: Sequence[bytes]) -> None:
        self._output_stream.write(b"".join(lines).decode())
        self._output_stream.flush()

    def write(self, text: str) -> None:
        """Queue one line."""
        line = text.encode(errors="backslashreplace")
        self.buffer.put(line, len(line))

    def flush(self) -> None:
        """Do nothing: the buffer writes each line as soon as it can."""


@implementer(ILogObserver)
class BufferedLogObserver:
    """
    Passes events to another observer through ``buffer``.  Twisted requires observers to be thread-safe.

    In each event that the observer gets, ``log_format`` holds the finished message instead of a template.
    """

    def __init__(self, name: str, wrapped: ILogObserver) -> None:
        self._wrapped_observer = wrapped
        self.buffer = LogBuffer(name, self._forward_events)

    def _forward_events(self, events: Sequence[LogEvent]) -> None:
        for event in events:
            self._wrapped_observer(event)

    def __call__(self, event: LogEvent) -> None:
        # The text is fixed now, because the objects that it describes may change or be unsafe in a thread.
        text, failure = format_event_safely(event)
        formatted = {**event, "log_format": text.replace("{", "{{").replace("}", "}}")}
        if failure is None:
            formatted.pop("log_failure", None)
        self.buffer.put(
            formatted, _EVENT_MEMORY_OVERHEAD_BYTES + len(formatEventAsClassicLogText(formatted) or "")
        )


@implementer(ILogObserver)
class _LineWritingObserver:
    def __init__(self, output_stream: TextIO | BufferedLogOutput, as_json: bool) -> None:
        self._output_stream = output_stream
        self._format_event_as_line = as_json_line if as_json else as_console_line
        self._is_journal = isinstance(output_stream, BufferedLogOutput) and output_stream.is_journal

    def __call__(self, event: LogEvent) -> None:
        line = self._format_event_as_line(event)
        self._output_stream.write(with_priority(line, _level_name(event)) if self._is_journal else line)
        self._output_stream.flush()


def as_json_line(event: LogEvent) -> str:
    """Format an event as etcd's logger would: level, ts, caller and msg, then the event's own fields."""
    event = unescaped(event)
    standard = _standard_log_fields(event)
    fields = {name: value for name, value in _structured_log_fields(event) if name not in standard}
    return json.dumps(standard | fields, separators=(",", ":")) + "\n"


def as_console_line(event: LogEvent) -> str:
    """
    Format an event in etcd's console format: tab-separated columns, then the fields as JSON.

    To prevent log injection, control characters are escaped and continuation lines are indented.
    """
    event = unescaped(event)
    standard = _standard_log_fields(event)
    text = escape_and_indent(standard["msg"])
    fields = {name: value for name, value in _structured_log_fields(event) if name not in standard}
    parts = [standard["ts"], standard["level"], standard["caller"], text]
    return "\t".join([*parts, json.dumps(fields)] if fields else parts) + "\n"


def _level_name(event: LogEvent) -> str:
    level: str = event.get("log_level", LogLevel.info).name
    is_failure = "log_failure" in event or event.get("isError")
    return (_FAILURE_EVENT_LEVEL_RENAMES if is_failure else _EXPLICIT_EVENT_LEVEL_RENAMES).get(level, level)


def _standard_log_fields(event: LogEvent) -> dict[str, str]:
    if "log_failure" in event:
        message = eventAsText(event, includeTimestamp=False, includeSystem=False)  # with its traceback
    else:
        message = event.get(ETCD_MESSAGE_EVENT_KEY) or formatEvent(event)
    return {
        "level": _level_name(event),
        "ts": datetime.fromtimestamp(event["log_time"], UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ"),
        "caller": event.get("log_namespace", ""),
        "msg": message,
    }


def _structured_log_fields(event: LogEvent) -> Iterator[tuple[str, object]]:
    """Yield an event's structured fields, with hyphenated names as in etcd."""
    if event.get("log_namespace", "").startswith(_TWISTED_NAMESPACE + "."):
        return  # Twisted's own fields only repeat the message
    for name, value in event.items():
        if name.startswith("log_") or name in _LEGACY_LOG_EVENT_KEYS or name == ETCD_MESSAGE_EVENT_KEY:
            continue
        is_string_list = isinstance(value, list) and all(isinstance(item, str) for item in value)
        if is_string_list or isinstance(value, str | int | float):
            yield name.replace("_", "-"), value


@implementer(ILogFilterPredicate)
class _ListeningPortLogFilter:
    """Filters out Twisted's messages about ports opening and closing."""

    def __call__(self, event: LogEvent) -> Any:
        legacy = event.get("log_namespace") == "log_legacy" and not event.get("isError")
        is_port = legacy and _LISTENING_PORT_LOG_PATTERN.fullmatch(formatEvent(event)) is not None
        return PredicateResult.no if is_port else PredicateResult.maybe


@implementer(ILogObserver)
class _PluginErrorDeduplicator:
    """
    Logs a single warning for each plugin that cannot be loaded.

    Twisted would log an unhandled error with a traceback on every plugin lookup.
    """

    def __init__(self, wrapped: ILogObserver) -> None:
        self._wrapped_observer = wrapped
        self._logged_plugin_errors: set[str] = set()

    def __call__(self, event: LogEvent) -> None:
        failure = event.get("failure")  # set by the legacy logging API
        frames = getattr(failure, "frames", [])
        if failure is None or not frames or not frames[0][1].endswith(_TWISTED_PLUGIN_MODULE_PATH):
            self._wrapped_observer(event)
            return
        text = f"skipped a plugin that cannot be loaded, {frames[-1][1]}: {failure.getErrorMessage()}"
        if text not in self._logged_plugin_errors:
            self._logged_plugin_errors.add(text)
            warning = {
                "log_level": LogLevel.warn,
                "log_namespace": "twisted.plugin",
                ETCD_MESSAGE_EVENT_KEY: text,
            }
            self._wrapped_observer({"log_time": event["log_time"], **warning})


def make_log_observer(out: TextIO | BufferedLogOutput, level: str, log_format: str) -> ILogObserver:
    """
    Return a log observer for the whole process.

    Args:
        out: The output stream, flushed after each line.
        level: The minimum level, ``debug`` to ``fatal``.
        log_format: ``json`` or ``console``.
    """
    lines = _LineWritingObserver(out, log_format == "json")
    level_filter = LogLevelFilterPredicate(defaultLogLevel=_LOG_LEVEL_BY_NAME[level])
    if level != "info":
        return _PluginErrorDeduplicator(FilteringLogObserver(lines, [level_filter]))
    level_filter.setLogLevelForNamespace(_TWISTED_NAMESPACE, LogLevel.warn)
    return _PluginErrorDeduplicator(FilteringLogObserver(lines, [_ListeningPortLogFilter(), level_filter]))
