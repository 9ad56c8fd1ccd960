"""
The records that a compaction has dropped from the index, and has yet to delete from the backend.

The index finds them in key order, but the backend stores them in revision order.  Deleting them as they are
found would rewrite a page for every record.  They are therefore sorted in short runs, which are merged as
they are taken, so that no step blocks the reactor.
"""

from collections.abc import Iterator
from heapq import heappop, heappush, heapreplace

from twistedetcd.mvcc.revision import iterate_slots, record_keys_of_slots


class ObsoleteRecords:
    """
    A priority queue of record keys, which takes no more memory than they did in the index.

    Attributes:
        count: The number of record keys in the queue.
    """

    def __init__(self) -> None:
        self._runs: list[tuple[bytes, Iterator[bytes]]] = []
        """A heap of each run's first slot and its other slots.  No two slots are equal."""
        self.count = 0

    def add(self, slots: bytes | bytearray) -> None:
        """Add an array of slots in any order."""
        if run := sorted(iterate_slots(slots)):
            self.count += len(run)
            others = iterate_slots(b"".join(run))
            heappush(self._runs, (next(others), others))

    def take(self, limit: int) -> list[bytes]:
        """Remove and return the ``limit`` oldest record keys, oldest first."""
        runs, taken = self._runs, []
        for _ in range(min(limit, self.count)):
            first, others = runs[0]
            taken.append(first)
            if (following := next(others, None)) is None:
                heappop(runs)
            else:
                heapreplace(runs, (following, others))
        self.count -= len(taken)
        return record_keys_of_slots(taken)
