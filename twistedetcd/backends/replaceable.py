"""A backend proxy whose target can be swapped while in use, by defragmentation or for a snapshot."""

import sys
from collections.abc import Callable, Iterator, Sequence
from typing import NoReturn

from zope.interface import implementer

from twistedetcd.backends.undo import IUndoReadTransaction
from twistedetcd.errors import EtcdError, LongReadEndedError
from twistedetcd.interfaces import Batch, IBackend, IBoundedBatches, IReadTransaction


@implementer(IReadTransaction)
class ReplaceableView:
    """
    A read transaction on the backend that was current when it was opened or last renewed.

    Until it is renewed, it counts as a long read, which the member may `end`.

    Attributes:
        scanned_count: The records that ``range`` has returned during the long read.
        on_ended: Called by `end`, with the error that the reader gets.
    """

    get: Callable[[bytes, bytes], bytes | None]
    get_many: Callable[[bytes, Sequence[bytes]], list[bytes]]
    range: Callable[[bytes, bytes, bytes | None], Iterator[tuple[bytes, bytes]]]
    buckets: Callable[[], list[bytes]]

    def __init__(self, backend: ReplaceableBackend) -> None:
        self._replaceable_backend = backend
        self._is_closed = False
        self._end_message = ""
        self.scanned_count = 0
        self.on_ended: list[Callable[[EtcdError], None]] = []
        self._initial_size_bytes = backend.size_bytes()
        self._open_target_view()
        self.range = self._scan_until_ended  # until `renew` shows that this is no long read
        backend.long_reads[self] = None

    def _open_target_view(self) -> None:
        self._target_backend = self._replaceable_backend.target
        self._target_view = view = self._target_backend.read()
        # Bind the methods directly, so that the proxy adds no overhead to reads.
        self.get, self.get_many, self.range, self.buckets = view.get, view.get_many, view.range, view.buckets
        self._replaceable_backend.on_view_opened(self._target_backend)

    def _scan_until_ended(
        self, bucket: bytes, start: bytes, end: bytes | None
    ) -> Iterator[tuple[bytes, bytes]]:
        # The iterator of a closed transaction must not be resumed: it could return newer records.
        if self._end_message:
            self._raise_ended()
        for pair in self._target_view.range(bucket, start, end):
            self.scanned_count += 1
            yield pair
            if self._end_message:
                self._raise_ended()

    def _raise_ended(self, *arguments: object) -> NoReturn:
        raise LongReadEndedError(self._end_message)

    @property
    def is_store_replaced(self) -> bool:
        """Whether another backend has replaced the one that this transaction reads."""
        return self._target_backend is not self._replaceable_backend.target

    def held_bytes(self) -> int:
        """Return how much more the store occupies than when the transaction was opened."""
        size_bytes = self._target_backend.size_bytes()
        if IUndoReadTransaction.providedBy(self._target_view):
            size_bytes += self._target_view.undo_bytes()
        # A replaced backend is kept only for its readers.
        return size_bytes if self.is_store_replaced else size_bytes - self._initial_size_bytes

    def end(self, reason: str) -> None:
        """Close the transaction, so that its reads and iterators raise `LongReadEndedError`."""
        self._end_message = f"twistedetcd: the read was ended because {reason}"
        listeners = self.on_ended  # `close` drops them.
        self.close()
        self.get = self.get_many = self.range = self.buckets = self._raise_ended
        for listener in listeners:
            listener(LongReadEndedError(self._end_message))

    def renew(self) -> None:
        self._replaceable_backend.long_reads.pop(self, None)
        if self.is_store_replaced:
            self._close_target_view()
            self._open_target_view()
        else:
            self._target_view.renew()
            self.range = self._target_view.range  # Only a long read must check for `end` while it scans.

    def _close_target_view(self) -> None:
        self._target_view.close()
        self._replaceable_backend.on_view_closed(self._target_backend)

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._replaceable_backend.long_reads.pop(self, None)
            # Break reference cycles: `range` may be a method of this view, and a listener may refer to it.
            self.range, self.on_ended = self._target_view.range, []
            self._close_target_view()


@implementer(IBackend, IBoundedBatches)
class ReplaceableBackend:
    """Delegates to the backend in ``target``, which `replace` can swap at run time."""

    def __init__(self, target: IBackend) -> None:
        self.target = target
        self.durable = target.durable
        bounded = IBoundedBatches(target, None)
        self.batch_operations_max = sys.maxsize if bounded is None else bounded.batch_operations_max
        self._open_view_counts: dict[int, int] = {}  # number of open views, by id() of their backend
        self._on_unused_by_backend: dict[int, Callable[[], None]] = {}
        self.long_reads: dict[ReplaceableView, None] = {}
        """The open views that were never renewed, oldest first."""
        self._repeat_write: Callable[[Batch], None] | None = None

    def read(self) -> ReplaceableView:
        return ReplaceableView(self)

    def write(self, batch: Batch) -> None:
        self.target.write(batch)
        # Read once, because the reactor may reset it while this runs in the writer thread.
        if (repeat := self._repeat_write) is not None:
            repeat(batch)

    def size_bytes(self) -> int:
        return self.target.size_bytes()

    def size_in_use_bytes(self) -> int:
        return self.target.size_in_use_bytes()

    def close(self) -> None:
        self.target.close()

    # Swapping the backend.

    def repeat_writes(self, repeat: Callable[[Batch], None] | None) -> None:
        """Pass each batch that ``target`` has committed to ``repeat``, in the writer thread; `None` stops."""
        self._repeat_write = repeat

    def replace(self, target: IBackend, on_unused: Callable[[], None]) -> None:
        """Switch backends and stop `repeat_writes`; call ``on_unused`` once the old backend has no views."""
        old, self.target, self._repeat_write = self.target, target, None
        if self._open_view_counts.get(id(old)):
            self._on_unused_by_backend[id(old)] = on_unused
        else:
            on_unused()

    def on_view_opened(self, target: IBackend) -> None:
        """Count a new read transaction on a backend, which keeps that backend open even if it is replaced."""
        self._open_view_counts[id(target)] = self._open_view_counts.get(id(target), 0) + 1

    def on_view_closed(self, target: IBackend) -> None:
        """Unregister a view, and release a replaced backend when its last view closes."""
        self._open_view_counts[id(target)] -= 1
        if not self._open_view_counts[id(target)]:
            del self._open_view_counts[id(target)]
            on_unused = self._on_unused_by_backend.pop(id(target), None)
            if on_unused is not None:
                on_unused()
