"""
Naming, locking and preallocation of WAL segment files.

Segments are filled with zeros, not just reserved, so that later fsyncs need not update block metadata.  The
zeros also distinguish a torn write from corruption (see ``scanner.py``).
"""

import os.path
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import pairwise
from typing import Final, NamedTuple

from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from twistedetcd.errors import WALClosedError, WALDamagedError, WALError, WALSnapshotError
from twistedetcd.interfaces import IFile, IFiles, RunInThread
from twistedetcd.util.logger import Logger

PREALLOCATION_STEP_BYTES: Final = 1 << 20
"""Bytes preallocated per fsync, which bounds the delay to fsyncs of the active segment."""
_ZERO_FILL_CHUNK = bytes(1 << 20)
_SEGMENT_NAME_PATTERN = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.wal")


class SegmentName(NamedTuple):
    """A segment's file name: its sequence number and the first entry index that it may contain."""

    sequence: int
    first_index: int

    def __str__(self) -> str:
        return f"{self.sequence:016x}-{self.first_index:016x}.wal"


def parse_segment_name(name: str) -> SegmentName | None:
    """Parse a segment's file name; return ``None`` for any other name."""
    match = _SEGMENT_NAME_PATTERN.fullmatch(name)
    return SegmentName(int(match[1], 16), int(match[2], 16)) if match else None


def list_segments(files: IFiles, directory: str) -> list[SegmentName]:
    """List the segments in a directory, oldest first."""
    return sorted(filter(None, map(parse_segment_name, files.list(directory))))


def segments_from_index(names: Iterable[SegmentName], index: int, directory: str) -> list[SegmentName]:
    """
    Return the segments needed to replay the entries after ``index``, oldest first.

    First indexes need not ascend, because a new leader may overwrite entries.

    Raises:
        WALSnapshotError: The WAL starts after ``index``.
        WALError: The WAL does not exist.
        WALDamagedError: It lacks a segment.
    """
    ordered = sorted(names)
    if not ordered:
        raise WALError(f"There is no WAL in {directory}")
    first = max((at for at, name in enumerate(ordered) if name.first_index <= index), default=None)
    if first is None:
        raise WALSnapshotError(
            f"The WAL in {directory} begins at index {ordered[0].first_index}, after index {index}"
        )
    needed = ordered[first:]
    for name, successor in pairwise(needed):
        if successor.sequence != name.sequence + 1:
            raise WALDamagedError(
                f"A WAL segment is missing between {name} and {successor} in {directory}; "
                "replace this member or restore a backup"
            )
    return needed


def remove_segments(files: IFiles, directory: str, names: Iterable[SegmentName]) -> int:
    """
    Delete segments in order, stopping at one locked by another process; return the number deleted.

    The directory is not synced, since it is harmless if a crash restores them.
    """
    count = 0
    for name in names:
        path = os.path.join(directory, str(name))
        if files.exists(path):
            file = files.open(path)
            try:
                file.lock()
                files.remove(path)
            except BlockingIOError:
                # Deleting later segments would leave a gap, which no reader of this one could cross.
                break
            finally:
                file.close()
        count += 1
    return count


def lock_segment(file: IFile) -> None:
    """Lock a segment until it is closed; raise `WALError` if another process holds the lock."""
    try:
        file.lock()
    except BlockingIOError as error:
        raise WALError(
            f"The WAL segment {file.name} is in use by another process; stop that process first"
        ) from error


def write_zeros(file: IFile, start: int, end: int, stopped: Callable[[], bool] = lambda: False) -> None:
    """Zero-fill [``start``, ``end``) of a file, without fsync; end early if ``stopped()`` is true."""
    while start < end and not stopped():
        piece = _ZERO_FILL_CHUNK[: end - start]
        file.write(start, piece)
        start += len(piece)


def rewrite_segment(file: IFile, offset: int, segment_bytes: int) -> None:
    """
    Rewrite a segment up to ``offset``, zero the rest, trim any padding beyond ``segment_bytes``, and fsync.

    After a failed fsync, Linux marks unwritten pages clean: they remain readable, but later fsyncs skip them
    (kernel documentation, "Handling errors during writeback").  Only rewriting makes them durable.
    """
    position = 0
    while position < offset:
        piece = file.read(position, min(len(_ZERO_FILL_CHUNK), offset - position))
        file.write(position, piece)
        position += len(piece)
    write_zeros(file, offset, segment_bytes)
    file.truncate(max(offset, segment_bytes))
    file.sync()


class SegmentPreallocator:
    """Preallocates the next WAL segment in a worker thread.  Call `prepare` and `take` alternately."""

    _log = Logger()

    def __init__(
        self,
        files: IFiles,
        directory: str,
        segment_bytes: int,
        run_in_worker: RunInThread,
        is_fsync_enabled: bool,
    ) -> None:
        self._file_system = files
        self._directory = directory
        self._segment_bytes = segment_bytes
        self._run_in_worker_thread = run_in_worker
        self._is_fsync_enabled = is_fsync_enabled
        self._preallocated_segment_count = 0
        self._preallocation_result: IFile | Failure | None = None
        self._preallocation_waiter: Deferred[IFile] | None = None
        self._undelivered_files: list[IFile] = []
        """The file that the worker has finished, until the reactor receives it."""
        # The worker checks this between writes.
        self._is_closed = False
        self.is_idle = True
        """Whether `prepare` should be called."""

    @property
    def size_bytes(self) -> int:
        """The disk space that the preallocated segment will occupy."""
        return 0 if self.is_idle or isinstance(self._preallocation_result, Failure) else self._segment_bytes

    def prepare(self) -> None:
        """Start preallocating a segment.  If that fails, `take` tries once more."""
        assert self.is_idle, "a segment is already being preallocated"
        self.is_idle = False
        path = os.path.join(self._directory, f"{self._preallocated_segment_count % 2}.tmp")
        self._preallocated_segment_count += 1
        preallocation = self._run_in_worker_thread(lambda: self._preallocate(path))
        preallocation.addCallbacks(self._on_preallocated, self._on_preallocation_failed, errbackArgs=(path,))

    def take(self) -> Deferred[IFile]:
        """
        Return the preallocated segment, locked and under its temporary name, when it is ready.

        Raises:
            WALClosedError: The WAL was closed first.
            OSError: Preallocation failed just now.
        """
        assert self._preallocation_waiter is None, "take() is already waiting for a segment"
        result, self._preallocation_result = self._preallocation_result, None
        if not (result is None or isinstance(result, Failure)):
            self.is_idle = True
            return succeed(result)
        self._preallocation_waiter = waiter = Deferred[IFile]()
        if result is not None:
            # The failure may be days old.  A disk that has space again must not stop the member.
            self.is_idle = True
            self.prepare()
        return waiter

    def close(self) -> None:
        """Stop preallocating.  The temporary file is deleted when the WAL is next opened."""
        self._is_closed = True
        self._close_undelivered_file()
        result, self._preallocation_result = self._preallocation_result, None
        if isinstance(result, Failure) or result is None:
            self._notify_preallocation_waiter(
                Failure(WALClosedError(f"The WAL in {self._directory} was closed"))
            )
        else:
            result.close()

    def _preallocate(self, path: str) -> IFile:
        """Create and lock a zero-filled file.  Runs in the worker thread."""
        self._file_system.remove(path)
        file = self._file_system.open(path, create=True)
        try:
            lock_segment(file)
            if self._is_fsync_enabled:
                self._fill_durably(file)
            else:
                file.truncate(self._segment_bytes)  # sparse, as in `create_wal`
        except BaseException:
            # On a full disk, other files need the space that was filled so far.
            file.close()
            self._file_system.remove(path)
            raise
        self._undelivered_files.append(file)
        if self._is_closed:
            self._close_undelivered_file()
        return file

    def _fill_durably(self, file: IFile) -> None:
        for start in range(0, self._segment_bytes, PREALLOCATION_STEP_BYTES):
            end = min(start + PREALLOCATION_STEP_BYTES, self._segment_bytes)
            write_zeros(file, start, end, lambda: self._is_closed)
            if not self._is_closed:
                file.sync()

    def _close_undelivered_file(self) -> None:
        """Both threads may call this.  The pop is atomic, so only one of them closes the file."""
        with suppress(IndexError):
            self._undelivered_files.pop().close()

    def _on_preallocated(self, file: IFile) -> None:
        if self._is_closed:
            return
        self._undelivered_files.clear()
        if self._preallocation_waiter is None:
            self._preallocation_result = file
        else:
            self.is_idle = True
            self._notify_preallocation_waiter(file)

    def _on_preallocation_failed(self, failure: Failure, path: str) -> None:
        self._log.warn("Failed to preallocate WAL segment {path}: {error}", path=path, error=failure.value)
        if self._preallocation_waiter is None:
            self._preallocation_result = failure
        else:
            self._notify_preallocation_waiter(failure)

    def _notify_preallocation_waiter(self, result: IFile | Failure) -> None:
        waiter, self._preallocation_waiter = self._preallocation_waiter, None
        if waiter is not None:
            waiter.callback(result)  # a Failure runs the errbacks
