"""Compaction of the in-memory raft log, keeping a bounded tail for slow followers."""

from __future__ import annotations

from collections import deque
from typing import Final

from twistedetcd.raft.node import RawNode
from twistedetcd.raft.sizes import entries_payload_size
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import NO_LIMIT

CATCH_UP_BYTES_MAX: Final = 256 * 1024 * 1024
"""Maximum size of the applied entries kept in memory."""

SNAPSHOT_IN_FLIGHT_ENTRIES_MAX: Final = 1_000_000
"""Maximum number of applied entries kept while a snapshot is in flight."""

TRIM_INTERVAL_ENTRIES: Final = 100
"""Maximum number of entries between log compactions; the log may exceed its limits by this many."""


class LogTrimmer:
    """Limits the applied entries kept in memory to ``entries_max`` and ``bytes_max``."""

    def __init__(
        self, raft: RawNode, storage: MemoryStorage, entries_max: int, bytes_max: int = CATCH_UP_BYTES_MAX
    ) -> None:
        self._raft = raft
        self.interval_entries = min(TRIM_INTERVAL_ENTRIES, max(1, entries_max))
        """How many entries may be applied between two calls of `compact`."""
        self._memory_storage = storage
        self._retained_entries_max = entries_max
        self._retained_bytes_max = bytes_max
        # The last index and the size in bytes of each retained run of entries.
        self._retained_batch_sizes: deque[tuple[int, int]] = deque()
        self._retained_bytes = 0

    def compact(self, applied: int, snapshot_in_flight: bool = False) -> None:
        """
        Drop the applied entries that exceed the limits; a single-member cluster keeps none.

        Args:
            applied: The last applied index; must not decrease.
            snapshot_in_flight: Raises the entry limit, but not the byte limit.
        """
        storage, conf_state = self._memory_storage, self._raft.status().configuration
        if applied > storage.snapshot().index:
            storage.create_snapshot(applied, conf_state)  # for followers that need dropped entries
        if sum(map(len, conf_state[:4])) == 1:
            self._retained_batch_sizes.clear()
            self._retained_bytes, compact_index = 0, applied
        else:
            compact_index = self._drop_excess_batches(applied, snapshot_in_flight)
        if compact_index >= storage.first_index():
            storage.compact(compact_index)

    def drop(self, applied: int) -> int:
        """Drop the applied entries, so that followers get a snapshot instead; return the last one's index."""
        status = self._raft.status()
        applied = min(applied, status.applied)
        if applied >= self._memory_storage.first_index():
            if applied > self._memory_storage.snapshot().index:
                self._memory_storage.create_snapshot(applied, status.configuration)
            self._memory_storage.compact(applied)
            self.reset()
        return applied

    def reset(self) -> None:
        """Clear the size accounting after a snapshot has replaced the log."""
        self._retained_batch_sizes.clear()
        self._retained_bytes = 0

    def _drop_excess_batches(self, applied: int, snapshot_in_flight: bool) -> int:
        """Return the index up to which entries need not be kept for followers."""
        storage, runs = self._memory_storage, self._retained_batch_sizes
        first = runs[-1][0] + 1 if runs else storage.first_index()
        if first <= applied:
            size = entries_payload_size(storage.entries(first, applied + 1, NO_LIMIT))
            runs.append((applied, size))
            self._retained_bytes += size
        compact_index = 0
        entries_max = SNAPSHOT_IN_FLIGHT_ENTRIES_MAX if snapshot_in_flight else self._retained_entries_max
        while runs and (
            runs[0][0] <= applied - entries_max or self._retained_bytes > self._retained_bytes_max
        ):
            compact_index, size = runs.popleft()
            self._retained_bytes -= size
        return compact_index
