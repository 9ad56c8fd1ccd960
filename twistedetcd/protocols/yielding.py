"""
Yields the CPU to processes that are waiting for this one.

The kernel often schedules a process that our write woke on our CPU, where it waits until we sleep.  Yielding
after a response lets it run before our background work.  With enough CPUs this only costs a system call.
"""

import os
import time
from collections.abc import Callable

from twistedetcd.util.latency import LatencyTracker

SLOW_YIELD_THRESHOLD_SECONDS = 0.001
"""If yields take longer than this on average, other processes are busy and use their whole time slice."""
YIELD_SUSPENSION_SECONDS = 10.0
"""How long yielding is suspended after it was found to be slow."""
is_standalone_process = False
"""Whether the member has its own process (see `twistedetcd.tap`). An embedded one never yields the CPU."""

type CPUYieldFunction = Callable[[], None]
"""A function that yields the CPU, called after sending a response and before background work."""


def never_yield() -> None:
    """Do nothing, so that the current work continues without yielding."""


def _yield_if_standalone() -> None:
    if is_standalone_process and hasattr(os, "sched_yield"):
        os.sched_yield()


class CPUYielder:
    """
    Yields the CPU when called, unless recent yields were slow.

    Args:
        seconds: A real-time clock.
        yield_cpu: Yields the CPU, and returns when this process runs again.
    """

    def __init__(
        self,
        seconds: Callable[[], float] = time.monotonic,
        yield_cpu: Callable[[], object] = _yield_if_standalone,
    ) -> None:
        self._get_current_seconds = seconds
        self._yield_cpu = yield_cpu
        self._yield_latency_tracker = LatencyTracker(SLOW_YIELD_THRESHOLD_SECONDS, YIELD_SUSPENSION_SECONDS)

    def __call__(self) -> None:
        began = self._get_current_seconds()
        if began < self._yield_latency_tracker.considered_slow_until:
            return
        self._yield_cpu()
        now = self._get_current_seconds()
        self._yield_latency_tracker.record(now - began, now)
