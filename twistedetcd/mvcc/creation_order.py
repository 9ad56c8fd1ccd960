"""
The keys of a range in the order of their creation, which is the queue of a lock or an election.

Each candidate that joins asks for the first key and for its own predecessor. A scan for each would make the
work grow with the square of the candidates, so the order of a long queue is cached, and brought up to date
from the index's log of creations and deletions.
"""

from bisect import bisect_left, insort

CACHED_RANGE_KEYS_MIN = 32
"""A shorter queue is sorted in microseconds, and there may be one for each of a million locks."""
CACHED_RANGE_NAME_BYTES_MAX = 4096
"""Clients choose a range's start and end, and may make each a megabyte long."""
CACHED_KEYS_MAX = 50_000
"""Of all cached ranges together; they take about 8 MB."""


class CreationOrder:
    """
    The existing keys of one range, sorted by create revision and then by key.

    Attributes:
        newest_change: The record key of the last creation or deletion, in any range, that it reflects.
    """

    def __init__(self, created_by_key: dict[bytes, int]) -> None:
        self._created_by_key = created_by_key
        self._queue = sorted(zip(created_by_key.values(), created_by_key, strict=True))
        self.newest_change = b""

    def __len__(self) -> int:
        return len(self._queue)

    def add(self, key: bytes, created: int) -> None:
        """Add a key that was created at a revision."""
        self._created_by_key[key] = created
        insort(self._queue, (created, key))

    def remove(self, key: bytes) -> None:
        created = self._created_by_key.pop(key)
        del self._queue[bisect_left(self._queue, (created, key))]

    def find(self, last: bool, created_max: int) -> tuple[bytes | None, int]:
        """Return the first or last created key, and how many were considered. The smallest key wins a tie."""
        queue = self._queue
        count = bisect_left(queue, (created_max + 1, b"")) if created_max else len(queue)
        if not count:
            return None, 0
        created, _ = queue[count - 1 if last else 0]
        _, key = queue[bisect_left(queue, (created, b""))]
        return key, count


class CreationOrderCache:
    """The orders of the long queues that were searched most recently."""

    def __init__(self) -> None:
        self._order_by_range: dict[tuple[bytes, bytes], CreationOrder] = {}
        self._key_count = 0

    def take(self, key: bytes, end: bytes) -> CreationOrder | None:
        """Remove and return the order of a range, if it is cached."""
        order = self._order_by_range.pop((key, end), None)
        if order is not None:
            self._key_count -= len(order)
        return order

    def add(self, key: bytes, end: bytes, order: CreationOrder) -> None:
        """Cache the order of a range if that is worthwhile. It must not change until `take` returns it."""
        if len(order) < CACHED_RANGE_KEYS_MIN or len(key) + len(end) > CACHED_RANGE_NAME_BYTES_MAX:
            return
        self._order_by_range[key, end] = order
        self._key_count += len(order)
        while self._key_count > CACHED_KEYS_MAX:
            self.take(*next(iter(self._order_by_range)))
