"""Metrics for snapshot transfers between members."""

from collections.abc import Iterable

from twistedetcd.util.statistics import Histogram


class SnapshotStats:
    """Counts the snapshots sent to, or received from, one member, and times the successful transfers."""

    def __init__(self) -> None:
        self.in_flight = self.succeeded = self.failed = 0
        self.duration_histogram = _new_duration_histogram()

    def begin(self) -> None:
        """Record the start of a snapshot transfer."""
        self.in_flight += 1

    def end(self, seconds: float, succeeded: bool) -> None:
        """Record the outcome and duration of a snapshot transfer."""
        self.in_flight -= 1
        if succeeded:
            self.succeeded += 1
            self.duration_histogram.add(seconds)
        else:
            self.failed += 1


def merge_histograms(all_stats: Iterable[SnapshotStats]) -> Histogram:
    """Return the combined histogram of snapshot transfer durations."""
    combined = _new_duration_histogram()
    for stats in all_stats:
        combined.merge(stats.duration_histogram)
    return combined


def _new_duration_histogram() -> Histogram:
    return Histogram(0.1, 2, 10)
