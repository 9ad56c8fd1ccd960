"""Incremental sorting of leases by expiry time, and rate limiting of their expiry."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import islice

from twistedetcd.interfaces import Work

RUN = 5000
"""Number of leases sorted before yielding to the reactor; this takes a few milliseconds."""

Ending = tuple[float, int]
"""A lease's expiry time and ID."""


def in_order(leases: Iterable[Ending]) -> Work[Iterator[Ending]]:
    """
    Sort leases incrementally by expiry time, then by ID.

    Args:
        leases: Consumed in batches, so it must tolerate changes between them.

    Returns:
        An iterator over the sorted leases; each step costs little.
    """
    runs: list[list[Ending]] = []
    rest = iter(leases)
    while run := list(islice(rest, RUN)):
        runs.append(sorted(run))
        if len(run) < RUN:
            break
        yield
    return merge(*runs)


class Spacing:
    """
    Postpones lease expiry times to limit how many fall within any one second.

    Args:
        per_second_max: The maximum number of expiries per second.
    """

    def __init__(self, per_second_max: int) -> None:
        self._last: deque[float] = deque(maxlen=per_second_max)

    def put_off(self, at: float) -> float:
        """Return the earliest expiry time from ``at`` that the rate limit allows; pass ascending times."""
        last = self._last
        if len(last) == last.maxlen:
            at = max(at, last[0] + 1.0)
        last.append(at)
        return at
