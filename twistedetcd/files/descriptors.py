"""File descriptors: how many the process uses, and a warning before there are none left."""

from __future__ import annotations

import os
import resource
from collections.abc import Callable

from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

from twistedetcd.util.log_events import log_event

LOOK_SECONDS = 600.0
MUCH = 0.8
"""The part of the limit whose use is told."""
_DESCRIPTORS = "/proc/self/fd"


def descriptors_used() -> int | None:
    """How many file descriptors are open; ``None`` if the system does not say."""
    try:
        return len(os.listdir(_DESCRIPTORS))
    except OSError:
        return None


def descriptors_max() -> int:
    """How many there may be."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


class DescriptorWatch:
    """
    Looks at intervals whether file descriptors run out.

    Args:
        clock: For the intervals.
        used: As `descriptors_used`.
        limit: As `descriptors_max`.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        used: Callable[[], int | None] = descriptors_used,
        limit: Callable[[], int] = descriptors_max,
    ) -> None:
        self._clock = clock
        self._used = used
        self._limit = limit
        self._timer: IDelayedCall | None = None

    def start(self) -> None:
        """Look now, and again and again."""
        self._timer = self._clock.callLater(LOOK_SECONDS, self.start)
        used, limit = self._used(), self._limit()
        if used is not None and limit != resource.RLIM_INFINITY and used >= MUCH * limit:
            log_event(self._log.warn, "80% of file descriptors are used", used=used, limit=limit)

    def stop(self) -> None:
        """Look no more."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
