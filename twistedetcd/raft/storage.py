"""
The durable log as raft reads it, and its implementation in memory, beside the write-ahead log.

The driver appends a `Ready`'s entries here once they are saved; raft reads them back from here.
"""

from collections.abc import Sequence
from typing import Protocol

from twistedetcd.raft.errors import (
    InvariantError,
    LogCompactedError,
    LogUnavailableError,
    SnapshotOutOfDateError,
)
from twistedetcd.raft.sizes import limit_entries_by_size
from twistedetcd.raft.types import NO_LIMIT, ConfState, Entry, HardState, Snapshot

_FIRST_PREFIX_ENTRIES = 1024


class Storage(Protocol):
    """Raft's read-only interface to the durable log; only the driver writes to it."""

    def initial_state(self) -> tuple[HardState, ConfState]:
        """The hard state saved last, and the configuration at the snapshot's index; both empty when new."""

    def entries(self, low: int, high: int, bytes_max: int) -> Sequence[Entry]:
        """
        Return the entries with ``low`` <= index < ``high``, or a prefix of them.

        The prefix may be empty if the entries are applied and must be loaded first.
        The driver then calls ``RawNode.resume_replication``.

        Args:
            low: First index, not below `first_index`.
            high: One past the last index, at most one past `last_index`.
            bytes_max: Encoded bytes allowed; the first entry is returned however large it is.

        Raises:
            LogCompactedError: ``low`` was compacted away.
            LogUnavailableError: The log ends before ``high``.
        """

    def term(self, index: int) -> int:
        """
        Return the term at ``index``, known from ``first_index() - 1`` to `last_index`.

        Raises:
            LogCompactedError: Below that range.
            LogUnavailableError: Above it.
        """

    def first_index(self) -> int:
        """Return the first index that `entries` can serve; one past `last_index` when it holds none."""

    def last_index(self) -> int:
        """Return the index of the last log entry, or the snapshot's index if the log has no entries."""

    def snapshot(self) -> Snapshot:
        """
        Return the newest snapshot, to send to a member that is too far behind.

        Raises:
            SnapshotTemporarilyUnavailableError: Ask again later.
        """


class MemoryStorage:
    """
    A log in memory.  Entries are kept as they are given, never copied.

    Invariant: ``_entries[n].index == _compacted_index + 1 + n``.
    """

    def __init__(self) -> None:
        self._hard_state = HardState()
        self._snapshot = Snapshot()
        self._compacted_index, self._compacted_term = 0, 0
        self._entries: list[Entry] = []

    def initial_state(self) -> tuple[HardState, ConfState]:
        return self._hard_state, self._snapshot.conf_state

    def set_hard_state(self, state: HardState) -> None:
        self._hard_state = state

    def entries(self, low: int, high: int, bytes_max: int) -> Sequence[Entry]:
        base = self._compacted_index + 1
        if low < base:
            raise LogCompactedError
        if high > base + len(self._entries):
            raise LogUnavailableError
        # Look at a growing prefix, so that reading a long log in pieces does not copy all of it each time.
        count = high - low if bytes_max >= NO_LIMIT else _FIRST_PREFIX_ENTRIES
        while True:
            prefix = self._entries[low - base : min(low + count, high) - base]
            limited = limit_entries_by_size(prefix, bytes_max)
            if len(limited) < len(prefix) or low + count >= high:
                return limited
            count *= 4

    def term(self, index: int) -> int:
        position = index - self._compacted_index - 1
        if position < 0:
            if position == -1:
                return self._compacted_term
            raise LogCompactedError
        if position >= len(self._entries):
            raise LogUnavailableError
        return self._entries[position].term

    def first_index(self) -> int:
        return self._compacted_index + 1

    def last_index(self) -> int:
        return self._compacted_index + len(self._entries)

    def snapshot(self) -> Snapshot:
        """Return the latest Raft snapshot, or the empty snapshot if none was made."""
        return self._snapshot

    def append(self, entries: Sequence[Entry]) -> None:
        """Append persisted entries, first truncating the log at the index of the first one."""
        if not entries:
            return
        position = entries[0].index - self._compacted_index - 1
        if position < 0:
            entries, position = entries[-position:], 0
            if not entries:
                return
        stored_entries = self._entries
        if position > len(stored_entries):
            raise InvariantError(f"gap in the log between entries {self.last_index()} and {entries[0].index}")
        if position < len(stored_entries):
            del stored_entries[position:]
        stored_entries += entries

    def compact(self, index: int) -> None:
        """
        Drop the entries up to and including ``index``; its term stays known.

        Raises:
            LogCompactedError: ``index`` was already compacted.
        """
        if index <= self._compacted_index:
            raise LogCompactedError
        if index > self.last_index():
            raise InvariantError(f"compaction to {index} is past the last index {self.last_index()}")
        count = index - self._compacted_index
        self._compacted_term = self._entries[count - 1].term
        del self._entries[:count]
        self._compacted_index = index

    def apply_snapshot(self, snapshot: Snapshot) -> None:
        """
        Reset the storage to a received snapshot, dropping all entries.

        Raises:
            SnapshotOutOfDateError: The stored snapshot is at least as recent.
        """
        if self._snapshot.index and self._snapshot.index >= snapshot.index:
            raise SnapshotOutOfDateError
        self._snapshot = snapshot
        self._compacted_index, self._compacted_term = snapshot.index, snapshot.term
        self._entries = []

    def create_snapshot(self, index: int, conf_state: ConfState, data: bytes = b"") -> Snapshot:
        """
        Record a snapshot of the applied state; entries are kept until `compact`.

        Args:
            index: The last index applied to it.
            conf_state: The configuration after applying it.
            data: The application's snapshot payload.

        Raises:
            SnapshotOutOfDateError: The stored snapshot is at least as recent.
        """
        if index <= self._snapshot.index:
            raise SnapshotOutOfDateError
        self._snapshot = Snapshot(index, self.term(index), conf_state, data)
        return self._snapshot
