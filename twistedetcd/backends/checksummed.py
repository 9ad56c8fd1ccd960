"""A member's backend, which commits the checksum of its records with each batch."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import closing
from dataclasses import replace

from twistedetcd.backends.replaceable import ReplaceableBackend
from twistedetcd.interfaces import Batch, IBackend, IReadTransaction
from twistedetcd.record_checksum import Pair, Position, RecordChecksum, read_position, verify_store
from twistedetcd.schema import INSTALLING_SNAPSHOT_INDEX, KEY, META, RECORD_CHECKSUM


class ChecksummedBackend(ReplaceableBackend):
    """
    Maintains a `RecordChecksum` in any backend, from `verify` on.

    The checksum is only ever updated by a batch's differences, never recomputed from the store, so that no
    write can hide earlier damage.  The exception is a snapshot installation, which replaces every record.

    Args:
        target: The backend that stores the records.
        directory: Its directory.
    """

    def __init__(self, target: IBackend, directory: str) -> None:
        super().__init__(target)
        self._directory = directory
        self._checksum: RecordChecksum | None = None
        self._position: Position = {}

    @property
    def path(self) -> str:
        """The store's file, or its directory if the backend does not name one."""
        return str(getattr(self.target, "path", self._directory))

    def verify(self) -> None:
        """Read all records, and raise `StoreDamagedError` if they have changed.  Blocks."""
        with closing(self.target.read()) as view:
            self._checksum, self._position = verify_store(view, self.path), read_position(view)

    def write(self, batch: Batch) -> None:
        meta = batch.get(META, {})
        if INSTALLING_SNAPSHOT_INDEX in meta:
            self._checksum = None
            if meta[INSTALLING_SNAPSHOT_INDEX] is None:  # the installation's last batch
                self.verify()
        if self._checksum is None:
            super().write(batch)
            return
        checksum = replace(self._checksum)
        with closing(self.target.read()) as view:
            for bucket, values in batch.items():
                if bucket != META:
                    checksum.add(bucket, _replaced_records(view, bucket, values), sign=-1)
                    checksum.add(bucket, ((key, value) for key, value in values.items() if value is not None))
        position = {key: meta.get(key, value) for key, value in self._position.items()}
        super().write({**batch, META: {**meta, RECORD_CHECKSUM: checksum.encode(position)}})
        self._checksum, self._position = checksum, position


def _replaced_records(
    view: IReadTransaction, bucket: bytes, values: Mapping[bytes, bytes | None]
) -> Iterator[Pair]:
    """Yield the stored records that a batch overwrites or deletes."""
    # New revisions sort after all stored ones; confirming that once saves a lookup per put.
    is_append = False
    if bucket == KEY:
        first = min((key for key, value in values.items() if value is not None), default=None)
        is_append = first is None or next(view.range(KEY, first, None), None) is None
    for key, value in values.items():
        if (value is None or not is_append) and (old := view.get(bucket, key)) is not None:
            yield key, old
