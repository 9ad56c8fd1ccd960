"""Incremental sorting of leases by expiry time, and rate limiting of their expiry."""

from collections import deque
from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import batched

from twistedetcd.interfaces import Work

LEASES_PER_SORT_SLICE = 5000
"""Number of leases sorted before yielding to the reactor; this takes a few milliseconds."""

ExpiryAndLeaseID = tuple[float, int]
"""A lease's expiry time and ID."""


def sort_by_expiry(leases: Iterable[ExpiryAndLeaseID]) -> Work[Iterator[ExpiryAndLeaseID]]:
    """
    Sort leases incrementally by expiry time, then by ID.

    Args:
        leases: Consumed in batches, so it must tolerate changes between them.

    Returns:
        An iterator over the sorted leases; each step costs little.
    """
    runs: list[list[ExpiryAndLeaseID]] = []
    for run in batched(leases, LEASES_PER_SORT_SLICE, strict=False):
        runs.append(sorted(run))
        if len(run) < LEASES_PER_SORT_SLICE:
            break
        yield
    return merge(*runs)


class ExpiryRateLimiter:
    """Postpones lease expiry times to limit how many fall within any one second."""

    def __init__(self, per_second_max: int) -> None:
        self._recent_expiries: deque[float] = deque(maxlen=per_second_max)

    def reserve_expiry_time(self, expiry: float) -> float:
        """Return the earliest time from ``expiry`` that the rate limit allows; pass ascending times."""
        recent = self._recent_expiries
        if len(recent) == recent.maxlen:
            expiry = max(expiry, recent[0] + 1.0)
        recent.append(expiry)
        return expiry
