"""Counts the stores that members send each other."""

from __future__ import annotations

from collections.abc import Iterable

from twistedetcd.util.statistics import Histogram


class SnapshotStats:
    """
    The stores sent to one member, or received from it.

    Attributes:
        under_way: How many are on their way.
        succeeded: How many arrived.
        failed: How many did not.
        times: How long those that arrived took.
    """

    def __init__(self) -> None:
        self.under_way = self.succeeded = self.failed = 0
        self.times = _times()

    def begin(self) -> None:
        """Note that one is on its way."""
        self.under_way += 1

    def end(self, seconds: float, succeeded: bool) -> None:
        """Note what became of one, and how long it took."""
        self.under_way -= 1
        if succeeded:
            self.succeeded += 1
            self.times.add(seconds)
        else:
            self.failed += 1


def merged(shipments: Iterable[SnapshotStats]) -> Histogram:
    """How long all of them took."""
    together = _times()
    for one in shipments:
        together.merge(one.times)
    return together


def _times() -> Histogram:
    return Histogram(0.1, 2, 10)
