"""
Finds the watches affected by a revision with very many changes.

Such a revision is applied in slices.  Each slice is matched immediately, while no other write can commit, so
that publishing the revision does not stall the reactor.
"""

from collections.abc import Iterator
from typing import Final

from twistedetcd.mvcc.store import Changes
from twistedetcd.mvcc.watch_index import WatchGroup, WatchIndex

NO_REVISION: Final = 1 << 63
"""A sentinel greater than any revision."""


class LargeRevisionTracker:
    """
    Tracks which watch groups are affected by undelivered revisions that have very many key changes.

    Only the lowest and highest changed keys are kept.  A group added between slices is treated as affected if
    its range overlaps them, and reads any events from history.

    Attributes:
        first_revision: The first large revision, or `NO_REVISION`.
        last_revision: The last large revision.
    """

    def __init__(self) -> None:
        self.first_revision = NO_REVISION
        self.last_revision = 0
        self._lowest_key = self._highest_key = b""
        self._affected_groups: dict[WatchGroup, None] = {}

    def record_affected_groups(self, interests: WatchIndex, changes: Changes) -> None:
        """Record which watch groups match a batch of key changes from a very large transaction."""
        self.last_revision = changes[0][0]
        if self.first_revision == NO_REVISION:
            self.first_revision = self.last_revision
            self._lowest_key = changes[0][1]
        puts = sorted(key for _, key, record in changes if record is not None)
        deletes = sorted(key for _, key, record in changes if record is None)
        for keys in filter(None, (puts, deletes)):
            self._lowest_key = min(self._lowest_key, keys[0])
            self._highest_key = max(self._highest_key, keys[-1])
        self._affected_groups.update(dict.fromkeys(interests.touched(puts, deletes)))

    def take_affected_groups(self, added_groups: list[WatchGroup]) -> Iterator[WatchGroup]:
        """
        Yield the watch groups affected by a very large transaction, and reset the recorded set.

        ``added_groups`` lists groups added during the transaction; they count as affected if their range
        overlaps the span of changed keys.
        """
        affected, self._affected_groups = self._affected_groups, {}
        yield from affected
        for group in added_groups:
            if group not in affected and group.meets(self._lowest_key, self._highest_key):
                yield group
