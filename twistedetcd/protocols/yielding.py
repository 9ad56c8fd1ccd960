"""
Yields the processor to processes that wait for this one.

A process that is woken by what we send is often put on our processor, where it waits until we sleep.  So
after an answer the processor is yielded before work that no other process waits for.  With a processor for
each that costs a system call.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import TypeAlias

from twistedetcd.util.latency import Latency

LONG_SECONDS = 0.001
"""A process that waited for us runs, and sleeps again, in a fraction of this.  If yielding takes longer on
average, other processes have work of their own, and would make us wait for all of their turn;"""
LONG_PAUSE_SECONDS = 10.0
"""for so long there is no yielding then."""


GiveWay: TypeAlias = Callable[[], None]
"""Called after work that other processes wait for, and before work that they do not wait for."""


def keep_on() -> None:
    """Do not yield."""


_yield: Callable[[], object] = getattr(os, "sched_yield", keep_on)
"""Not every system has it."""


class GivingWay:
    """
    Yields the processor, unless that has taken long of late.

    Args:
        seconds: The machine's clock: other processes run in real time.
        others: Yields the processor, and returns when this process runs again.
    """

    def __init__(
        self, seconds: Callable[[], float] = time.monotonic, others: Callable[[], object] = _yield
    ) -> None:
        self._seconds = seconds
        self._others = others
        self._latency = Latency(LONG_SECONDS, LONG_PAUSE_SECONDS)

    def __call__(self) -> None:
        began = self._seconds()
        if began < self._latency.slow_until:
            return
        self._others()
        now = self._seconds()
        self._latency.took(now - began, now)
