"""Makes a log, locks the segments of one that is there, and repairs its end.  All of it blocks."""

from __future__ import annotations

import os.path
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from twisted.logger import Logger

from twistedetcd.errors import WALError
from twistedetcd.interfaces import IFile, IFiles, Recovered, RunInThread
from twistedetcd.wal.reading import WALReader
from twistedetcd.wal.record import SNAPSHOT, encode_head
from twistedetcd.wal.scanner import WINDOW_BYTES
from twistedetcd.wal.segments import (
    SEGMENT_BYTES,
    SegmentName,
    lock_segment,
    segments_from,
    segments_in,
    write_again,
    write_zeros,
)
from twistedetcd.wire import SnapshotRecord, encode_snapshot_record

_log = Logger()


@dataclass(frozen=True, slots=True, kw_only=True)
class LogOptions:
    """How a log is kept; may differ from one start to the next."""

    run_in_worker: RunInThread
    """Runs what fills the next segment, in a thread."""
    run_sync: RunInThread | None = None
    """Runs the write and the sync of a save; ``None`` for at once, in the caller's thread."""
    disk_busy: Callable[[], bool] = lambda: True
    """Whether a sync would wait for other writes: if not, it is done at once in spite of ``run_sync``."""
    busy_until: float = -inf
    """Until when, by ``seconds``, the disk counts as busy in any case: it was found to be slow."""
    segment_bytes: int = SEGMENT_BYTES
    """How long a segment gets before the next one is begun."""
    applied_bytes: int = 16 * 1024 * 1024
    """Bytes of the entries that the engine has which a start keeps, for members that lack them."""
    unsafe_no_sync: bool = False
    """Write, but never sync while running: what was saved may be lost when the machine stops."""
    seconds: Callable[[], float] = lambda: 0.0
    """The time, to notice a slow disk by; called where a save is written."""


class Segment(NamedTuple):
    """A segment that is open and locked."""

    name: SegmentName
    file: IFile


class Tail(NamedTuple):
    """Where to write on in the last segment, and the running checksum there."""

    offset: int
    crc: int


def exists(files: IFiles, directory: str) -> bool:
    """Whether there is a log, so that the member was set up before.  One partly created does not count."""
    return bool(segments_in(files, directory))


def make_directory(files: IFiles, path: str) -> None:
    """
    Make a directory and its parents, for good: a log is lost with the name of a directory above it.

    Each name is synced before the next is made.  The last one that is there already is synced too: the
    process that made it may have ended before it did so.
    """
    parent = os.path.dirname(os.path.normpath(path)) or "."
    there = files.exists(path)
    if not there:
        make_directory(files, parent)
        files.make_directory(path)
    try:
        files.sync_directory(parent)
    except PermissionError:
        if not there:
            raise  # else it was made by a user with more rights than this process


def create_log(
    files: IFiles, directory: str, metadata: bytes, segment_bytes: int, sync: bool
) -> tuple[Segment, Tail]:
    """
    Make a log of one segment.  Its file gets its name last, so a crash on the way leaves no log.

    The directory may be there already, and may be the root of a disk or a link to elsewhere.

    Raises:
        WALError: There is a log already, or other files are in its place.
        OSError: The disk refused.
    """
    if exists(files, directory):
        raise WALError(f"There is a log in {directory} already")
    if strangers := [name for name in files.list(directory) if not _may_be_there(name)]:
        raise WALError(f"The log directory {directory} holds another file: {strangers[0]}")
    abandoned = f"{os.path.normpath(directory)}.tmp"  # where release 0.1.0 began one
    if exists(files, abandoned):
        files.remove_directory(abandoned)
    if sync:
        make_directory(files, directory)
    else:
        files.make_directory(directory)
    temporary = os.path.join(directory, "0.tmp")
    files.remove(temporary)
    name = SegmentName(0, 0)
    file = files.open(temporary, create=True)
    try:
        lock_segment(file)
        write_zeros(file, 0, segment_bytes)
        snapshot = encode_snapshot_record(SnapshotRecord(0, 0))
        head, crc = encode_head(0, metadata, [(SNAPSHOT, snapshot)])
        file.write(0, head)
        if sync:
            file.sync()
        path = os.path.join(directory, str(name))
        files.rename(temporary, path)
        file.name = path
        if sync:
            files.sync_directory(directory)
    except BaseException:
        file.close()
        raise
    return Segment(name, file), Tail(len(head), crc)


def _may_be_there(name: str) -> bool:
    """Whether a file may be left from an earlier attempt, or is what systems put into the root of a disk."""
    return name.endswith(".tmp") or name == "lost+found" or name.startswith(".")


def open_log(
    files: IFiles, directory: str, index: int
) -> tuple[list[Segment], list[tuple[SegmentName, int]]]:
    """
    Open and lock the segments needed after ``index``, and remove what an earlier run prepared.

    Returns:
        The segments, oldest first; and those before them, with their sizes.

    Raises:
        WALSnapshotError: The log begins after ``index``.
        WALError: Another process uses the log, there is none, or a segment is missing.
        OSError: The disk refused.
    """
    present = segments_in(files, directory)
    segments: list[Segment] = []
    older: list[tuple[SegmentName, int]] = []
    try:
        for name in segments_from(present, index, directory):
            segments.append(Segment(name, files.open(os.path.join(directory, str(name)))))
            lock_segment(segments[-1].file)
        for name in present[: -len(segments)]:
            file = files.open(os.path.join(directory, str(name)))
            older.append((name, file.size()))
            file.close()
        for leftover in files.list(directory):
            if leftover.endswith(".tmp"):
                files.remove(os.path.join(directory, leftover))
    except BaseException:
        for segment in segments:
            segment.file.close()
        raise
    return segments, older


def recover(
    files: IFiles, directory: str, segments: Sequence[Segment], reading: WALReader, segment_bytes: int
) -> tuple[Recovered, Tail]:
    """
    Read locked segments; cut off a torn end, once, and leave zeros after what is whole.  Durable on return.

    Raises:
        WALCorruptError: A record that was once durable does not read back; nothing was changed.
        WALSnapshotError: The log does not vouch for the snapshot; nothing was changed.
        OSError: The disk refused.
    """
    last = segments[-1]
    for name, file in segments:
        path = os.path.join(directory, str(name))
        scanner = reading.take_segment(file, path, file is last.file)
    recovered = reading.finish(directory)
    tail = Tail(scanner.offset, scanner.crc or 0)
    if scanner.torn:
        copy = _cut_torn_end(files, directory, last.file, path, tail.offset)
        _log.warn(
            "Cut the torn end of {path} at offset {offset}; a copy is in {copy}",
            path=path,
            offset=tail.offset,
            copy=copy,
        )
        recovered = recovered._replace(broken_copy=copy)
    # If only the process ended, what was read may not be on the disk yet; it must be, before anything builds
    # on it.  And once something is written after it, sectors of a torn end between those of a new record
    # would look like damage, where zeros look like a write that was not finished.
    write_again(last.file, tail.offset, segment_bytes)
    for segment in segments[:-1]:
        # Its last sync came before the next one was begun, but the files may just have been copied to here.
        segment.file.sync()
    files.sync_directory(directory)
    make_directory(files, directory)
    return recovered, tail


def _cut_torn_end(files: IFiles, directory: str, file: IFile, path: str, offset: int) -> str:
    """
    Make a durable copy of a segment, then cut it after its last whole record; the cut is not durable yet.

    Returns:
        The copy's path.
    """
    copy_path = f"{path}.broken"
    files.remove(copy_path)
    copy = files.open(copy_path, create=True)
    try:
        position = 0
        while piece := file.read(position, WINDOW_BYTES):
            copy.write(position, piece)
            position += len(piece)
        copy.sync()
    finally:
        copy.close()
    files.sync_directory(directory)
    file.truncate(offset)
    return copy_path
