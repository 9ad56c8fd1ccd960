"""Tracks the largest deletion in the history, which the space policy leaves for ``undo``."""

from collections import deque


class LargestDeletion:
    """The most memory that the deletions of one uncompacted revision have added to the index's history."""

    def __init__(self) -> None:
        self._candidates: deque[tuple[int, int]] = deque()
        """
        Revisions, ascending, with their sizes, descending.

        Compactions discard the oldest revisions first, so a deletion can never become the largest once a
        later one is as large. That keeps this queue short.
        """

    @property
    def size_bytes(self) -> int:
        """The size of the largest deletion, or 0."""
        return self._candidates[0][1] if self._candidates else 0

    def add(self, revision: int, size_bytes: int) -> None:
        """Count a deletion, or a further part of the newest one."""
        candidates = self._candidates
        if candidates and candidates[-1][0] == revision:
            size_bytes += candidates.pop()[1]
        while candidates and candidates[-1][1] <= size_bytes:
            candidates.pop()
        candidates.append((revision, size_bytes))

    def compact(self, revision: int) -> None:
        """Forget the deletions before a revision. A compaction keeps the tombstones at its own revision."""
        while self._candidates and self._candidates[0][0] < revision:
            self._candidates.popleft()
