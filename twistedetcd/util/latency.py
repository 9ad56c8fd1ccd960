"""Decides from recent durations whether a blocking step may run in the reactor's thread."""

from math import inf

AVERAGE_WINDOW_SAMPLES = 8
"""Window of the exponential moving average; one sample above eight times the limit marks a step as slow."""
LATENCY_RECOVERY_SECONDS = 1.0
"""An operation moved to a worker thread may return to the reactor after meeting its limit for this long."""
INLINE_FSYNC_SECONDS_MAX = 0.0007
"""The longest typical fsync for the reactor thread.  Above it, the handoff to a thread adds little."""
DISK_BUSY_PERIOD_SECONDS = 10.0
"""How long fsyncs stay off the reactor thread when the disk is busy, unless latency recovers sooner."""


class LatencyTracker:
    """
    Tracks a blocking operation's average latency, and whether it is too slow for the reactor thread.

    The caller supplies the current time.

    Args:
        limit_seconds: The average latency above which the operation counts as slow.
        pause_seconds: How long the operation then counts as slow.
        considered_slow_until: The time until which the operation initially counts as slow.

    Attributes:
        considered_slow_until: When the operation may run in the reactor thread again.
    """

    __slots__ = (
        "_average_latency_seconds",
        "_below_threshold_since",
        "_slow_period_seconds",
        "_slow_threshold_seconds",
        "considered_slow_until",
    )

    def __init__(
        self, limit_seconds: float, pause_seconds: float, considered_slow_until: float = -inf
    ) -> None:
        self._slow_threshold_seconds = limit_seconds
        self._slow_period_seconds = pause_seconds
        self._average_latency_seconds = 0.0
        self._below_threshold_since = inf
        self.considered_slow_until = considered_slow_until

    def record(self, seconds: float, now: float) -> None:
        """Record the duration of one run of the operation, whichever thread ran it."""
        self._average_latency_seconds += (seconds - self._average_latency_seconds) / AVERAGE_WINDOW_SAMPLES
        if self._average_latency_seconds > self._slow_threshold_seconds:
            self._average_latency_seconds = 0.0  # measure afresh after the pause
            self.considered_slow_until = max(self.considered_slow_until, now + self._slow_period_seconds)
        if seconds > self._slow_threshold_seconds or now < self._below_threshold_since:
            self._below_threshold_since = now
        elif (
            now < self.considered_slow_until < inf
            and now - self._below_threshold_since >= LATENCY_RECOVERY_SECONDS
        ):
            self.considered_slow_until = now
