"""Read and write transactions on the MVCC store, which may span several reactor turns."""

from collections.abc import Iterator, Sequence
from itertools import repeat
from typing import TYPE_CHECKING

from zope.interface import implementer

from twistedetcd.errors import CompactedError, FutureRevisionError
from twistedetcd.interfaces import IReadView
from twistedetcd.mvcc import revision as revisions
from twistedetcd.mvcc.index import KeyIndex
from twistedetcd.mvcc.scan import ScanChunk, by_creation, read_records, scan_ascending, scan_descending
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.util.varint import varint
from twistedetcd.util.work import SLICE_KEYS

if TYPE_CHECKING:
    from twistedetcd.mvcc.store import Changes, Store

_encode_record_key = revisions.record_key
_encode_record = revisions.record


@implementer(IReadView)
class ReadTransaction:
    """A consistent view of the store at the revision at which it was opened.  The caller must call `end`."""

    __slots__ = ("_index", "_store", "_write_buffer", "compact_revision", "revision")

    def __init__(self, store: Store, index: KeyIndex, write_buffer: WriteBuffer) -> None:
        self._store = store
        self._index = index
        self._write_buffer = write_buffer
        self.revision: int = store.revision
        self.compact_revision: int = store.compact_revision
        store.register_reader(self.compact_revision)

    def range(
        self, key: bytes, end: bytes | None, revision: int = 0, limit: int = 0
    ) -> tuple[list[bytes], int]:
        main, store = self._resolve_read_revision(revision), self._store
        store.ranges += 1
        if store.is_index_at_revision(main):
            return store.range_current(key, end, limit)
        return store.range_at_revision(key, end, main, limit)

    def count(self, key: bytes, end: bytes | None, revision: int = 0) -> int:
        return self.range(key, end, revision, 1)[1]

    def scan(
        self,
        key: bytes,
        end: bytes | None,
        revision: int = 0,
        limit: int | None = None,
        keys_only: bool = False,
        descending: bool = False,
        cache: bool = True,
    ) -> Iterator[ScanChunk]:
        """
        Read a range like `IReadView.range`, but incrementally, one chunk per ``next()``.

        Each chunk is a tuple: encoded records, the number of keys matched, and the number of keys examined.

        Args:
            key: The start of the range, inclusive.
            end: The end of the range, exclusive; ``b""`` for no upper bound; ``None`` for ``key`` only.
            revision: The revision to read at; 0 or negative for the current one.
            limit: Maximum number of records; ``None`` for no limit, or 0 to only count the keys.
            keys_only: Omit the values from the records, and keep none of them in memory.
            descending: Read from the last key to the first, so that ``limit`` selects the last keys.
            cache: Whether to cache the records.  Pass false if most of them will be discarded.

        Raises:
            CompactedError: ``revision`` is below the compact revision.  Raised before iteration starts.
            FutureRevisionError: ``revision`` is above the current one.  Raised before iteration starts.
        """
        main = self._resolve_read_revision(revision)
        if end is None:
            return _single_key_scan(self.range(key, None, main)[0], limit, keys_only)
        store = self._store
        store.ranges += 1
        scan = scan_descending if descending else scan_ascending
        chunks = scan(self._index, key, end, limit, main, lambda: store.is_index_at_revision(main))
        return read_records(self._write_buffer, chunks, keys_only, cache)

    def by_creation(
        self, key: bytes, end: bytes, last: bool, created_max: int
    ) -> tuple[bytes | None, int, int] | None:
        """
        Find the key with the lowest or highest create revision in a range, as lock and election waiters do.

        Args:
            key: The start of the range, inclusive.
            end: The end of the range, exclusive; ``b""`` for no upper bound.
            last: Find the highest create revision instead of the lowest.  The smallest key wins a tie.
            created_max: Ignore keys created after this revision; 0 for no limit.

        Returns:
            The key's record, if any; the number of keys that pass ``created_max``; and the number of keys in
            the range.  ``None`` if the search would take too long, in which case the caller must use `scan`.
        """
        if not self._store.is_index_at_revision(self.revision):
            return None
        return by_creation(self._index, self._write_buffer, key, end, last, created_max)

    def _resolve_read_revision(self, revision: int) -> int:
        """Resolve a requested revision, raising an error if it is compacted or in the future."""
        if revision > self.revision:
            raise FutureRevisionError
        if revision <= 0:
            return self.revision
        # Later compactions wait for this transaction, so only its initial compact revision matters.
        if revision < self.compact_revision:
            raise CompactedError
        return revision

    def end(self) -> int:
        """End the transaction, and return the store's revision."""
        self._store.unregister_reader(self.compact_revision)
        return self._store.revision


@implementer(IReadView)
class WriteTransaction:
    """
    Writes one main revision, whose changes keep their order.  It reads as a `ReadTransaction` does.

    Changes are indexed immediately, but hidden from other readers until `end`.  The caller must call `end`
    even if it made no changes, in which case the revision does not advance.

    Attributes:
        begin: The store's revision when the transaction began.
        changes: The number of changes made so far.
    """

    __slots__ = (
        "_changes_for_watches",
        "_delete_count",
        "_index",
        "_mod_revision_varint",
        "_store",
        "_write_buffer",
        "begin",
        "changes",
    )

    def __init__(self, store: Store, index: KeyIndex, write_buffer: WriteBuffer) -> None:
        self._store = store
        self._index = index
        self._write_buffer = write_buffer
        self.begin: int = store.revision
        self._mod_revision_varint = varint(self.begin + 1)
        self.changes = self._delete_count = 0
        self._changes_for_watches: Changes | None = None if store.changes is None else []

    def put(self, key: bytes, value: bytes, lease: int) -> int:
        """Write a key and return the transaction's revision, ``begin + 1``."""
        revision, modified = self.begin + 1, self._mod_revision_varint
        record_key = _encode_record_key(revision, self.changes)
        created, version = self._index.put(key, record_key, modified)
        record = _encode_record(key, created, modified, version, value, lease)
        self._write_buffer.put_record(record_key, record)
        self._store.put_bytes += len(key) + len(value)
        self.changes += 1
        if self._changes_for_watches is not None:
            self._add_changes_for_watches([(revision, key, record)])
        return revision

    def put_many(self, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """`put` each key with its value and no lease, in order.  Pass no more than one slice of work."""
        revision, modified, index_put = self.begin + 1, self._mod_revision_varint, self._index.put
        record_keys = revisions.record_keys(revision, range(self.changes, self.changes + len(keys)))
        records = []
        for key, value, record_key in zip(keys, values, record_keys, strict=True):
            created, version = index_put(key, record_key, modified)
            records.append(_encode_record(key, created, modified, version, value, 0))
        self._write_buffer.put_records(record_keys, records)
        self._store.put_bytes += sum(map(len, keys)) + sum(map(len, values))
        self.changes += len(keys)
        if self._changes_for_watches is not None:
            self._add_changes_for_watches(list(zip(repeat(revision), keys, records)))

    def delete(self, key: bytes) -> bool:
        """Delete a key and return whether it existed."""
        return bool(self.delete_many([key]))

    def delete_many(self, keys: Sequence[bytes]) -> int:
        """`delete` each key in order, and return how many existed.  Pass no more than one slice of work."""
        revision = self.begin + 1
        record_keys = revisions.tombstone_keys(revision, range(self.changes, self.changes + len(keys)))
        deleted = self._index.delete(keys, record_keys)
        self._write_buffer.put_records(record_keys, revisions.tombstones(deleted))
        self.changes += len(deleted)
        self._delete_count += len(deleted)
        if self._changes_for_watches is not None:
            self._add_changes_for_watches(list(zip(repeat(revision), deleted, repeat(None))))
        return len(deleted)

    def _add_changes_for_watches(self, changes: Changes) -> None:
        buffered = self._changes_for_watches
        assert buffered is not None
        # A large revision must keep some changes for `end` to flush.
        if changes and buffered and len(buffered) + len(changes) > SLICE_KEYS:
            self._flush_changes_to_watches()
        buffered += changes

    def _flush_changes_to_watches(self) -> None:
        """Pass the buffered key changes on for watch matching, to bound the memory of a large transaction."""
        assert self._changes_for_watches is not None
        self._store.on_large_revision_slice(self._changes_for_watches)
        self._changes_for_watches.clear()

    def keys(self, key: bytes, end: bytes | None, limit: int) -> list[bytes]:
        """Return the first ``limit`` keys of a range in ascending order, reflecting uncommitted changes."""
        if end is None:
            return [key] if self._index.get(key) is not None else []
        return self._index.keys(key, end, limit)

    @property
    def revision(self) -> int:
        """The current revision as seen by reads in this transaction."""
        return self.begin + 1 if self.changes else self.begin

    @property
    def compact_revision(self) -> int:
        return self._store.compact_revision

    def range(
        self, key: bytes, end: bytes | None, revision: int = 0, limit: int = 0
    ) -> tuple[list[bytes], int]:
        main = self._resolve_read_revision(revision)
        self._store.ranges += 1
        if main == self.revision:
            return self._store.range_current(key, end, limit)
        return self._store.range_at_revision(key, end, main, limit)

    def count(self, key: bytes, end: bytes | None, revision: int = 0) -> int:
        return self.range(key, end, revision, 1)[1]

    def scan(
        self,
        key: bytes,
        end: bytes | None,
        revision: int = 0,
        limit: int | None = None,
        keys_only: bool = False,
        descending: bool = False,
        cache: bool = True,
    ) -> Iterator[ScanChunk]:
        main = self._resolve_read_revision(revision)
        if end is None:
            return _single_key_scan(self.range(key, None, main)[0], limit, keys_only)
        self._store.ranges += 1
        is_current = main == self.revision
        scan = scan_descending if descending else scan_ascending
        chunks = scan(self._index, key, end, limit, main, lambda: is_current)
        return read_records(self._write_buffer, chunks, keys_only, cache)

    def by_creation(
        self, key: bytes, end: bytes, last: bool, created_max: int
    ) -> tuple[bytes | None, int, int] | None:
        return by_creation(self._index, self._write_buffer, key, end, last, created_max)

    def _resolve_read_revision(self, revision: int) -> int:
        """Resolve and validate a requested revision; the current one includes this transaction's changes."""
        if revision > self.revision:
            raise FutureRevisionError
        if revision <= 0:
            return self.revision
        if revision < self._store.compact_revision:
            raise CompactedError
        return revision

    def end(self) -> int:
        """End the transaction, publish its changes, and return the store's resulting revision."""
        revision = self.revision
        if self.changes and self._store.changes is not None:
            # No changes were buffered if the first watch was added during this transaction.
            watch_changes = self._changes_for_watches
            if watch_changes is not None and self.changes > SLICE_KEYS:
                self._flush_changes_to_watches()
            self._store.changes += watch_changes or [(revision, b"", None)]
        self._store.end_write_transaction(revision, self.changes - self._delete_count, self._delete_count)
        return revision


type StoreTransaction = ReadTransaction | WriteTransaction


def _single_key_scan(records: list[bytes], limit: int | None, keys_only: bool) -> Iterator[ScanChunk]:
    """Return the scan of one key, given its record if it exists."""
    if keys_only:
        records = list(map(revisions.without_value, records))
    return iter([(records[:limit], len(records), 1)])
