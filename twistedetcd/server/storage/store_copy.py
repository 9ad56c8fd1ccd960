"""
Copies a store that keeps changing, with bounded memory and without a long read transaction.

A cursor moves through the store, each time with a new read transaction. A write behind the cursor is repeated
in the copy, and the cursor finds a write ahead of it. The ``key`` bucket comes last, so that new revisions,
which are most of the writes, are copied only once.
"""

from collections.abc import Callable, Iterator
from contextlib import closing

from twistedetcd.interfaces import Batch, IBackend, IBoundedBatches, IReadTransaction
from twistedetcd.schema import KEY
from twistedetcd.util.work import split_into_parts

COPY_BATCH_KEYS_MAX = 10_000
COPY_BATCH_BYTES_MAX = 4 * 1024 * 1024


class StoreCopy:
    """
    The state of one copy. Its methods block, and must run in the thread that writes to ``source``.

    Args:
        source: The store.
        write: Commits a batch to the copy.

    Attributes:
        copied_bytes: The keys and values that the cursor has passed.
    """

    def __init__(self, source: IBackend, write: Callable[[Batch], None]) -> None:
        self._source = source
        self._write = write
        bounded = IBoundedBatches(source, None)
        self._keys_max = COPY_BATCH_KEYS_MAX if bounded is None else bounded.batch_operations_max
        self._remaining_buckets: list[bytes] | None = None
        """The cursor's bucket, then those that follow it; ``None`` before the first part."""
        self._next_key = b""
        self._error: Exception | None = None
        self.copied_bytes = 0

    def copy_next_part(self) -> bool:
        """Copy one batch, and return whether more remain."""
        self.raise_if_failed()
        with closing(self._source.read()) as view:
            if self._remaining_buckets is None:
                self._remaining_buckets = [*(name for name in view.buckets() if name != KEY), KEY]
            bucket = self._remaining_buckets[0]
            records = view.range(bucket, self._next_key, None)
            pairs, size = next(split_into_parts(records, self._keys_max, COPY_BATCH_BYTES_MAX))
            is_bucket_done = next(records, None) is None
            exists = bucket in view.buckets()
            del records  # A backend's iterator may hold a cursor, which must not outlive the view.
        if exists:
            self._write({bucket: dict(pairs)})  # even if empty, so that the copy has every bucket
        self.copied_bytes += size
        self._next_key = b"" if is_bucket_done else pairs[-1][0] + b"\0"
        if is_bucket_done:
            del self._remaining_buckets[0]
        return bool(self._remaining_buckets)

    def repeat_write(self, batch: Batch) -> None:
        """Repeat in the copy the part of a committed batch that lies behind the cursor."""
        if self._remaining_buckets is None or self._error is not None:
            return
        remaining = self._remaining_buckets
        behind = {bucket: values for bucket, values in batch.items() if bucket not in remaining}
        if remaining and self._next_key and remaining[0] in batch:
            values = batch[remaining[0]].items()
            behind[remaining[0]] = {key: value for key, value in values if key < self._next_key}
        try:
            if behind:
                self._write(behind)
        except Exception as error:
            self._error = error  # The batch is safe in the source, so only the copy has failed.

    def raise_if_failed(self) -> None:
        """Raise the error with which `repeat_write` failed, if it did."""
        if self._error is not None:
            raise self._error


def read_in_batches(view: IReadTransaction) -> Iterator[Batch]:
    """Yield the whole content of a read transaction in batches, at least one for each bucket."""
    for bucket in view.buckets():
        for pairs, _ in split_into_parts(
            view.range(bucket, b"", None), COPY_BATCH_KEYS_MAX, COPY_BATCH_BYTES_MAX
        ):
            yield {bucket: dict(pairs)}
