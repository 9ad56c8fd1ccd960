"""Decides from recent durations whether a blocking step may run in the reactor's thread."""

from __future__ import annotations

from math import inf

AVERAGE_WINDOW_SAMPLES = 8
"""Window of the exponential moving average; one sample above eight times the limit marks a step as slow."""
RECOVERY_SECONDS = 1.0
"""An operation moved to a worker thread may return to the reactor after meeting its limit for this long."""


class LatencyTracker:
    """
    Tracks a blocking operation's average latency, and whether it is too slow for the reactor thread.

    The caller supplies the current time.

    Args:
        limit_seconds: The average latency above which the operation counts as slow.
        pause_seconds: How long the operation then counts as slow.
        slow_until: The time until which the operation initially counts as slow.

    Attributes:
        slow_until: When the operation may run in the reactor thread again.
    """

    __slots__ = (
        "_average_seconds",
        "_pause_seconds",
        "_recovery_start_time",
        "_slow_threshold_seconds",
        "slow_until",
    )

    def __init__(self, limit_seconds: float, pause_seconds: float, slow_until: float = -inf) -> None:
        self._slow_threshold_seconds = limit_seconds
        self._pause_seconds = pause_seconds
        self._average_seconds = 0.0
        self._recovery_start_time = inf
        self.slow_until = slow_until

    def record(self, seconds: float, now: float) -> None:
        """Record the duration of one run of the operation, whichever thread ran it."""
        self._average_seconds += (seconds - self._average_seconds) / AVERAGE_WINDOW_SAMPLES
        if self._average_seconds > self._slow_threshold_seconds:
            self._average_seconds = 0.0  # measure afresh after the pause
            self.slow_until = max(self.slow_until, now + self._pause_seconds)
        if seconds > self._slow_threshold_seconds or now < self._recovery_start_time:
            self._recovery_start_time = now
        elif now < self.slow_until < inf and now - self._recovery_start_time >= RECOVERY_SECONDS:
            self.slow_until = now
