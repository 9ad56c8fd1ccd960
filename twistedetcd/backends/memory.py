"""An in-memory backend for tests, simulations and embedded members that need no persistence."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from threading import Lock
from typing import Any, ClassVar
from weakref import WeakSet

from twisted.plugin import IPlugin
from zope.interface import implementer

from twistedetcd.backends.undo import IUndoReadTransaction
from twistedetcd.interfaces import Batch, IBackend, IBackendFactory, IReadTransaction, PluginOption
from twistedetcd.util.trees import OOBTree

_PAIRS_PER_CHUNK = 1000  # pairs taken from a tree at a time, under the lock


@implementer(IReadTransaction, IUndoReadTransaction)
class MemoryView:
    """A read transaction that stays isolated by keeping the old value of every key written since it began."""

    def __init__(self, backend: MemoryBackend) -> None:
        self._backend = backend
        self._overwritten_values: dict[bytes, dict[bytes, bytes | None]] = {}
        self._undo_bytes = 0
        self._bucket_names = sorted(backend.buckets)
        backend.open_views.add(self)

    def save_old_values(
        self, bucket: bytes, tree: OOBTree[bytes, bytes], keys: Mapping[bytes, bytes | None]
    ) -> None:
        """Save the old values of ``keys`` before the writer, which holds the lock, changes them."""
        before = self._overwritten_values.setdefault(bucket, {})
        for key in keys:
            if key not in before:  # The view needs the value from before the first change.
                before[key] = old = tree.get(key)  # ``None`` hides a new key from the view.
                self._undo_bytes += len(key) + len(old or b"")

    def get(self, bucket: bytes, key: bytes) -> bytes | None:
        with self._backend.lock:
            before = self._overwritten_values.get(bucket)
            if before is not None and key in before:
                return before[key]
            tree = self._backend.buckets.get(bucket)
            return None if tree is None else tree.get(key)

    def get_many(self, bucket: bytes, keys: Sequence[bytes]) -> list[bytes]:
        return [value for key in keys if (value := self.get(bucket, key)) is not None]

    def range(self, bucket: bytes, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        exclude_start = False
        while True:
            chunk = self._read_next_pairs(bucket, start, end, exclude_start)
            yield from ((key, value) for key, value in chunk if value is not None)
            if len(chunk) < _PAIRS_PER_CHUNK:  # The tree had no more, since old values only add to a chunk.
                return
            start, exclude_start = chunk[-1][0], True

    def _read_next_pairs(
        self, bucket: bytes, start: bytes, end: bytes | None, exclude_start: bool
    ) -> list[tuple[bytes, bytes | None]]:
        """Return the next chunk of pairs, with ``None`` values for keys invisible to this view."""
        with self._backend.lock:
            tree = self._backend.buckets.get(bucket)
            if tree is None:
                return []
            # The last argument excludes ``end``.  Without an ``end``, it would exclude the tree's last key.
            found: dict[bytes, bytes | None] = dict(
                islice(tree.items(start, end, exclude_start, end is not None), _PAIRS_PER_CHUNK)
            )
            # A full chunk covers the keys up to its last one, and any other the whole rest of the range.
            chunk_end = max(found) + b"\0" if len(found) == _PAIRS_PER_CHUNK else end
            for key, value in self._overwritten_values.get(bucket, {}).items():
                is_past_start = key > start if exclude_start else key >= start
                if is_past_start and (chunk_end is None or key < chunk_end):
                    found[key] = value
            return sorted(found.items())

    def buckets(self) -> list[bytes]:
        return list(self._bucket_names)

    def undo_bytes(self) -> int:
        return self._undo_bytes

    def renew(self) -> None:
        with self._backend.lock:
            self._overwritten_values.clear()
            self._undo_bytes = 0
            self._bucket_names = sorted(self._backend.buckets)

    def close(self) -> None:
        with self._backend.lock:  # the writer may be iterating over the views
            self._backend.open_views.discard(self)


@implementer(IBackend)
class MemoryBackend:
    """A non-durable backend that keeps each bucket in an in-memory B-tree."""

    durable = False

    def __init__(self) -> None:
        self.lock = Lock()
        self.buckets: dict[bytes, OOBTree[bytes, bytes]] = {}
        self.open_views: WeakSet[MemoryView] = WeakSet()
        self._size_bytes = 0

    def read(self) -> MemoryView:
        with self.lock:
            return MemoryView(self)

    def write(self, batch: Batch) -> None:
        with self.lock:
            for bucket, values in batch.items():
                tree = self.buckets.setdefault(bucket, OOBTree())
                for view in self.open_views:
                    view.save_old_values(bucket, tree, values)
                for key, value in values.items():
                    before = tree.pop(key, None)
                    if before is not None:
                        self._size_bytes -= len(key) + len(before)
                    if value is not None:
                        tree[key] = value
                        self._size_bytes += len(key) + len(value)

    def size_bytes(self) -> int:
        return self._size_bytes

    def size_in_use_bytes(self) -> int:
        return self._size_bytes

    def close(self) -> None:
        self.buckets.clear()


@implementer(IPlugin, IBackendFactory)
class MemoryFactory:
    """The plugin for ``--backend memory``."""

    name = "memory"
    help = "In memory: fast but not persistent; the WAL is still replayed at startup."
    options: ClassVar[dict[str, PluginOption]] = {}
    durable = False

    def open(self, directory: str, **options: Any) -> MemoryBackend:
        return MemoryBackend()
