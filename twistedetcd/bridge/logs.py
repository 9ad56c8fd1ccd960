"""Passes the log events of the background threads to Python's `logging`, under the name ``twistedetcd``."""

import logging
from threading import current_thread
from typing import Any

from twisted.logger import ILogObserver, LogEvent, LogLevel, globalLogPublisher
from zope.interface import provider

from twistedetcd.util.log_events import ROUTINE_EVENT_KEY, format_event_safely

ROOT_LOGGER_NAME = "twistedetcd"
_LEVELS = {
    LogLevel.debug: logging.DEBUG,
    LogLevel.info: logging.INFO,
    LogLevel.warn: logging.WARNING,
    LogLevel.error: logging.ERROR,
    LogLevel.critical: logging.CRITICAL,
}


def is_background_thread() -> bool:
    """Return whether the caller runs in a thread of a client or a member."""
    return current_thread().name.startswith("twistedetcd ")


def forward_logs_to_logging() -> None:
    """Start forwarding.  Further calls do nothing, and Twisted's other observers are unaffected."""
    globalLogPublisher.addObserver(_forward_event)


@provider(ILogObserver)
def _forward_event(event: LogEvent) -> None:
    if not is_background_thread():  # the event belongs to the application's own use of Twisted
        return
    if "log_io" in event:  # Twisted has redirected stderr to its log, so this is a handler's own output.
        return
    name, level = event.get("log_namespace", ""), _LEVELS[event.get("log_level", LogLevel.info)]
    if name.partition(".")[0] != ROOT_LOGGER_NAME:
        name, level = f"{ROOT_LOGGER_NAME}.twisted", level if level >= logging.WARNING else logging.DEBUG
    elif ROUTINE_EVENT_KEY in event:
        level = logging.INFO
    logger = logging.getLogger(name)
    if level == logging.CRITICAL and not logger.hasHandlers():  # Twisted prints it, and Python would too.
        return
    if logger.isEnabledFor(level):
        text, failure = format_event_safely(event)
        exc_info: Any = failure and (failure.type, failure.value, failure.getTracebackObject())
        # As in Twisted's logs, continuation lines are indented, so that none can pass for an event.
        logger.log(level, "%s", text.replace("\n", "\n\t"), exc_info=exc_info)
