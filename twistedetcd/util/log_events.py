"""
Structured logging with etcd's message texts, which operators and their tools match.

As in etcd, JSON output has a fixed message and separate fields.  Text logs such as ``twistd.log`` append the
fields to the message.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from twisted.logger import LogEvent, formatEvent
from twisted.python.failure import Failure

from twistedetcd.util.logger import escape_control_characters, unescaped

ETCD_MESSAGE_EVENT_KEY = "etcd_message"
"""The log event key that holds the message without its fields."""
ROUTINE_EVENT_KEY = "log_is_routine"
"""The log event key that `routine` sets.  Its prefix keeps it out of a line's fields."""


def format_event_safely(event: LogEvent) -> tuple[str, Failure | None]:
    """
    Return an event's escaped text, and its failure, for a log whose lines another library writes.

    That library would print a traceback as it is, so one that needs escaping becomes part of the text.
    """
    text, failure = formatEvent(unescaped(event)), event.get("log_failure")
    if failure is not None and escape_control_characters(traceback := failure.getTraceback()) != traceback:
        text, failure = f"{text}\n{traceback}", None
    return escape_control_characters(text), failure


def routine(warn: Callable[..., None]) -> Callable[..., None]:
    """
    Return a variant of a logger's ``warn`` for an event that healthy members and clients have too.

    A server's log has it as a warning, as etcd's does.  In `logging` it is information, because Python prints
    every warning of a library.  If the condition matters when it lasts, another warning must report that.
    """
    return partial(warn, **{ROUTINE_EVENT_KEY: True})


def log_event(emit: Callable[..., None], message_text: str, **details: object) -> None:
    """
    Log a fixed message with structured fields.

    Args:
        emit: The `twisted.logger.Logger` method for the desired level.
        message_text: The message, exactly as etcd logs it; must not contain braces.
        details: The fields, named with underscores where etcd uses hyphens.
    """
    field_formats = "".join(f" {name}={{{name}}}" for name in details)
    emit(message_text + field_formats, **{ETCD_MESSAGE_EVENT_KEY: message_text}, **details)


def format_host_port(host: str, port: int) -> str:
    """Format ``host:port``, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def format_address(address: Any) -> str:
    """Format a connection's remote address as etcd logs it: ``host:port``, or ``@`` for a Unix socket."""
    return format_host_port(address.host, address.port) if hasattr(address, "host") else "@"


def client_address(call: object) -> str:
    """Return the address of a call's client, or an empty string for a request from within the process."""
    peer = getattr(getattr(call, "connection", None), "peer", None)
    return "" if peer is None else format_address(peer)


def seconds(value: float) -> str:
    """Format a duration for logging, such as ``1.5s``."""
    return f"{value:.6g}s"
