"""Monitoring of the process's file descriptor usage."""

from __future__ import annotations

import os
import resource
from collections.abc import Callable

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedetcd.util.log_events import log_event
from twistedetcd.util.timer import Timer

CHECK_INTERVAL_SECONDS = 600.0
DESCRIPTOR_WARNING_FRACTION = 0.8
"""The fraction of the file descriptor limit at which a warning is logged."""
_DESCRIPTOR_DIRECTORY = "/proc/self/fd"


def open_descriptor_count() -> int | None:
    """Return the number of open file descriptors, or ``None`` if it is unavailable."""
    try:
        return len(os.listdir(_DESCRIPTOR_DIRECTORY))
    except OSError:
        return None


def descriptor_soft_limit() -> int:
    """Return the soft limit on open file descriptors."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


class DescriptorMonitor:
    """Periodically logs a warning while the process is close to its file descriptor limit."""

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        used: Callable[[], int | None] = open_descriptor_count,
        limit: Callable[[], int] = descriptor_soft_limit,
    ) -> None:
        self._count_open_descriptors = used
        self._get_descriptor_limit = limit
        self._usage_check_timer = Timer(clock)

    def start(self) -> None:
        """Check file descriptor usage now and at every interval."""
        self._usage_check_timer.start(CHECK_INTERVAL_SECONDS, self.start)
        used, limit = self._count_open_descriptors(), self._get_descriptor_limit()
        if (
            used is not None
            and limit != resource.RLIM_INFINITY
            and used >= DESCRIPTOR_WARNING_FRACTION * limit
        ):
            log_event(self._log.warn, "80% of file descriptors are used", used=used, limit=limit)

    def stop(self) -> None:
        """Stop the periodic check."""
        self._usage_check_timer.stop()
