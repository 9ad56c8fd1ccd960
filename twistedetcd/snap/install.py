"""
Installs a bbolt file into a backend, one durable batch at a time.

A running member and the offline tools copy the records into a new store.  Startup installs in place.
There, the first batch writes an installation marker; the last removes it and sets the consistent index.  A
backend that is opened with the marker holds mixed data and must not be read until the installation has been
repeated, so the snapshot file must be kept until then.
"""

from collections.abc import Iterable, Iterator
from contextlib import closing
from typing import Final

from twistedetcd.errors import BackendError, SnapshotImageError
from twistedetcd.interfaces import Batch, IBackend, IReadTransaction, Work
from twistedetcd.record_checksum import without_checksum
from twistedetcd.schema import INSTALLING_SNAPSHOT_INDEX, META
from twistedetcd.snap.bbolt.pages import KeyValuePair
from twistedetcd.snap.bbolt.reading import DBSnapshotReader
from twistedetcd.snap.builder import StoreBuilder
from twistedetcd.util.work import SLICE_KEYS, split_into_parts

WRITE_BATCH_OPERATIONS_MAX: Final = 10_000  # per batch
WRITE_BATCH_BYTES_MAX: Final = 4 * 1024 * 1024  # per batch; a larger value gets its own batch


def partially_installed_index(view: IReadTransaction) -> int | None:
    """
    Return the index of a partially installed snapshot, or ``None``.

    Raises:
        BackendError: The installation marker is corrupt.
    """
    marker = view.get(META, INSTALLING_SNAPSHOT_INDEX)
    if marker is None:
        return None
    if len(marker) != 8:
        raise BackendError(
            f"the database is corrupt: its snapshot install marker has {len(marker)} bytes, not 8"
        )
    return int.from_bytes(marker, "big")


def install(
    backend: IBackend,
    db_snapshot: DBSnapshotReader,
    operations_max: int = WRITE_BATCH_OPERATIONS_MAX,
    bytes_max: int = WRITE_BATCH_BYTES_MAX,
    *,
    corrections: Batch | None = None,
) -> Work[None]:
    """
    Replace a backend's content with a database snapshot, writing one batch per slice.

    Run this in the backend's writer thread, with no other writer.  Open read transactions are unaffected. The
    snapshot is not verified first: if it is corrupt, the installation marker remains.  ``corrections`` are
    written in the last batch, so that the uncorrected content is never in use.

    Raises:
        SnapshotImageError: The snapshot is corrupt, or its ``meta`` bucket exceeds one batch.
        BackendError: A write failed.
    """
    meta = _read_meta(db_snapshot, operations_max, bytes_max)
    backend.write({META: {INSTALLING_SNAPSHOT_INDEX: db_snapshot.consistent_index.to_bytes(8, "big")}})
    yield
    for bucket in _list_buckets(backend):
        while keys := _next_keys_to_delete(backend, bucket, operations_max, bytes_max):
            backend.write({bucket: dict.fromkeys(keys)})
            yield
    for bucket in db_snapshot.buckets:
        if bucket != META:
            for batch in _generate_write_batches(db_snapshot.pairs(bucket), operations_max, bytes_max):
                backend.write({bucket: dict(batch)})
                yield
    last = corrections or {}
    backend.write({**last, META: {**meta, **last.get(META, {}), INSTALLING_SNAPSHOT_INDEX: None}})


def copy_records(builder: StoreBuilder, db_snapshot: DBSnapshotReader, corrections: Batch) -> Work[None]:
    """
    Fill a new store with a database snapshot and its ``corrections``, one blocking batch per slice.

    Raises:
        SnapshotImageError: The snapshot is corrupt, or its ``meta`` bucket exceeds one batch.
        BackendError: A write failed.
    """
    meta = _read_meta(db_snapshot, WRITE_BATCH_OPERATIONS_MAX, WRITE_BATCH_BYTES_MAX)
    for bucket in db_snapshot.buckets:
        if bucket == META:
            continue
        records: Iterable[KeyValuePair] = db_snapshot.pairs(bucket)
        if bucket in corrections:  # one of the small buckets of the membership
            corrected = {**dict(records), **corrections[bucket]}
            records = [(key, value) for key, value in corrected.items() if value is not None]
        for pairs, size in split_into_parts(records, SLICE_KEYS, WRITE_BATCH_BYTES_MAX):
            builder.add(bucket, pairs, size)
            yield
    builder.finish({**meta, **corrections.get(META, {})})


def _read_meta(db_snapshot: DBSnapshotReader, operations_max: int, bytes_max: int) -> dict[bytes, bytes]:
    # An earlier release includes the checksum that a later one left in its store.
    batches = _generate_write_batches(
        without_checksum(META, db_snapshot.pairs(META)), operations_max, bytes_max
    )
    meta = dict(next(batches, []))
    if next(batches, None) is not None:
        raise SnapshotImageError(
            f"the meta bucket is too large in the snapshot at index {db_snapshot.consistent_index}"
        )
    return meta


def _generate_write_batches(
    pairs: Iterable[KeyValuePair], operations_max: int, bytes_max: int
) -> Iterator[list[KeyValuePair]]:
    batch: list[KeyValuePair] = []
    size = 0
    for pair in pairs:
        pair_bytes = len(pair[0]) + len(pair[1])
        if batch and (len(batch) == operations_max or size + pair_bytes > bytes_max):
            yield batch
            batch = []
            size = 0
        batch.append(pair)
        size += pair_bytes
    if batch:
        yield batch


def _list_buckets(backend: IBackend) -> list[bytes]:
    with closing(backend.read()) as view:
        return view.buckets()


def _next_keys_to_delete(
    backend: IBackend, bucket: bytes, operations_max: int, bytes_max: int
) -> list[bytes]:
    """Return a bucket's first keys within the limits, except the key that marks a snapshot installation."""
    keys: list[bytes] = []
    size = 0
    with closing(backend.read()) as view:
        for key, value in view.range(bucket, b"", None):
            if (bucket, key) == (META, INSTALLING_SNAPSHOT_INDEX):
                continue
            keys.append(key)
            size += len(key) + len(value)
            if len(keys) == operations_max or size >= bytes_max:
                break
    return keys
