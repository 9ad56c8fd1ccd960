"""Shares the reactor between bulk work and requests by time, because turns get longer under load."""

from collections.abc import Callable

SLICE_SECONDS_MIN = 0.002
"""The slice on an idle reactor, and so the most that bulk work adds to a single request's latency."""
SLICE_SECONDS_MAX = 0.04
"""The longest slice, which must stay well below the heartbeat interval."""


class TimeBudget:
    """
    Lets each slice of bulk work last as long as the other work since the previous slice, within limits.

    A saturated reactor thus gives the bulk work about half of its time, however long its turns are.

    Args:
        now: Reads a monotonic clock.
        seconds_max: The longest slice.
    """

    def __init__(self, now: Callable[[], float], seconds_max: float = SLICE_SECONDS_MAX) -> None:
        self._now = now
        self._seconds_max = seconds_max
        self._last_checked_at = self._deadline = now()

    def begin(self) -> None:
        """Begin a slice."""
        now = self._now()
        self._deadline = now + min(max(now - self._last_checked_at, SLICE_SECONDS_MIN), self._seconds_max)
        self._last_checked_at = now

    def is_spent(self) -> bool:
        """
        Return whether the slice must end. Call this after each piece of work, including the last.

        A fake clock never spends a budget, so also limit a slice by bytes or by backpressure.
        """
        self._last_checked_at = self._now()
        return self._last_checked_at >= self._deadline
