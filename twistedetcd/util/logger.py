"""
The logger of every module. Its events are safe for any observer, including an embedding application's.

A field or an exception may hold a client's text, such as the name in a failed login. Twisted's observers and
Python's `logging` would write that as it is, so it could forge a line or control a terminal.
"""

import re
from typing import Any, Self, cast

from twisted.python.failure import Failure
from twisted.python.reflect import safe_str

from twisted import logger

_ORIGINALS_EVENT_KEY = "log_unescaped"  # The prefix keeps it out of a line's fields.
_CONTROL_CHARACTERS = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]")


class EscapedError(Exception):
    """
    Replaces a logged exception that has control characters. Its message is the escaped traceback.

    The failure keeps its ``type``, by which observers such as trial's select failures.
    """


class Logger(logger.Logger):  # noqa: TID251
    """A Twisted logger that replaces each unsafe field, or failure, with its escaped text."""

    def __get__(self, instance: object, owner: type | None = None) -> Self:
        # The source is the class, and never the instance.  Until logging begins, Twisted keeps the last 200
        # events, and an instance would keep its whole stopped member in memory.
        return cast(Self, super().__get__(None, owner))

    def emit(self, level: logger.LogLevel, format: str | None = None, **fields: object) -> None:
        escaped = {name: safe for name, value in fields.items() if (safe := _escape(value)) is not value}
        if escaped:
            fields |= {**escaped, _ORIGINALS_EVENT_KEY: {name: fields[name] for name in escaped}}
        super().emit(level, format, **fields)


def unescaped(event: logger.LogEvent) -> logger.LogEvent:
    """Return an event with its original fields, for an observer whose format has its own escaping."""
    originals = event.get(_ORIGINALS_EVENT_KEY)
    return event if originals is None else event | originals


def escape_control_characters(text: str) -> str:
    """Escape all control characters but tabs and newlines, so that a client's text stays text in a log."""
    return _CONTROL_CHARACTERS.sub(lambda match: f"\\x{ord(match[0]):02x}", text)


def escape_and_indent(text: str) -> str:
    """Escape control characters, and indent continuation lines, so that none can pass for an event."""
    return escape_control_characters(text).replace("\n", "\n\t")


def _escape(value: Any) -> Any:
    """Return a value itself if it is safe to print, and otherwise its replacement."""
    if isinstance(value, Failure):
        # Newlines pass: an application's exception often has several lines, and error trackers need its
        # frames.  So our own exceptions must quote a client's text.
        if not any(map(_CONTROL_CHARACTERS.search, _messages_in_chain(value.value))):
            return value
        return Failure(EscapedError(escape_and_indent(value.getTraceback())), value.type)
    if isinstance(value, bytes):  # A format prints their repr.
        return value
    text = safe_str(value)
    return value if _is_safe(text) else escape_and_indent(text)


def _is_safe(text: str) -> bool:
    return "\n" not in text and not _CONTROL_CHARACTERS.search(text)


def _messages_in_chain(error: Any) -> list[str]:
    """Return the messages of an exception and of its causes, all of which a traceback prints."""
    # Python's `traceback` module would raise for an exception with a careless ``__getattr__``.
    messages_by_id: dict[int, str] = {}
    while error is not None and id(error) not in messages_by_id:
        messages_by_id[id(error)] = safe_str(error)
        cause = getattr(error, "__cause__", None)  # A failure's value need not be an exception.
        error = getattr(error, "__context__", None) if cause is None else cause
    return list(messages_by_id.values())
