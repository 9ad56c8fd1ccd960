"""Passes the log events of the background threads to Python's `logging`, under the name ``twistedetcd``."""

from __future__ import annotations

import logging
from threading import current_thread

from twisted.logger import ILogObserver, LogEvent, LogLevel, formatEvent, globalLogPublisher
from zope.interface import provider

ROOT_LOGGER_NAME = "twistedetcd"
_SERVICE_LOGGER_NAME = "twistedetcd.service"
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
    name, level = event.get("log_namespace", ""), _LEVELS[event.get("log_level", LogLevel.info)]
    if name.partition(".")[0] != ROOT_LOGGER_NAME:
        name, level = f"{ROOT_LOGGER_NAME}.twisted", level if level >= logging.WARNING else logging.DEBUG
    logger = logging.getLogger(name)
    # Without handlers, Python prints every warning.  Limit that to the service's, such as why a start waits.
    # Twisted prints critical events itself.
    if not logger.hasHandlers() and not (level == logging.WARNING and name.startswith(_SERVICE_LOGGER_NAME)):
        return
    if logger.isEnabledFor(level):
        failure = event.get("log_failure")
        exc_info = failure and (failure.type, failure.value, failure.getTracebackObject())
        logger.log(level, "%s", formatEvent(event), exc_info=exc_info)
