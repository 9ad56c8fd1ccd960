"""
Raft's storage: the entries in memory, preceded by older ones on disk that a lagging member still needs.

The files hold only applied entries and serve only this process, so they are never synced, and losing them
costs a snapshot. They are separate from the WAL, whose plugin interface cannot read an entry by its index.
All I/O runs in a worker thread: raft gets no entries from a file that is not loaded, and asks again later.
"""

import os.path
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from operator import attrgetter, itemgetter
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, DeferredLock, succeed
from twisted.python.failure import Failure

from twistedetcd.errors import MemberError
from twistedetcd.interfaces import IFiles, RunInThread
from twistedetcd.raft.errors import LogCompactedError
from twistedetcd.raft.sizes import entries_payload_size, limit_entries_by_size
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import ConfState, Entry, HardState, Message, MessageType, Snapshot
from twistedetcd.util.checksum import crc32c
from twistedetcd.util.logger import Logger
from twistedetcd.wire import decode_message, encode_message

MEBIBYTE = 1024 * 1024
ENTRY_OVERHEAD_BYTES = 200
"""An entry's memory besides its data."""
LOADED_FILES_MAX = 8
"""Enough for four members at different positions, each with the next file read ahead."""


class CatchUpLimits(NamedTuple):
    """The byte limits of replication to lagging members. The simulation uses smaller ones."""

    message_bytes: int = MEBIBYTE
    """The entries in one append."""
    window_bytes: int = 8 * MEBIBYTE
    """The unacknowledged entries per member. Twice Linux's largest default TCP send buffer, so that the
    connection is the limit for a distant follower, and well below a transport's send queue."""
    memory_bytes: int = 64 * MEBIBYTE
    """The applied entries in memory."""
    file_bytes: int = 2 * MEBIBYTE
    """The entries in one file."""
    absent_member_bytes: int = 256 * MEBIBYTE
    """The entries that are kept for a member that makes no progress."""


class CatchUpDirectory(NamedTuple):
    """Where the files are kept. The directory must not exist at first."""

    files: IFiles
    path: str
    run_in_worker: RunInThread
    require_space: Callable[[int], None]
    """Raises ``MemberError`` unless so many bytes are free. Blocks."""


@dataclass(slots=True, eq=False)
class _LogFile:
    name: str
    first_index: int
    last_index: int
    size_bytes: int
    term_starts: list[tuple[int, int]]
    """Each term's first index and the term, beginning with the entry before ``first_index``."""
    entries: Sequence[Entry] | None
    """The entries, until they are written, and while they are loaded."""
    checksum: int | None = None
    """Set once the file is written."""
    is_loading: bool = False
    is_dropped: bool = False


def entries_memory_bytes(entries: Sequence[Entry]) -> int:
    """Return the memory that entries take, which is the measure of every limit on retained entries."""
    return entries_payload_size(entries) + ENTRY_OVERHEAD_BYTES * len(entries)


class CatchUpLog:
    """
    A `twistedetcd.raft.storage.Storage` whose oldest entries can be moved to disk.

    Invariant: the files are contiguous, and the last one ends just before the first entry in ``memory``.

    Attributes:
        memory: The newer entries. Call `drop_files` before or right after compacting it directly.
        disk_bytes: The size of the entries in files, by `entries_memory_bytes`.
        on_loaded: Called when entries that raft has asked for have become available.
    """

    _log = Logger()

    def __init__(self, directory: CatchUpDirectory, limits: CatchUpLimits) -> None:
        self.memory = MemoryStorage()
        self.limits = limits
        self.disk_bytes = 0
        self.on_loaded: list[Callable[[], None]] = []
        self._directory = directory
        self._log_files: list[_LogFile] = []
        self._loaded_files: dict[_LogFile, None] = {}
        """The files that were read back, least recently used first."""
        self._unwritten_bytes = 0
        self._created_file_count = 0
        self._disk_lock = DeferredLock()
        """Keeps the writes and removals in order, and leaves the other worker threads free."""

    # Raft's view.

    def initial_state(self) -> tuple[HardState, ConfState]:
        return self.memory.initial_state()

    def snapshot(self) -> Snapshot:
        return self.memory.snapshot()

    def first_index(self) -> int:
        """Return the index of the first entry, on disk or in memory."""
        return self._log_files[0].first_index if self._log_files else self.memory.first_index()

    def last_index(self) -> int:
        return self.memory.last_index()

    def term(self, index: int) -> int:
        """Return the term of an entry, without reading a file."""
        if not self._log_files or index >= self._log_files[-1].last_index:
            return self.memory.term(index)
        term_starts = self._log_files[self._position_of(index + 1)].term_starts
        return term_starts[bisect_right(term_starts, index, key=itemgetter(0)) - 1][1]

    def entries(self, low: int, high: int, bytes_max: int) -> Sequence[Entry]:
        """Return entries from ``low`` on; none if their file must be loaded first, which then begins."""
        if not self._log_files or low > self._log_files[-1].last_index:
            return self.memory.entries(low, high, bytes_max)
        position = self._position_of(low)
        file = self._log_files[position]
        for wanted in self._log_files[position : position + 2]:
            self._load(wanted)
        if file.entries is None:
            return ()
        return limit_entries_by_size(
            file.entries[low - file.first_index : high - file.first_index], bytes_max
        )

    def _position_of(self, index: int) -> int:
        if index < self._log_files[0].first_index:
            raise LogCompactedError
        return bisect_left(self._log_files, index, key=attrgetter("last_index"))

    # Moving and dropping entries.

    def move_to_disk(self, last_index: int) -> None:
        """Move the entries up to ``last_index``, which must be applied, from memory to files."""
        memory = self.memory
        # Only earlier files count: however large this batch is, the disk has had no time for it yet.
        is_disk_too_slow = self._unwritten_bytes > 2 * self.limits.memory_bytes
        while (first := memory.first_index()) <= last_index:
            entries = memory.entries(first, last_index + 1, self.limits.file_bytes)
            term_starts = [(first - 1, memory.term(first - 1))]
            term_starts += [(next(run).index, term) for term, run in groupby(entries, attrgetter("term"))]
            self._created_file_count += 1
            size = entries_memory_bytes(entries)
            file = _LogFile(
                str(self._created_file_count), first, entries[-1].index, size, term_starts, entries
            )
            memory.compact(file.last_index)
            self._log_files.append(file)
            self.disk_bytes += size
            self._unwritten_bytes += size
            self._disk_lock.run(self._write, file).addErrback(self._on_file_failed, file)
        if self._log_files and is_disk_too_slow:
            self._give_up("the disk is too slow")

    def drop_files(self, last_index: int | None = None) -> None:
        """Drop the files that hold no entry after ``last_index``; by default all of them."""
        count = len(self._log_files)
        if last_index is not None:
            count = bisect_right(self._log_files, last_index, key=attrgetter("last_index"))
        dropped, self._log_files = self._log_files[:count], self._log_files[count:]
        for file in dropped:
            self.disk_bytes -= file.size_bytes
            self._unwritten_bytes -= file.size_bytes if file.checksum is None else 0
            file.entries, file.is_dropped = None, True
            self._loaded_files.pop(file, None)
            removing = self._disk_lock.run(
                self._run_in_worker, self._directory.files.remove, self._path(file)
            )
            removing.addErrback(self._on_removal_failed)

    def close(self) -> None:
        """Remove the files. Blocks. The next start removes one that a thread is still writing."""
        for file in self._log_files:
            file.entries, file.is_dropped = None, True
        self._log_files = []
        self._directory.files.remove_directory(self._directory.path)

    def _write(self, file: _LogFile) -> Deferred[None]:
        if file.entries is None:
            return succeed(None)  # It was dropped while it waited.
        writing = self._run_in_worker(self._write_file, self._path(file), file.entries, self.disk_bytes)
        return writing.addCallback(self._on_written, file)

    def _write_file(self, path: str, entries: Sequence[Entry], disk_bytes: int) -> int:
        files, directory = self._directory.files, self._directory.path
        # The files take at most half of the free space, because the store and the WAL keep growing.
        self._directory.require_space(disk_bytes)
        files.make_directory(directory)
        data = encode_message(Message(MessageType.APP, entries=entries))
        with closing(files.open(path, create=True)) as file:
            file.write(0, data)
        return crc32c(data)

    def _on_written(self, checksum: int, file: _LogFile) -> None:
        if not file.is_dropped:
            file.checksum, file.entries = checksum, None
            self._unwritten_bytes -= file.size_bytes

    def _load(self, file: _LogFile) -> None:
        if file in self._loaded_files:
            self._loaded_files[file] = self._loaded_files.pop(file)
        elif file.entries is None and not file.is_loading:
            file.is_loading = True
            reading = self._run_in_worker(self._read_file, self._path(file), file.checksum)
            reading.addCallbacks(self._on_read, self._on_file_failed, (file,), errbackArgs=(file,))

    def _read_file(self, path: str, checksum: int) -> Sequence[Entry]:
        with closing(self._directory.files.open(path)) as file:
            data = file.read(0, file.size())
        # Otherwise a flipped bit would become part of another member's log.
        if crc32c(data) != checksum:
            raise MemberError(f"{path} does not match its checksum; check the disk")
        return decode_message(data).entries

    def _on_read(self, entries: Sequence[Entry], file: _LogFile) -> None:
        if file.is_dropped:
            return
        file.entries, file.is_loading = entries, False
        self._loaded_files[file] = None
        if len(self._loaded_files) > LOADED_FILES_MAX:
            oldest = next(iter(self._loaded_files))
            oldest.entries = self._loaded_files.pop(oldest)
        for loaded in self.on_loaded:
            loaded()

    def _on_file_failed(self, failure: Failure, file: _LogFile) -> None:
        failure.trap(OSError, MemberError)
        if not file.is_dropped:
            self._give_up(failure.getErrorMessage())

    def _give_up(self, reason: str) -> None:
        self._log.warn(
            "cannot keep the log for a lagging member in {path}, so it will need a snapshot: {reason}",
            path=self._directory.path,
            reason=reason,
        )
        self.drop_files()

    def _on_removal_failed(self, failure: Failure) -> None:
        failure.trap(OSError)
        self._log.warn(
            "failed to remove a file of the log; the next start will: {error}", error=failure.value
        )

    def _path(self, file: _LogFile) -> str:
        return os.path.join(self._directory.path, file.name)

    def _run_in_worker(self, function: Callable[..., Any], *arguments: object) -> Deferred[Any]:
        return self._directory.run_in_worker(partial(function, *arguments))
