"""
Caches the key counts of ranges at past revisions, which never change.

Each page of a list reports how many keys remain. Once its revision is too old for the index's log of
creations and deletions, that takes a scan. With the previous page's count, a page scans only its own keys.
"""

from collections import deque
from typing import NamedTuple

COUNTS_MAX = 256
"""So many lists can be in flight without a recount. A search of the counts takes microseconds."""
RANGE_NAME_BYTES_MAX = 4096
"""Clients choose a range's start and end, and may make each a megabyte long."""


class CountedRange(NamedTuple):
    """The number of keys in [``key``, ``end``) at a revision. An empty ``end`` is unbounded."""

    key: bytes
    end: bytes
    revision: int
    key_count: int

    def contains(self, key: bytes, end: bytes) -> bool:
        """Return whether another range lies within this one."""
        return self.key <= key and (not self.end or b"" < end <= self.end)


class PastCounts:
    """The ranges that were counted most recently."""

    def __init__(self) -> None:
        self._ranges: deque[CountedRange] = deque(maxlen=COUNTS_MAX)

    def add(self, counted: CountedRange) -> None:
        """Cache a count, in place of the oldest if there are too many."""
        if len(counted.key) + len(counted.end) <= RANGE_NAME_BYTES_MAX:
            self._ranges.append(counted)

    def find_previous_page(self, key: bytes, end: bytes, revision: int) -> CountedRange | None:
        """Return the smallest counted range that contains a nonempty range, and shares its start or end."""
        candidates = [
            counted
            for counted in self._ranges
            if counted.revision == revision
            and (counted.key == key or counted.end == end)
            and counted.contains(key, end)
        ]
        return min(candidates, key=lambda counted: counted.key_count, default=None)
