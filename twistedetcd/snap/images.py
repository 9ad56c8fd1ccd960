"""
Received database snapshots, named by index as in etcd: ``%016x.snap.db``.

A file is renamed into place only when it is complete, verified and durable.  Only a member with a volatile
backend keeps it; any other copies it into a new store.  Release 0.3.0 kept it until it was installed.
"""

import os.path
import re
from contextlib import suppress
from typing import Final

from twistedetcd.errors import SnapshotImageError
from twistedetcd.interfaces import IFile, IFiles
from twistedetcd.snap.bbolt.pages import META_BYTES, decode_meta
from twistedetcd.snap.bbolt.reading import DBSnapshotReader

_FILE_NAME_PATTERN: Final = re.compile(r"([0-9a-f]{16})\.snap\.db")
_TEMPORARY_SUFFIX: Final = ".snap.db.tmp"


class DBSnapshotFiles:
    """
    Stores database snapshots in an existing, possibly shared directory.

    All methods block and may raise `OSError`.  ``sync=False`` skips fsync.
    """

    def __init__(self, files: IFiles, directory: str, is_fsync_enabled: bool = True) -> None:
        self._file_system = files
        self._directory = directory
        self._is_fsync_enabled = is_fsync_enabled
        self._started_transfer_count = 0

    def clear(self) -> None:
        """Delete the partially received snapshots that an earlier process left."""
        for name in self._file_system.list(self._directory):
            if name.endswith(_TEMPORARY_SUFFIX):
                self._file_system.remove(os.path.join(self._directory, name))

    def receive(self, index: int, bytes_max: int) -> IncomingSnapshot:
        """
        Start receiving the snapshot at raft index ``index``.  Transfers may overlap, even for one index.
        """
        self._started_transfer_count += 1
        temporary = os.path.join(self._directory, f"{self._started_transfer_count}{_TEMPORARY_SUFFIX}")
        return IncomingSnapshot(
            self._file_system, temporary, self._snapshot_path(index), index, bytes_max, self._is_fsync_enabled
        )

    def list(self) -> list[int]:
        """Return the indexes of the stored snapshots, newest first."""
        found = filter(None, map(_FILE_NAME_PATTERN.fullmatch, self._file_system.list(self._directory)))
        return sorted((int(match[1], 16) for match in found), reverse=True)

    def open(self, index: int) -> IFile:
        """Open the snapshot at ``index`` for `DBSnapshotReader`, or raise `FileNotFoundError`."""
        return self._file_system.open(self._snapshot_path(index))

    def purge(self, index: int) -> int:
        """
        Delete the snapshots below ``index``, without fsync, and return their number.

        The caller must ensure that none of them is partially installed or awaits installation.
        """
        surplus = [stored_index for stored_index in self.list() if stored_index < index]
        for stored_index in reversed(surplus):
            self._file_system.remove(self._snapshot_path(stored_index))
        return len(surplus)

    def _snapshot_path(self, index: int) -> str:
        return os.path.join(self._directory, f"{index:016x}.snap.db")


class IncomingSnapshot:
    """
    An incoming database snapshot, created by `DBSnapshotFiles.receive` and ended by `finish` or `abort`.

    Any failure aborts the transfer.
    """

    def __init__(
        self, files: IFiles, temporary: str, path: str, index: int, bytes_max: int, is_fsync_enabled: bool
    ) -> None:
        self._file_system = files
        self._temporary_path = temporary
        self._final_path = path
        self._snapshot_index = index
        self._snapshot_bytes_max = bytes_max
        self._is_fsync_enabled = is_fsync_enabled
        files.remove(temporary)
        self._temporary_file: IFile | None = files.open(temporary, create=True)
        self.size_bytes = 0
        """Bytes received so far."""
        self.expected_bytes = 0
        """The size that the file's header declares, or ``size_bytes`` if that is more."""

    def write(self, chunk: bytes) -> None:
        """Append a chunk; raise `SnapshotImageError` if the snapshot would exceed ``bytes_max``."""
        assert self._temporary_file is not None, "the snapshot transfer has already ended"
        try:
            if self.size_bytes + len(chunk) > self._snapshot_bytes_max:
                raise SnapshotImageError(
                    f"snapshot {self._final_path} is longer than {self._snapshot_bytes_max} bytes"
                )
            self._temporary_file.write(self.size_bytes, chunk)
        except BaseException:
            self.abort()
            raise
        is_header_new = self.size_bytes < META_BYTES <= self.size_bytes + len(chunk)
        self.size_bytes += len(chunk)
        if is_header_new:
            with suppress(ValueError):  # `finish` tries the second meta page, and reports a damaged file.
                meta = decode_meta(self._temporary_file.read(0, META_BYTES))
                self.expected_bytes = meta.pages * meta.page_bytes
        self.expected_bytes = max(self.expected_bytes, self.size_bytes)

    def open_reader(self) -> DBSnapshotReader:
        """Return a reader of the whole file; raise `SnapshotImageError` for a wrong header or index."""
        assert self._temporary_file is not None, "the snapshot transfer has already ended"
        db_snapshot = DBSnapshotReader(self._temporary_file)
        if db_snapshot.consistent_index != self._snapshot_index:
            raise SnapshotImageError(
                f"snapshot {self._temporary_file.name} has index {db_snapshot.consistent_index}, "
                f"expected {self._snapshot_index}"
            )
        return db_snapshot

    def finish(self) -> None:
        """
        Verify every record, which is slow, then store the snapshot durably, replacing any at the same index.

        Raises:
            SnapshotImageError: The snapshot is corrupt, incomplete, or has the wrong index.
        """
        file = self._temporary_file
        assert file is not None, "the snapshot transfer has already ended"
        try:
            self.open_reader().check()
            if self._is_fsync_enabled:
                file.sync()
            self._file_system.rename(self._temporary_path, self._final_path)
        except BaseException:
            self.abort()
            raise
        self._temporary_file = None
        file.close()
        if self._is_fsync_enabled:
            self._file_system.sync_directory(os.path.dirname(self._final_path))

    def abort(self) -> None:
        """Cancel the transfer and delete its file.  If deletion fails, `DBSnapshotFiles.clear` retries it."""
        if self._temporary_file is not None:
            self._temporary_file.close()
            self._temporary_file = None
            self._file_system.remove(self._temporary_path)
