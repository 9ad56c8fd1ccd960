"""
The log as raft sees it: the storage, then the unstable tail, and how much of it is committed and applied.

Invariant: applied <= applying <= committed <= last index.  An index is *applying* once a Ready has included
it, and applied once the caller has acknowledged applying it.
"""

from collections import deque
from collections.abc import Sequence

from twistedetcd.raft.errors import (
    InvariantError,
    LogCompactedError,
    LogLostError,
    LogUnavailableError,
)
from twistedetcd.raft.sizes import encoded_entries_size, limit_entries_by_size
from twistedetcd.raft.storage import Storage
from twistedetcd.raft.types import NO_LIMIT, Entry, EntryType, Snapshot, Trace
from twistedetcd.raft.unstable import Unstable


class RaftLog:
    """The Raft log: stable storage plus the unstable tail, with the commit and applied indexes."""

    def __init__(
        self, storage: Storage, trace: Trace | None = None, applying_bytes_max: int = NO_LIMIT
    ) -> None:
        """
        Args:
            storage: The persisted part of the log.
            trace: Logs conflicts.
            applying_bytes_max: Encoded bytes handed out to be applied and not yet acknowledged, over all
                Readys; at least one entry always goes out.
        """
        self.storage = storage
        self.unstable = Unstable(storage.last_index() + 1, trace)
        self.committed = self.applying = self.applied = storage.first_index() - 1
        self._trace = trace
        self._bytes_being_applied_max = applying_bytes_max
        self._bytes_being_applied = 0
        self._batches_being_applied: deque[tuple[int, int]] = deque()
        self._is_applying_paused = False

    def __str__(self) -> str:
        unstable = self.unstable
        return (
            f"committed={self.committed}, applied={self.applied}, applying={self.applying}, "
            f"unstable.offset={unstable.offset}, unstable.offsetInProgress={unstable.offset_in_progress}, "
            f"len(unstable.Entries)={len(unstable.entries)}"
        )

    # Reading.

    def first_index(self) -> int:
        """Return the first index whose entry can be read."""
        snapshot = self.unstable.snapshot
        return self.storage.first_index() if snapshot is None else snapshot.index + 1

    def last_index(self) -> int:
        """Return the index of the last log entry, or the snapshot's index if the log has no entries."""
        unstable = self.unstable
        return unstable.offset + len(unstable.entries) - 1

    def last_term(self) -> int:
        return self.term(self.last_index())

    def term(self, index: int) -> int:
        """
        Return the term at ``index``.

        Raises:
            LogCompactedError: ``index`` is below ``first_index() - 1``.
            LogUnavailableError: ``index`` is above ``last_index()``.
        """
        unstable = self.unstable
        if index < unstable.offset and unstable.snapshot is None:
            return self.storage.term(index)
        term = unstable.term(index)
        if term is None:
            # What the storage holds is from before the snapshot, if there is one.
            raise LogCompactedError if index < unstable.offset else LogUnavailableError
        return term

    def term_or_zero(self, index: int) -> int:
        """Return the term at ``index``; 0 when it is not known."""
        try:
            return self.term(index)
        except LogCompactedError, LogUnavailableError:
            return 0

    def has_term_at_index(self, index: int, term: int) -> bool:
        """Return whether the entry or snapshot at ``index`` has the given term."""
        try:
            return self.term(index) == term
        except LogCompactedError, LogUnavailableError:
            return False

    def is_up_to_date(self, term: int, index: int) -> bool:
        """Whether a log that ends with ``term`` at ``index`` is as up to date as this one (paper, 5.4.1)."""
        last_term = self.last_term()
        return term > last_term or (term == last_term and index >= self.last_index())

    def entries(self, low: int, bytes_max: int = NO_LIMIT) -> Sequence[Entry]:
        """Return the entries from index ``low``, limited to ``bytes_max`` but at least one if any exist."""
        offset = self.unstable.offset
        if low >= offset:
            return limit_entries_by_size(self.unstable.entries[low - offset :], bytes_max)
        last = self.last_index()
        return self.slice(low, last + 1, bytes_max) if low <= last else ()

    def slice(self, low: int, high: int, bytes_max: int = NO_LIMIT) -> Sequence[Entry]:
        """
        Return the entries in [``low``, ``high``), limited to ``bytes_max`` but at least one if any exist.

        Raises:
            LogCompactedError: ``low`` was compacted away.
            InvariantError: The range is out of bounds, or the storage has lost entries.
        """
        if low < self.first_index():
            raise LogCompactedError
        last = self.last_index()
        if low > high or high > last + 1:
            raise InvariantError(f"slice[{low},{high}) out of bound, last index is {last}")
        if low == high:
            return ()
        offset = self.unstable.offset
        if low >= offset:
            return limit_entries_by_size(self.unstable.slice(low, high), bytes_max)
        stable = self._read_stable_entries(low, min(high, offset), bytes_max)
        if high <= offset or len(stable) < offset - low:
            return stable
        bytes_left = NO_LIMIT if bytes_max >= NO_LIMIT else bytes_max - encoded_entries_size(stable)
        if bytes_left <= 0:
            return stable
        tail = limit_entries_by_size(self.unstable.slice(offset, high), bytes_left)
        if len(tail) == 1 and encoded_entries_size(tail) > bytes_left:
            return stable
        return [*stable, *tail]

    def _read_stable_entries(self, low: int, high: int, bytes_max: int) -> Sequence[Entry]:
        try:
            return self.storage.entries(low, high, bytes_max)
        except LogUnavailableError as error:
            raise InvariantError(f"entries[{low},{high}) are missing from the storage") from error

    def has_conf_change(self, low: int, high: int) -> bool:
        """Return whether a membership change lies in [``low``, ``high``)."""
        while low < high:
            page = self._read_committed_entries(low, high, self._bytes_being_applied_max)
            if any(entry.type != EntryType.NORMAL for entry in page):
                return True
            low += len(page)
        return False

    # Appending.

    def append(self, entries: Sequence[Entry]) -> int:
        """Append entries, first truncating the log at the index of the first one; return the last index."""
        if entries:
            if entries[0].index <= self.committed:
                raise InvariantError(
                    f"entry {entries[0].index} would replace a committed entry (commit index "
                    f"{self.committed})"
                )
            self.unstable.append(entries)
        return self.last_index()

    def maybe_append(self, index: int, term: int, commit: int, entries: Sequence[Entry]) -> int | None:
        """
        Append a leader's entries after the entry (``index``, ``term``), and advance the commit index.

        Only new or conflicting entries are written, so that a stale message cannot truncate the log.

        Returns:
            The last index of this message; ``None`` if the log does not match it.
        """
        if not self.has_term_at_index(index, term):
            return None
        end = self.last_index()
        for position, entry in enumerate(entries):
            if entry.index <= end and self.has_term_at_index(entry.index, entry.term):
                continue
            if entry.index <= end and self._trace:
                self._trace(
                    "INFO",
                    "found conflict at index {index} [existing term: {existing}, conflicting term: {term}]",
                    index=entry.index,
                    existing=self.term_or_zero(entry.index),
                    term=entry.term,
                )
            self.append(entries[position:])
            break
        last = index + len(entries)
        # Not past this message: the rest of the log may be another leader's.  Below, an append that ends at
        # index 2 carries commit index 4, and the follower must not apply its entries of term 2.
        #   index     1 2 3 4
        #   leader    1 1 3 3
        #   follower  1 1 2 2
        self.commit_to(min(commit, last))
        return last

    def find_conflict_by_term(self, index: int, term: int) -> tuple[int, int]:
        """
        Return the index and term of the last entry that could match a peer's log after a rejected append.

        This is the highest index up to ``index`` whose term is at most ``term``,
        or is unknown (returned as 0).
        """
        while index > 0:
            try:
                local_term = self.term(index)
            except LogCompactedError, LogUnavailableError:
                return index, 0
            if local_term <= term:
                return index, local_term
            index -= 1
        return 0, 0

    def restore(self, snapshot: Snapshot) -> None:
        """Reset the log to a snapshot received from the leader."""
        if self._trace:
            self._trace(
                "INFO",
                "log [{log}] starts to restore snapshot [index: {index}, term: {term}]",
                log=str(self),
                index=snapshot.index,
                term=snapshot.term,
            )
        self.committed = snapshot.index
        self.unstable.restore(snapshot)

    # Committing and applying.

    def commit_to(self, index: int) -> None:
        """Raise the commit index; it never falls."""
        if index <= self.committed:
            return
        if index > self.last_index():
            raise LogLostError(
                f"commit index {index} is past the last index {self.last_index()}: log lost or damaged?"
            )
        self.committed = index

    def maybe_commit(self, index: int, term: int) -> bool:
        """Commit up to ``index`` if its entry has ``term``; older terms commit indirectly (paper, 5.4.2)."""
        # A majority does not protect an entry of an older term.  Below, member 1 leads term 4 and has copied
        # entry 2 to a majority.  Member 3 can still win term 5, since its last term is higher than member
        # 2's, and overwrite that entry.  Once entry 3 is on a majority, it cannot.
        #   index     1 2 3
        #   member 1  1 2 4
        #   member 2  1 2
        #   member 3  1 3
        if index <= self.committed or self.term_or_zero(index) != term:
            return False
        self.commit_to(index)
        return True

    def has_next_committed_entries(self, allow_unstable: bool) -> bool:
        """Return whether committed entries are ready to be applied."""
        return self.applying < self._max_appliable_index(allow_unstable)

    def next_committed_entries(self, allow_unstable: bool) -> Sequence[Entry]:
        """
        Return the committed entries to apply next.

        Args:
            allow_unstable: Include entries that this member has not yet persisted.
        """
        end = self._max_appliable_index(allow_unstable)
        if self.applying >= end:
            return ()
        bytes_left = self._bytes_being_applied_max - self._bytes_being_applied
        return self._read_committed_entries(self.applying + 1, end + 1, bytes_left)

    def _read_committed_entries(self, low: int, high: int, bytes_max: int) -> Sequence[Entry]:
        try:
            if high <= self.unstable.offset and self.unstable.snapshot is None:
                return self._read_stable_entries(low, high, bytes_max)
            return self.slice(low, high, bytes_max)
        except LogCompactedError as error:
            raise InvariantError(f"entries[{low},{high}) were compacted before they were applied") from error

    def _max_appliable_index(self, allow_unstable: bool) -> int:
        # Entries that follow a pending snapshot wait for it: they apply to its state, not to the old one.
        if self._is_applying_paused or self.unstable.snapshot is not None:
            return 0
        return self.committed if allow_unstable else min(self.committed, self.unstable.offset - 1)

    def mark_entries_applying(self, entries: Sequence[Entry], allow_unstable: bool) -> None:
        """Mark the entries returned by `next_committed_entries` as being applied."""
        appliable_index = self._max_appliable_index(allow_unstable)
        self.applying = entries[-1].index
        size = encoded_entries_size(entries)
        self._batches_being_applied.append((self.applying, size))
        self._bytes_being_applied += size
        self._is_applying_paused = (
            self._bytes_being_applied >= self._bytes_being_applied_max or self.applying < appliable_index
        )

    def applied_to(self, index: int, acknowledged_through: int = 0) -> None:
        """
        Advance the applied index to ``index``.

        Args:
            index: The last index applied; never below that of the call before.
            acknowledged_through: Entries up to this index no longer count towards the limit.  So entries
                that a snapshot overtook count until they are acknowledged too.
        """
        if not self.applied <= index <= self.committed:
            raise InvariantError(f"applied index {index} is not within [{self.applied}, {self.committed}]")
        self.applied = index
        self.applying = max(self.applying, index)
        while self._batches_being_applied and self._batches_being_applied[0][0] <= acknowledged_through:
            self._bytes_being_applied -= self._batches_being_applied.popleft()[1]
        self._is_applying_paused = self._bytes_being_applied >= self._bytes_being_applied_max
