"""
The log entries and snapshot that have not been persisted yet.

``entries[n]`` has index ``offset + n``.  Entries below ``offset_in_progress`` were handed out to be saved.
They are dropped when the save is acknowledged, unless they were replaced meanwhile.
"""

from collections.abc import Sequence

from twistedetcd.raft.errors import InvariantError
from twistedetcd.raft.types import Entry, Snapshot, Trace


class Unstable:
    """The unpersisted log tail.  Invariant: ``offset <= offset_in_progress <= offset + len(entries)``."""

    __slots__ = ("_trace", "entries", "offset", "offset_in_progress", "snapshot", "snapshot_in_progress")

    def __init__(self, offset: int, trace: Trace | None = None) -> None:
        """
        Args:
            offset: One past the last index of the storage.
            trace: Logs truncations and stale acknowledgements.
        """
        self.offset = self.offset_in_progress = offset
        self.entries: list[Entry] = []
        self.snapshot: Snapshot | None = None
        self.snapshot_in_progress = False
        self._trace = trace

    def term(self, index: int) -> int | None:
        """Return the term at ``index``, or ``None`` if that index is not in the unstable log."""
        position = index - self.offset
        if position < 0:
            return self.snapshot.term if self.snapshot and self.snapshot.index == index else None
        return self.entries[position].term if position < len(self.entries) else None

    def slice(self, low: int, high: int) -> list[Entry]:
        """Return the entries in [``low``, ``high``), all of which must be unstable."""
        if not self.offset <= low <= high <= self.offset + len(self.entries):
            upper = self.offset + len(self.entries)
            raise InvariantError(f"unstable.slice[{low},{high}) out of bound [{self.offset},{upper}]")
        return self.entries[low - self.offset : high - self.offset]

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries, first truncating the log at the index of the first one."""
        first = entries[0].index
        end = self.offset + len(self.entries)
        if first == end:
            self.entries += entries
        elif first <= self.offset:
            if self._trace:
                self._trace("INFO", "replace the unstable entries from index {index}", index=first)
            self.entries = list(entries)
            self.offset = self.offset_in_progress = first
        else:
            if self._trace:
                self._trace("INFO", "truncate the unstable entries before index {index}", index=first)
            self.entries = self.slice(self.offset, first)
            self.entries += entries
            # The write in flight holds the replaced entries, so the next Ready must include the new ones.
            self.offset_in_progress = min(self.offset_in_progress, first)

    def restore(self, snapshot: Snapshot) -> None:
        """Discard all unstable entries and keep ``snapshot`` until it is persisted."""
        self.offset = self.offset_in_progress = snapshot.index + 1
        self.entries = []
        self.snapshot = snapshot
        self.snapshot_in_progress = False

    def next_entries(self) -> list[Entry]:
        """Return the unstable entries that no Ready has included yet."""
        return self.entries[self.offset_in_progress - self.offset :]

    def next_snapshot(self) -> Snapshot | None:
        """Return the unstable snapshot, unless a Ready has already included it."""
        return None if self.snapshot_in_progress else self.snapshot

    def mark_persist_in_progress(self) -> None:
        """Mark all unstable entries and the snapshot as being persisted."""
        self.offset_in_progress = self.offset + len(self.entries)
        self.snapshot_in_progress = self.snapshot is not None

    def stable_to(self, term: int, index: int) -> None:
        """
        Drop the entries up to ``index`` from the unstable log, now that they are persisted.

        If that entry no longer has ``term``, it was replaced during the write, and all entries are kept.
        """
        held = self.term(index)
        if held is None:
            if self._trace:
                self._trace("INFO", "entry at index {index} missing from unstable log; ignoring", index=index)
        elif index < self.offset:
            if self._trace:
                self._trace("INFO", "entry at index {index} matched unstable snapshot; ignoring", index=index)
        elif held != term:
            if self._trace:
                self._trace(
                    "INFO",
                    "entry at (index,term)=({index},{term}) mismatched with entry at ({index},{held}) "
                    "in unstable log; ignoring",
                    index=index,
                    term=term,
                    held=held,
                )
        else:
            del self.entries[: index + 1 - self.offset]
            self.offset = index + 1
            self.offset_in_progress = max(self.offset_in_progress, self.offset)

    def stable_snapshot_to(self, index: int) -> None:
        """Drop the unstable snapshot at ``index`` once it has been persisted."""
        if self.snapshot and self.snapshot.index == index:
            self.snapshot = None
            self.snapshot_in_progress = False
