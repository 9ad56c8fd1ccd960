"""Fills an empty backend with the records of a snapshot."""

from collections.abc import Callable, Mapping
from typing import Final

from twistedetcd.interfaces import IBackend, IBoundedBatches, IBulkLoadable
from twistedetcd.record_checksum import POSITION_KEYS, Pair, RecordChecksum
from twistedetcd.schema import META, RECORD_CHECKSUM

BATCH_OPERATIONS_MAX: Final = 50_000
BATCH_BYTES_MAX: Final = 8 * 1024 * 1024
"""Each batch costs an fsync or two, but the WAL's fsyncs may have to wait for it."""


class StoreBuilder:
    """
    Writes records to a backend in batches. All methods block.

    The ``meta`` bucket comes last, so an unfinished store has no consistent index.

    Args:
        backend: An empty backend that nothing else uses.
        require_space: Called with the size of each batch; raises if the disk has no space for it.

    Attributes:
        checksum: The checksum of the records so far.
    """

    def __init__(self, backend: IBackend, require_space: Callable[[int], None]) -> None:
        self._backend = backend
        self._require_space = require_space
        bounded = IBoundedBatches(backend, None)
        self._operations_max = BATCH_OPERATIONS_MAX if bounded is None else bounded.batch_operations_max
        self._batch: dict[bytes, dict[bytes, bytes | None]] = {}
        self._batch_operations = self._batch_bytes = 0
        self._bulk_loader: IBulkLoadable | None = None
        self.checksum = RecordChecksum()

    def add(self, bucket: bytes, pairs: list[Pair], size_bytes: int) -> None:
        """Add some records of a bucket other than ``meta``, with the size of their keys and values."""
        if self._batch_operations + len(pairs) > self._operations_max or self._batch_bytes >= BATCH_BYTES_MAX:
            if self._bulk_loader is None and IBulkLoadable.providedBy(self._backend):
                self._bulk_loader = IBulkLoadable(self._backend)
                self._bulk_loader.begin_bulk_load()
            self._write_batch()
        self.checksum.add(bucket, pairs)
        self._batch.setdefault(bucket, {}).update(pairs)
        self._batch_operations += len(pairs)
        self._batch_bytes += size_bytes

    def finish(self, meta: Mapping[bytes, bytes | None]) -> None:
        """Write the remaining records, and the ``meta`` bucket with their checksum."""
        if self._bulk_loader is not None:
            self._bulk_loader.end_bulk_load()
        position = {key: meta.get(key) for key in POSITION_KEYS}
        self._batch[META] = {**meta, RECORD_CHECKSUM: self.checksum.encode(position)}
        self._write_batch()

    def _write_batch(self) -> None:
        self._require_space(self._batch_bytes)
        self._backend.write(self._batch)
        self._batch, self._batch_operations, self._batch_bytes = {}, 0, 0
