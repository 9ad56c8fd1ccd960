"""Reads a key range of any size at one revision, in bounded slices of work."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from twistedetcd.mvcc.index import Index
from twistedetcd.mvcc.pending import Pending
from twistedetcd.util.work import SLICE_KEYS

BY_CREATION_MAX = 10 * SLICE_KEYS
"""The largest range searched by create revision without yielding; the search takes 1-2 ms."""

Part = tuple[list[bytes], int, int]
"""
One slice of a scan: its records in key order, its key count (including keys beyond the limit), and its cost
in keys (which also reflects keys absent at the revision and large records).
"""


def scan(
    index: Index,
    pending: Pending,
    key: bytes,
    end: bytes,
    limit: int | None,
    main: int,
    is_present: Callable[[], bool],
) -> Iterator[Part]:
    """
    Yield the records in [``key``, ``end``) at revision ``main``.  An empty ``end`` is unbounded.

    At most ``limit`` records are returned, but all keys are counted.  The store may change between slices,
    provided that ``main`` is not compacted.  Before each slice, ``is_present`` reports whether the index is
    still at ``main``, which allows a much cheaper read.
    """
    left = limit
    while True:
        if is_present():
            if left == 0:
                yield [], index.count(key, end), 1  # counting is nearly free
                return
            wanted = SLICE_KEYS if left is None else min(left, SLICE_KEYS)
            record_keys = index.range(key, end, wanted + 1)
            following = None
            if len(record_keys) > wanted:
                del record_keys[wanted:]
                following = index.key_at(key, end, wanted)
            found = looked_at = len(record_keys)
        else:
            if left == 0 and (rest := index.count_at(key, end, main)) is not None:
                yield [], rest, 1
                return
            wanted = min(left or SLICE_KEYS, SLICE_KEYS)
            page = index.page_at(key, end, main, wanted)
            if page is not None:
                record_keys, following = page
                looked_at = len(record_keys)
            else:
                names = index.names(key, end, wanted + 1)
                following = names.pop() if len(names) > wanted else None
                looked_at = len(names)
                record_keys = [at for name in names if (at := index.get_at(name, main)) is not None]
            found = len(record_keys)
            if left is not None:
                record_keys = record_keys[:left]
        if left is not None:
            left -= len(record_keys)
        for records in pending.in_pieces(record_keys):
            yield records, found, looked_at
            found, looked_at = 0, SLICE_KEYS  # large records: each piece costs as much as a slice
        if following is None:
            return
        # Modifying a tree invalidates its iterators, so resume by key.
        key = following


def by_creation(
    index: Index, pending: Pending, key: bytes, end: bytes, last: bool, created_max: int
) -> tuple[bytes | None, int, int] | None:
    """Find the first or last created key in a range of the current index; see `ITransaction.by_creation`."""
    keys = index.count(key, end)
    if keys > BY_CREATION_MAX:
        return None
    record_key, counting = index.by_creation(key, end, last, created_max)
    return None if record_key is None else pending.record(record_key), counting, keys
