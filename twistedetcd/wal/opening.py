"""Blocking functions that create, lock and repair a WAL."""

import os.path
from collections.abc import Sequence
from contextlib import closing
from typing import NamedTuple

from twistedetcd.errors import WALError
from twistedetcd.files.directories import make_directory
from twistedetcd.files.wal_type import WAL_TYPE_FILE_NAME
from twistedetcd.interfaces import IFile, IFiles, Recovered
from twistedetcd.interfaces import LogOptions as LogOptions
from twistedetcd.util.logger import Logger
from twistedetcd.wal.reading import WALReader
from twistedetcd.wal.record import SNAPSHOT, encode_segment_header
from twistedetcd.wal.scanner import READ_WINDOW_BYTES
from twistedetcd.wal.segments import (
    SegmentName,
    list_segments,
    lock_segment,
    rewrite_segment,
    segments_from_index,
    write_zeros,
)
from twistedetcd.wire import SnapshotRecord, encode_snapshot_record

_log = Logger()


class Segment(NamedTuple):
    """A segment that is open and locked."""

    name: SegmentName
    file: IFile


class AppendPosition(NamedTuple):
    """The append offset in the last segment, and the running checksum at that offset."""

    offset: int
    crc: int


def exists(files: IFiles, directory: str) -> bool:
    """Return whether the directory contains a fully created WAL."""
    return bool(list_segments(files, directory))


def create_wal(
    files: IFiles, directory: str, metadata: bytes, segment_bytes: int, sync: bool
) -> tuple[Segment, AppendPosition]:
    """
    Create a WAL with one segment, which is renamed into place last so that a crash leaves no WAL.

    The directory may already exist, and may be a mount point or a symbolic link.

    Raises:
        WALError: The directory already contains a WAL or unrelated files.
    """
    if exists(files, directory):
        raise WALError(f"A WAL already exists in {directory}")
    if unexpected := [name for name in files.list(directory) if not _is_ignorable_file(name)]:
        raise WALError(f"The WAL directory {directory} must be empty, but contains {unexpected[0]}")
    abandoned = f"{os.path.normpath(directory)}.tmp"  # release 0.1.0 created the WAL here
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
        if sync:
            write_zeros(file, 0, segment_bytes)
        else:
            # A hole also reads as zeros.  Writing them only serves to make later fsyncs quicker.
            file.truncate(segment_bytes)
        snapshot = encode_snapshot_record(SnapshotRecord(0, 0))
        header, crc = encode_segment_header(0, metadata, [(SNAPSHOT, snapshot)])
        file.write(0, header)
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
    return Segment(name, file), AppendPosition(len(header), crc)


def _is_ignorable_file(name: str) -> bool:
    """Return whether a file is temporary or system-created, and so allowed in a new WAL directory."""
    return name.endswith(".tmp") or name == "lost+found" or name.startswith(".")


def open_wal(
    files: IFiles, directory: str, index: int
) -> tuple[list[Segment], list[tuple[SegmentName, int]]]:
    """
    Open and lock the segments needed to replay from ``index``, and delete temporary files.

    Returns:
        The open segments, oldest first, and the names and sizes of older segments.

    Raises:
        WALSnapshotError: The WAL starts after ``index``.
        WALError: The WAL is locked by another process, does not exist, or lacks a segment.
    """
    present = list_segments(files, directory)
    segments: list[Segment] = []
    older: list[tuple[SegmentName, int]] = []
    try:
        for name in segments_from_index(present, index, directory):
            segments.append(Segment(name, files.open(os.path.join(directory, str(name)))))
            lock_segment(segments[-1].file)
        for name in present[: -len(segments)]:
            file = files.open(os.path.join(directory, str(name)))
            older.append((name, file.size()))
            file.close()
        for leftover in files.list(directory):
            if leftover.endswith(".tmp") and leftover != WAL_TYPE_FILE_NAME:
                files.remove(os.path.join(directory, leftover))
    except BaseException:
        for segment in segments:
            segment.file.close()
        raise
    return segments, older


def recover(
    files: IFiles, directory: str, segments: Sequence[Segment], reader: WALReader, segment_bytes: int
) -> tuple[Recovered, AppendPosition]:
    """
    Replay locked segments, replace a torn tail with zeros, and fsync the result.

    Raises:
        WALCorruptError: A previously durable record is unreadable.  No file was modified.
        WALSnapshotError: The snapshot is not recorded and committed.  No file was modified.
    """
    last = segments[-1]
    for name, file in segments:
        path = os.path.join(directory, str(name))
        scanner = reader.replay_segment(file, path, file is last.file)
    recovered = reader.finish(directory)
    tail = AppendPosition(scanner.offset, scanner.crc or 0)
    if scanner.has_torn_tail:
        copy = _truncate_torn_tail(files, directory, last.file, path, tail.offset)
        _log.warn(
            "Truncated a torn write in WAL segment {path} at offset {offset}; a backup is in {copy}",
            path=path,
            offset=tail.offset,
            copy=copy,
        )
        recovered = recovered._replace(broken_copy=copy)
    # After a process crash, replayed records may exist only in the page cache, so make them durable.  Also
    # zero the tail: leftover sectors would make a later torn write look like corruption.
    rewrite_segment(last.file, tail.offset, segment_bytes)
    for segment in segments[:-1]:
        # Older segments were synced at rotation, but may just have been copied here.
        segment.file.sync()
    files.sync_directory(directory)
    # The directory exists, but its own name may not be durable yet; this syncs its parent.
    make_directory(files, directory)
    return recovered, tail


def _truncate_torn_tail(files: IFiles, directory: str, file: IFile, path: str, offset: int) -> str:
    """Back up a segment durably, truncate it at ``offset`` without fsync, and return the backup's path."""
    copy_path = f"{path}.broken"
    # The backup is durable before the truncation: if this was damage after all, it is the only copy.
    files.remove(copy_path)
    with closing(files.open(copy_path, create=True)) as copy:
        position = 0
        while piece := file.read(position, READ_WINDOW_BYTES):
            copy.write(position, piece)
            position += len(piece)
        copy.sync()
    files.sync_directory(directory)
    file.truncate(offset)
    return copy_path
