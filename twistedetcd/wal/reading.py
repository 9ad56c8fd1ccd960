"""WAL replay, starting from a snapshot that the WAL has recorded and committed."""

import os.path
from collections.abc import Callable
from contextlib import closing

from twistedetcd.errors import WALCorruptError, WALDamagedError, WALSnapshotError
from twistedetcd.interfaces import IFile, IFiles, Recovered
from twistedetcd.raft.changebytes import decode_conf_change
from twistedetcd.raft.errors import ConfChangeError
from twistedetcd.raft.types import ConfChange, ConfChangeType, Entry, EntryType, HardState
from twistedetcd.wal.record import CRC, ENTRY, METADATA, SNAPSHOT, STATE
from twistedetcd.wal.scanner import RecordScanner
from twistedetcd.wal.segments import list_segments, segments_from_index
from twistedetcd.wire import (
    SequentialEntryDecoder,
    SnapshotRecord,
    decode_hard_state,
    decode_snapshot_record,
    encode_hard_state,
)

_VALID_ENTRY_TYPES = frozenset(map(int, EntryType))
# Exceeds any real number of elections; detects a vote misread as a term.
_PLAUSIBLE_TERM_INCREASE_MAX = 1 << 32


class WALReader:
    """Rebuilds raft state from the records of consecutive WAL segments."""

    def __init__(self, snapshot_index: int, snapshot_term: int) -> None:
        """Prepare to replay the entries after a Raft snapshot, which the WAL must have a record of."""
        self._snapshot_index = snapshot_index
        self._snapshot_term = snapshot_term
        self._has_seen_start_snapshot = False
        self.applied_index = self.applied_bytes = 0
        """Replay keeps only the newest ``applied_bytes`` of the entries up to ``applied_index``."""
        self.is_entry_needed: Callable[[Entry], bool] | None = None
        """Selects further applied entries to keep along with the membership changes."""
        # The first index of each term, and the term.  (A replaced entry may be older than the snapshot.)
        self._term_start_indexes = [(snapshot_index, 0)]
        self._last_index = snapshot_index
        self._entry_decoder = SequentialEntryDecoder()
        self._buffered_entry_bytes = 0
        self._retained_entries: list[Entry] = []
        self.entry_bytes = 0
        """Bytes of all entries that were read, replaced ones included."""
        self.crc: int | None = None
        self.metadata: bytes | None = None
        self.hard_state = HardState()
        self.entries: list[Entry] = []
        self.snapshots: list[SnapshotRecord] = []

    def replay_segment(self, file: IFile, name: str, last: bool) -> RecordScanner:
        """Replay a segment and return its exhausted scanner, or raise `WALCorruptError`."""
        scanner = RecordScanner(file.read, file.size(), self.crc, name, last)
        for kind, data in scanner:
            try:
                self._replay_record(kind, data)
            except ValueError as error:
                raise scanner.build_corruption_error(str(error)) from error
        # A segment is renamed into place only after its header is durable.
        if scanner.offset == 0:
            raise scanner.build_corruption_error("the segment does not begin with its checksum record")
        if self.metadata is None:
            raise scanner.build_corruption_error("the segment ends before its metadata")
        if not self._snapshot_index and not self._has_seen_start_snapshot:
            raise scanner.build_corruption_error("the first segment ends before its initial snapshot record")
        if scanner.has_garbage_tail:
            self._check_no_entries_lost(scanner)
        elif last and self.applied_index > self._last_readable_index() and scanner.has_later_record():
            # Zeros look like a torn write, but an entry is applied only once it is durable.
            reason = f"entry {self.applied_index} was applied, but the WAL is unreadable before it"
            raise WALDamagedError(*scanner.build_corruption_error(reason).args)
        self.crc = scanner.crc
        return scanner

    def _last_readable_index(self) -> int:
        return max([self._last_index, *(snapshot.index for snapshot in self.snapshots)])

    def _check_no_entries_lost(self, scanner: RecordScanner) -> None:
        """Raise `WALCorruptError` if a committed or applied entry lies beyond the last readable record."""
        last = self._last_readable_index()
        committed_index = max(self.hard_state.commit, self.applied_index)
        if committed_index > last:
            raise scanner.build_corruption_error(
                f"entry {committed_index} was committed, but nothing after entry {last} is readable"
            )

    def finish(self, directory: str) -> Recovered:
        """Return the recovered state; raise `WALSnapshotError` if the snapshot is missing or uncommitted."""
        assert self.metadata is not None, "no segment was read"
        index, term = self._snapshot_index, self._snapshot_term
        if not self._has_seen_start_snapshot:
            raise WALSnapshotError(
                f"The WAL in {directory} has no record of the snapshot at index {index} of term {term}"
            )
        if index > self.hard_state.commit:
            # The snapshot's record was written, but not the hard state that commits its index.
            raise WALSnapshotError(
                f"The WAL in {directory} is committed to index {self.hard_state.commit}, which is before the "
                f"snapshot at {index}"
            )
        left_out = None
        if self.entries and self.entries[0].index > index + 1:
            last = self.entries[0].index - 1
            left_out = last, next(term for first, term in reversed(self._term_start_indexes) if first <= last)
        return Recovered(
            self.metadata,
            self.hard_state,
            self.entries,
            self.snapshots,
            left_out=left_out,
            changes=self._retained_entries,
        )

    def _replay_record(self, kind: int, data: bytes) -> None:
        if kind == ENTRY:
            entry, is_consecutive = self._entry_decoder.decode(data)
            # Entries up to the snapshot must be skipped, and the first one after it must record its term, so
            # those take the general path.
            if is_consecutive and entry.index > self._snapshot_index + 1:
                self._append_entry(entry)
            else:
                self._replay_entry(entry)
        elif kind == STATE:
            self._replay_hard_state(decode_hard_state(data), data)
        elif kind == METADATA:
            if self.metadata is not None and self.metadata != data:
                raise ValueError("the member metadata differs from that of earlier records")
            self.metadata = data
        elif kind == SNAPSHOT:
            self._replay_snapshot(decode_snapshot_record(data))
        elif kind != CRC:
            raise ValueError(f"unknown record type {kind}")

    # The checksum does not cover the record type.  If corruption turns an entry into a hard state or the
    # reverse, the checks below detect it by its implausible values.

    def _replay_hard_state(self, state: HardState, data: bytes) -> None:
        if state.term < self.hard_state.term or encode_hard_state(state) != data:
            raise ValueError(f"invalid hard state after term {self.hard_state.term}")
        self.hard_state = state

    def _replay_entry(self, entry: Entry) -> None:
        index, term = entry.index, entry.term
        if entry.type not in _VALID_ENTRY_TYPES:
            raise ValueError(f"entry {index} has the unknown type {entry.type}")
        if index <= self._snapshot_index:
            # Skipped, but it still overwrites everything after it.  Below, with a snapshot at index 3, the
            # old leader's entries 4 and 5 would otherwise reappear after the snapshot.
            #   index          1 2 3 4 5
            #   written first  1 1 1 1 1
            #   written later      2
            if self.entries:
                self._drop_overwritten_entries(entry)
                self._last_index = self._snapshot_index
                del self._term_start_indexes[1:]
            return
        if index > self._last_index + 1:
            raise ValueError(f"slice out of range: entry {index} where {self._last_index + 1} is the next")
        terms = self._term_start_indexes
        while len(terms) > 1 and terms[-1][0] >= index:
            terms.pop()
        if term < terms[-1][1]:
            raise ValueError(f"entry {index} has a lower term than the one before it")
        if term > self.hard_state.term + _PLAUSIBLE_TERM_INCREASE_MAX:
            raise ValueError(f"entry {index} has the term {term}, implausibly far above the one before it")
        if entry.type == EntryType.CONF_CHANGE and not entry.data:
            raise ValueError(f"entry {index} is a configuration change without data")
        if term > terms[-1][1]:
            terms.append((index, term))
        if index <= self._last_index:
            self._drop_overwritten_entries(entry)
        self._append_entry(entry)

    def _append_entry(self, entry: Entry) -> None:
        """Append a validated entry, and trim applied entries if they use too much memory."""
        self._last_index = entry.index
        self.entries.append(entry)
        size = len(entry.data)
        self.entry_bytes += size
        self._buffered_entry_bytes += size
        if self._buffered_entry_bytes > 2 * self.applied_bytes:
            self._trim_applied_entries()

    def _drop_overwritten_entries(self, entry: Entry) -> None:
        """Drop the entries from ``entry.index`` on, which a new leader has overwritten."""
        entries, index = self.entries, entry.index
        position = index - entries[0].index
        is_conflict = position >= 0 and entries[position] != entry and entries[position].term == entry.term
        if is_conflict and not _is_forced_by_etcd(entry, self.hard_state):
            raise ValueError(f"entry {index} conflicts with an earlier entry of the same term {entry.term}")
        del entries[max(position, 0) :]
        self._buffered_entry_bytes = sum([len(kept.data) for kept in entries])
        while self._retained_entries and self._retained_entries[-1].index >= index:
            self._retained_entries.pop()

    def _trim_applied_entries(self) -> None:
        """Drop the oldest applied entries, but keep their membership changes."""
        entries, count = self.entries, 0
        # The last entry stays even if it is applied: it tells where the log ends, and in which term.
        while self._buffered_entry_bytes > self.applied_bytes and entries[count].index < min(
            self.applied_index + 1, self._last_index
        ):
            self._buffered_entry_bytes -= len(entries[count].data)
            if entries[count].type or (
                self.is_entry_needed is not None and self.is_entry_needed(entries[count])
            ):
                self._retained_entries.append(entries[count])
            count += 1
        del entries[:count]

    def _replay_snapshot(self, snapshot: SnapshotRecord) -> None:
        self.snapshots.append(snapshot)
        if snapshot[:2] == (self._snapshot_index, self._snapshot_term):
            self._has_seen_start_snapshot = True


def _is_forced_by_etcd(entry: Entry, state: HardState) -> bool:
    """
    Return whether etcd's ``--force-new-cluster`` may have written an entry after this hard state.

    It overwrites the uncommitted entries without beginning a new term. It adds its own member if that is not
    listed, and removes the others. No client requested these changes, so they have no request ID.
    """
    if entry.type != EntryType.CONF_CHANGE or entry.index <= state.commit or entry.term != state.term:
        return False
    try:
        change = decode_conf_change(entry)
    except ConfChangeError:
        return False
    forced_types = ConfChangeType.ADD_NODE, ConfChangeType.REMOVE_NODE
    return isinstance(change, ConfChange) and not change.id and change.type in forced_types


def read_metadata(files: IFiles, directory: str) -> bytes | None:
    """Return the metadata in the newest segment, if there is one.  This takes no lock."""
    for name in list_segments(files, directory)[-1:]:
        path = os.path.join(directory, str(name))
        with closing(files.open(path)) as file:
            for kind, data in RecordScanner(file.read, file.size(), None, path, True):
                if kind == METADATA:
                    return bytes(data)
    return None


def committed_snapshots(files: IFiles, directory: str) -> set[tuple[int, int]]:
    """
    Return the index and term of each snapshot that the WAL has recorded and committed.

    This scans the whole WAL, and stops silently at corruption, which opening the WAL will report.
    """
    found: list[SnapshotRecord] = []
    commit = 0
    crc = None
    names = list_segments(files, directory)
    sequences = {name.sequence for name in names}
    for name in names:
        if name.sequence - 1 not in sequences:
            crc = None  # A purge is not synced, so a power loss can bring back a segment before a gap.
        path = os.path.join(directory, str(name))
        file = files.open(path)
        try:
            scanner = RecordScanner(file.read, file.size(), crc, path, name == names[-1])
            for kind, data in scanner:
                if kind == SNAPSHOT:
                    found.append(decode_snapshot_record(data))
                elif kind == STATE:
                    commit = max(commit, decode_hard_state(data).commit)
            crc = scanner.crc
        except WALCorruptError, ValueError:
            break
        finally:
            file.close()
    return {(snapshot.index, snapshot.term) for snapshot in found if snapshot.index <= commit}


def verify(
    files: IFiles,
    directory: str,
    snapshot_index: int = 0,
    snapshot_term: int = 0,
    applied_index: int = 0,
    keep: Callable[[Entry], bool] | None = None,
) -> Recovered:
    """
    Replay the WAL from a snapshot without locking or modifying it, ignoring a torn tail.

    Entries up to ``applied_index`` may be omitted.  Those that ``keep`` selects are then returned among the
    result's ``changes``.

    Raises:
        WALCorruptError: A previously durable record is unreadable.
        WALSnapshotError: The snapshot is not recorded and committed.
        WALError: A segment is missing.
    """
    names = segments_from_index(list_segments(files, directory), snapshot_index, directory)
    reader = WALReader(snapshot_index, snapshot_term)
    reader.applied_index, reader.is_entry_needed = applied_index, keep
    for name in names:
        path = os.path.join(directory, str(name))
        with closing(files.open(path)) as file:
            reader.replay_segment(file, path, name == names[-1])
    return reader.finish(directory)
