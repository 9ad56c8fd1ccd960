"""Sets of keys made of ranges, such as those that a transaction deletes, or that a user may read."""

from collections.abc import Iterator

from twistedetcd.util.trees import OOBTree


class Intervals:
    """
    A set of keys, stored as half-open intervals that neither overlap nor touch.

    Attributes:
        added_interval_count: The number of intervals added, before merging; an estimate of the set's size.
    """

    def __init__(self) -> None:
        # An end of None is unbounded.
        self._interval_ends_by_start: OOBTree[bytes, bytes | None] = OOBTree()
        self.added_interval_count = 0

    def add(self, start: bytes, end: bytes | None) -> None:
        """Add the range [``start``, ``end``); ``None`` is unbounded, and an inverted range is empty."""
        if end is not None and end <= start:
            return
        self.added_interval_count += 1
        before = self._last_start_at_or_before(start)
        if before is not None:
            existing_end = self._interval_ends_by_start[before]
            if existing_end is None or (end is not None and existing_end >= end):
                return
            if existing_end >= start:
                start = before
        for merged_start in list(self._interval_ends_by_start.keys(start, end)):
            existing_end = self._interval_ends_by_start.pop(merged_start)
            if existing_end is None or (end is not None and existing_end > end):
                end = existing_end
        self._interval_ends_by_start[start] = end

    def remove(self, key: bytes) -> None:
        """Remove a single key, splitting its interval if necessary."""
        start = self._last_start_at_or_before(key)
        if start is None or key not in self:
            return
        end = self._interval_ends_by_start.pop(start)
        if start != key:
            self._interval_ends_by_start[start] = key
        if end is None or key + b"\0" < end:
            self._interval_ends_by_start[key + b"\0"] = end

    def update(self, other: Intervals) -> None:
        """Add all intervals of another set."""
        for start, end in other.items():
            self.add(start, end)

    def items(self) -> list[tuple[bytes, bytes | None]]:
        """Return the intervals as sorted ``(start, end)`` pairs."""
        return list(self._interval_ends_by_start.items())

    def covers(self, start: bytes, end: bytes | None) -> bool:
        """Return whether the set contains all of [``start``, ``end``); ``None`` is unbounded."""
        first = self._last_start_at_or_before(start) if self.added_interval_count else None
        if first is None:
            return False
        existing_end = self._interval_ends_by_start[first]
        return existing_end is None or (start < existing_end and end is not None and end <= existing_end)

    def gaps(self) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield, in order, the key ranges that are not in the set."""
        start: bytes | None = b""
        for begin, end in self.items():
            if start != begin:
                assert start is not None, "no interval follows one without an end"
                yield start, begin
            start = end
        if start is not None:
            yield start, None

    def __contains__(self, key: bytes) -> bool:
        start = self._last_start_at_or_before(key) if self.added_interval_count else None
        if start is None:
            return False
        end = self._interval_ends_by_start[start]
        return end is None or key < end

    def _last_start_at_or_before(self, key: bytes) -> bytes | None:
        try:
            found: bytes = self._interval_ends_by_start.maxKey(key)
        except ValueError:
            return None
        return found
