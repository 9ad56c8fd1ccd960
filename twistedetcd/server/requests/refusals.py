"""Counts and logs the requests that a member refuses for load."""

from collections import Counter
from collections.abc import Callable
from math import inf

from twistedetcd.errors import TooManyRequestsError
from twistedetcd.util.logger import Logger

REJECTION_LOG_INTERVAL_SECONDS = 10.0
"""Minimum interval between the warnings about one limit."""


class OverloadRejections:
    """
    The requests that were refused with ``too many requests``, whose text cannot name the limit.

    Args:
        now: Returns the monotonic time.

    Attributes:
        counts: The number of refusals, by limit.
    """

    _log = Logger()

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._last_log_time_by_limit: dict[str, float] = {}
        self.counts: Counter[str] = Counter()

    def refuse(self, limit: str, count: int = 1) -> TooManyRequestsError:
        """Record that ``count`` requests were refused at the named limit, and return their error."""
        self.counts[limit] += count
        now = self._now()
        if now - self._last_log_time_by_limit.get(limit, -inf) >= REJECTION_LOG_INTERVAL_SECONDS:
            self._last_log_time_by_limit[limit] = now
            self._log.warn(
                "too many requests: the limit on {limit} is reached; {total} refused since startup",
                limit=limit,
                total=self.counts[limit],
            )
        return TooManyRequestsError()
