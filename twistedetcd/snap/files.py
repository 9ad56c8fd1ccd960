"""
Raft snapshot files in etcd's format: ``%016x-%016x.snap``, named by term and index.

A file holds {crc=1, data=2}: a raftpb.Snapshot and its CRC-32C.  Its data is the membership, which etcd 3.5
reads from there; the keys are in the backend.
"""

import os.path
import re
from collections.abc import Iterator
from contextlib import closing

from zope.interface import implementer

from twistedetcd.interfaces import IFiles, ISnapshotter
from twistedetcd.raft.types import Snapshot
from twistedetcd.util.checksum import crc32c
from twistedetcd.util.logger import Logger
from twistedetcd.wire import (
    SnapshotEnvelope,
    decode_snapshot,
    decode_snapshot_envelope,
    encode_snapshot,
    encode_snapshot_envelope,
)

_FILE_NAME_PATTERN = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.snap")
_TEMPORARY_FILE_NAME = "snap.tmp"


@implementer(ISnapshotter)
class SnapshotFiles:
    """Stores raft snapshots in an existing, possibly shared directory.  ``sync=False`` skips fsync."""

    _log = Logger()

    def __init__(self, files: IFiles, directory: str, is_fsync_enabled: bool = True) -> None:
        self._file_system = files
        self._directory = directory
        self._is_fsync_enabled = is_fsync_enabled

    def save(self, snapshot: Snapshot) -> None:
        """Write a snapshot to a temporary file and rename it into place."""
        data = encode_snapshot(snapshot)
        temporary = self._snapshot_path(_TEMPORARY_FILE_NAME)
        self._file_system.remove(temporary)
        with closing(self._file_system.open(temporary, create=True)) as file:
            file.write(0, encode_snapshot_envelope(SnapshotEnvelope(crc32c(data), data)))
            if self._is_fsync_enabled:
                file.sync()
        self._file_system.rename(
            temporary, self._snapshot_path(_snapshot_file_name(snapshot.index, snapshot.term))
        )
        if self._is_fsync_enabled:
            self._file_system.sync_directory(self._directory)

    def load(self) -> Iterator[Snapshot]:
        """
        Yield the valid snapshots, newest first, and rename corrupt files to ``*.broken``.

        Each file is first rewritten durably (see `twistedetcd.wal.segments.rewrite_segment`), because
        the caller may then purge the WAL before it.
        """
        for index, term in self.list():
            path = self._snapshot_path(_snapshot_file_name(index, term))
            try:
                snapshot = self._read_snapshot_file(path)
                if snapshot[:2] != (index, term):
                    raise ValueError(
                        f"it holds the snapshot at {snapshot.index} of term {snapshot.term}, which does not "
                        "match its file name"
                    )
            except ValueError as error:
                self._file_system.rename(path, f"{path}.broken")
                self._log.warn(
                    "Renamed corrupt snapshot file {path} to {path}.broken: {error}", path=path, error=error
                )
            else:
                if self._is_fsync_enabled:
                    self._rewrite_and_fsync_file(path)
                yield snapshot

    def read(self, index: int, term: int) -> Snapshot:
        """Read a snapshot without modifying any file; raise `ValueError` if it is corrupt."""
        return self._read_snapshot_file(self._snapshot_path(_snapshot_file_name(index, term)))

    def _read_snapshot_file(self, path: str) -> Snapshot:
        with closing(self._file_system.open(path)) as file:
            content = file.read(0, file.size())
        envelope = decode_snapshot_envelope(content)
        if not envelope.crc or not envelope.data:
            raise ValueError("the snapshot file is empty")
        if crc32c(envelope.data) != envelope.crc:
            raise ValueError("the checksum does not match")
        return decode_snapshot(envelope.data)

    def _rewrite_and_fsync_file(self, path: str) -> None:
        """Rewrite and fsync a file in place, which works even on a full disk."""
        with closing(self._file_system.open(path)) as file:
            file.write(0, file.read(0, file.size()))
            file.sync()
        self._file_system.sync_directory(self._directory)

    def list(self) -> list[tuple[int, int]]:
        found = filter(None, map(_FILE_NAME_PATTERN.fullmatch, self._file_system.list(self._directory)))
        by_name = sorted(((int(match[1], 16), int(match[2], 16)) for match in found), reverse=True)
        return [(index, term) for term, index in by_name]

    def purge(self, keep: int, index: int) -> int:
        """Delete all but the newest ``keep`` snapshots up to ``index``.  Deletion needs no fsync."""
        counted = [name for name in self.list() if name[0] <= index]
        surplus = counted[keep:] if keep else []
        for name in reversed(surplus):
            self._file_system.remove(self._snapshot_path(_snapshot_file_name(*name)))
        return len(surplus)

    def _snapshot_path(self, name: str) -> str:
        return os.path.join(self._directory, name)


def _snapshot_file_name(index: int, term: int) -> str:
    return f"{term:016x}-{index:016x}.snap"
