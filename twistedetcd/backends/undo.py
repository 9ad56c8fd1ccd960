"""Snapshot isolation for a backend that updates its records in place."""

import os
from collections.abc import Mapping
from contextlib import suppress
from tempfile import SpooledTemporaryFile

from zope.interface import Interface

from twistedetcd.util.trees import OOBTree

SPILL_TO_FILE_BYTES = 4 << 20


class IUndoReadTransaction(Interface):
    """A read transaction whose old values are kept outside the backend's ``size_bytes``."""

    def undo_bytes() -> int:
        """Return the size of those values."""


class UndoLog:
    """
    The old values of keys changed since one commit, so that readers of that commit stay isolated.

    This class is not thread-safe.

    Args:
        directory: Where values beyond `SPILL_TO_FILE_BYTES` are kept, in a file without a name.
        bucket_key_bounds: For each bucket, an exclusive upper bound on its keys at that commit.

    Attributes:
        bucket_key_bounds: Readers ignore keys from these bounds on, so an appended record is not logged.
        open_views: The open read transactions at that commit.
        file_bytes: The disk space that the old values take.
    """

    def __init__(self, directory: str, bucket_key_bounds: Mapping[bytes, bytes]) -> None:
        self.bucket_key_bounds = bucket_key_bounds
        self.open_views: set[object] = set()
        self.file_bytes = 0
        self._file_extents_by_key: OOBTree[bytes, tuple[int, int] | None] = OOBTree()
        self._old_values_file = SpooledTemporaryFile(SPILL_TO_FILE_BYTES, dir=directory)  # noqa: SIM115

    def __contains__(self, key: bytes) -> bool:
        return key in self._file_extents_by_key

    def __getitem__(self, key: bytes) -> bytes | None:
        """Return a changed key's value at this log's commit, or ``None`` if the key did not exist then."""
        extent = self._file_extents_by_key[key]
        if extent is None:
            return None
        offset, length = extent
        self._old_values_file.seek(offset)
        return self._old_values_file.read(length)

    def save(self, bucket: bytes, key: bytes, value: bytes | None) -> None:
        """Record the value of a key that is about to change; ``None`` if the key does not exist."""
        if key >= self.bucket_key_bounds.get(bucket, b""):
            return  # It did not exist at this log's commit, and readers never look beyond the bound.
        if key in self._file_extents_by_key:
            return  # Readers need the value from before its first change.
        if value is None:
            self._file_extents_by_key[key] = None
        else:
            offset = self._old_values_file.seek(0, os.SEEK_END)
            self._file_extents_by_key[key] = offset, self._old_values_file.write(value)
            if offset + len(value) > SPILL_TO_FILE_BYTES:  # Until then, the values are in memory.
                self.file_bytes = offset + len(value)

    def next_changed_key(self, start: bytes, end: bytes) -> bytes:
        """Return the first changed key in [``start``, ``end``), or ``end`` if there is none."""
        exclude_start, exclude_end = False, True
        changes = self._file_extents_by_key.items(start, end, exclude_start, exclude_end)
        return next((key for key, _ in changes), end)

    def close(self) -> None:
        """Discard the previous values saved in this undo log."""
        with suppress(OSError):  # Closing flushes values that are no longer needed, perhaps to a full disk.
            self._old_values_file.close()
