"""Histograms for a member's metrics; `twistedetcd.api.metrics` publishes them."""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate
from math import inf


class Histogram:
    """
    A Prometheus-style histogram with exponential buckets.

    Args:
        first: The upper bound of the first bucket.
        factor: The ratio between consecutive bounds.
        count: The number of finite bounds.

    Attributes:
        total: The sum of all values.
    """

    __slots__ = ("_bucket_bounds", "_bucket_counts", "total")

    def __init__(self, first: float, factor: float, count: int) -> None:
        self._bucket_bounds = [first * factor**power for power in range(count)]
        self._bucket_counts = [0] * (count + 1)
        self.total = 0.0

    @classmethod
    def of_bounds(cls, bounds: Sequence[float]) -> Histogram:
        """Create a histogram with explicit bucket bounds, given in ascending order."""
        histogram = cls(0, 0, len(bounds))
        histogram._bucket_bounds = list(bounds)
        return histogram

    def add(self, value: float, times: int = 1) -> None:
        """Record ``times`` observations of a value."""
        self._bucket_counts[bisect_left(self._bucket_bounds, value)] += times
        self.total += value * times

    def merge(self, other: Histogram) -> None:
        """Add the observations of another histogram with the same bounds."""
        assert self._bucket_bounds == other._bucket_bounds, "histogram buckets differ"
        self._bucket_counts = [
            sum(pair) for pair in zip(self._bucket_counts, other._bucket_counts, strict=True)
        ]
        self.total += other.total

    @property
    def count(self) -> int:
        """The number of observations."""
        return sum(self._bucket_counts)

    def buckets(self) -> Sequence[tuple[float, int]]:
        """Return each bucket's upper bound and cumulative count; the last bound is infinity."""
        return list(zip((*self._bucket_bounds, inf), accumulate(self._bucket_counts), strict=True))


def disk_latency_histogram() -> Histogram:
    """Create a histogram for disk latencies, in seconds."""
    return Histogram(0.001, 2, 14)


def defragmentation_histogram() -> Histogram:
    """Create a histogram for the duration of defragmentation, in seconds."""
    return Histogram(0.1, 2, 13)


def memory_latency_histogram() -> Histogram:
    """Create a histogram for the latencies of in-memory operations, in seconds."""
    return Histogram(0.0001, 2, 20)
