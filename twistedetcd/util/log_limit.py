"""Rate limiting for repeated log messages, such as those caused by a rejected client that keeps retrying."""

import re

from twisted.internet.interfaces import IReactorTime

SUPPRESS_REPEATS_SECONDS = 600.0
"""How long repeats of the same error from the same source are suppressed."""
MESSAGES_PER_PERIOD_MAX = 1000
"""Maximum messages logged per ``SUPPRESS_REPEATS_SECONDS``, so that distinct errors cannot flood the log."""
_BYTE_COUNT_PATTERN = re.compile(r"\b\d+ bytes")


class LogLimiter:
    """Suppresses errors that were logged recently."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._log_times_by_error: dict[tuple[str, str], float] = {}  # time by source and error; oldest first

    def should_log(self, source: str, error: str) -> bool:
        """Record ``error`` from ``source``, and return whether to log it."""
        error = _BYTE_COUNT_PATTERN.sub("", error)  # sizes, such as the free space, vary between attempts
        now = self._clock.seconds()
        oldest = next(iter(self._log_times_by_error), None)
        while oldest is not None and now - self._log_times_by_error[oldest] >= SUPPRESS_REPEATS_SECONDS:
            del self._log_times_by_error[oldest]
            oldest = next(iter(self._log_times_by_error), None)
        if (source, error) in self._log_times_by_error or len(
            self._log_times_by_error
        ) >= MESSAGES_PER_PERIOD_MAX:
            return False
        self._log_times_by_error[source, error] = now
        return True

    def forget(self, source: str) -> bool:
        """Clear the errors of a source that has recovered; return whether there were any."""
        found = [key for key in self._log_times_by_error if key[0] == source]
        for key in found:
            del self._log_times_by_error[key]
        return bool(found)
