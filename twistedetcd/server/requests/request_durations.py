"""The time from a request's arrival to its completion, for ``etcd_server_request_duration_seconds``."""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Mapping

from twisted.internet.defer import Deferred

from twistedetcd.util.statistics import Histogram

RANGE = "range"
READ_ONLY_TXN = "readonly_txn"

type ReadOutcome = bool | Deferred[bool]
"""Whether a read succeeded, or a Deferred of that if the read takes more than one reactor turn."""


class RequestDurations:
    """
    Histograms of request latency, by request kind and success.

    A request's arrival time is its deadline minus ``timeout_seconds``.  The requests of one reactor turn
    share a deadline, so they are recorded together, with one clock read per batch.

    Attributes:
        serializable_get_count: Serializable reads of one key.  They take microseconds, so they are counted
            in the first bucket without reading the clock.
    """

    def __init__(self, timeout_seconds: float) -> None:
        self._timeout_seconds = timeout_seconds
        self._histograms: dict[tuple[str, bool], Histogram] = defaultdict(lambda: Histogram(0.001, 2, 14))
        self.serializable_get_count = 0

    def histograms(self) -> Mapping[tuple[str, bool], Histogram]:
        """Return the histograms that have observations."""
        if self.serializable_get_count:
            self._histograms[RANGE, True].add(0.0, self.serializable_get_count)
            self.serializable_get_count = 0
        return self._histograms

    def record(self, kind: str, succeeded: bool, deadlines: list[float], now: float) -> None:
        """Record the requests with these deadlines, which complete at ``now``.  The list gets sorted."""
        deadlines.sort()
        start = 0
        while start < len(deadlines):
            end = bisect_right(deadlines, deadlines[start], start)
            seconds = now + self._timeout_seconds - deadlines[start]
            self._histograms[kind, succeeded].add(seconds, end - start)
            start = end

    def record_reads(
        self, kind: str, outcome: ReadOutcome, deadlines: list[float], now: Callable[[], float]
    ) -> None:
        """Record the reads with these deadlines as soon as their outcome is known."""
        if isinstance(outcome, bool):
            self.record(kind, outcome, deadlines, now())
        else:
            outcome.addCallback(lambda succeeded: self.record(kind, succeeded, deadlines, now()))

    def record_serializable_read(
        self, kind: str, outcome: ReadOutcome, began: float, now: Callable[[], float]
    ) -> None:
        """Record a read that has no deadline as soon as its outcome is known."""
        if isinstance(outcome, bool):
            self._histograms[kind, outcome].add(now() - began)
        else:
            outcome.addCallback(lambda succeeded: self.record_serializable_read(kind, succeeded, began, now))
