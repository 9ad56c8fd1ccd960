"""A non-durable, in-memory WAL for tests."""

from collections.abc import Sequence
from typing import Self

from twisted.internet.defer import Deferred, fail, succeed
from zope.interface import implementer

from twistedetcd.errors import WALClosedError, WALSnapshotError
from twistedetcd.interfaces import IWAL, Recovered
from twistedetcd.raft.types import ConfState, Entry, HardState
from twistedetcd.wire import SnapshotRecord, encode_entries


@implementer(IWAL)
class MemoryWAL:
    """
    An in-memory `IWAL` that records its calls.

    Attributes:
        recorded_save_calls: The arguments of each `save` call, in order.
        entries: The entries that a restart would read.
        hard_state: The most recently saved hard state.
        snapshots: The records of `save_snapshot`, in order.
        last_released_index: The last index passed to `release_to`.
        segment_cut_count: Number of `cut` calls.
        closed: Whether `close` was called.
    """

    def __init__(self) -> None:
        self.recorded_save_calls: list[tuple[HardState | None, tuple[Entry, ...]]] = []
        self.entries: list[Entry] = []
        self.hard_state = HardState()
        self.snapshots: list[SnapshotRecord] = []
        self.last_released_index = self.segment_cut_count = 0
        self.closed = False
        self._opened_at_snapshot = SnapshotRecord(0, 0)
        self._written_bytes = 0

    @property
    def size_bytes(self) -> int:
        """Encoded size of all entries ever saved; as in a WAL file, overwritten entries still count."""
        return self._written_bytes

    def save(self, state: HardState | None, entries: Sequence[Entry]) -> Deferred[None]:
        """Store Raft entries and hard state in memory, completing synchronously."""
        if self.closed:
            return fail(WALClosedError("in-memory WAL is closed"))
        self.recorded_save_calls.append((state, tuple(entries)))
        if entries:
            first = entries[0].index
            while self.entries and self.entries[-1].index >= first:
                self.entries.pop()
            self.entries.extend(entries)
            self._written_bytes += sum(map(len, encode_entries(entries)))
        if state is not None:
            self.hard_state = state
        return succeed(None)

    def save_snapshot(
        self, index: int, term: int, conf_state: ConfState, state: HardState | None = None
    ) -> Deferred[None]:
        """Record the position of a Raft snapshot in the WAL."""
        if self.closed:
            return fail(WALClosedError("in-memory WAL is closed"))
        self.snapshots.append(SnapshotRecord(index, term, conf_state))
        if state is not None:
            self.hard_state = state
        return succeed(None)

    def release_to(self, index: int) -> None:
        """Record the index without discarding entries; see `IWAL.release_to`."""
        if self.closed:
            raise WALClosedError("in-memory WAL is closed")
        self.last_released_index = index

    def cut(self) -> Deferred[None]:
        """Count the call without starting a segment; see `IWAL.cut`."""
        if self.closed:
            return fail(WALClosedError("in-memory WAL is closed"))
        self.segment_cut_count += 1
        return succeed(None)

    def purge(self, keep: int) -> Deferred[int]:
        """Remove nothing, because there is only one segment; see `IWAL.purge`."""
        return succeed(0)

    def reopened(self, snapshot_index: int = 0, snapshot_term: int = 0) -> Self:
        """Simulate a restart: return a copy of this WAL, opened at the given snapshot."""
        again = type(self)()
        again.entries, again.hard_state = list(self.entries), self.hard_state
        again.snapshots, again._written_bytes = list(self.snapshots), self._written_bytes
        again._opened_at_snapshot = SnapshotRecord(snapshot_index, snapshot_term)
        return again

    def read_all(self) -> Recovered:
        """Return the WAL's state and the entries after the snapshot at which it was opened."""
        index, term, _ = self._opened_at_snapshot
        known = {snapshot[:2] for snapshot in self.snapshots if snapshot.index <= self.hard_state.commit}
        if index and (index, term) not in known:
            self.close()
            raise WALSnapshotError(f"in-memory WAL has no committed snapshot {index} of term {term}")
        entries = [entry for entry in self.entries if entry.index > index]
        return Recovered(b"", self.hard_state, entries, list(self.snapshots))

    def close(self) -> None:
        """Close the in-memory WAL."""
        self.closed = True
