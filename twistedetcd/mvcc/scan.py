"""Reads ranges of any size, a slice at a time, as they were at one revision."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from twistedetcd.mvcc.index import Index
from twistedetcd.mvcc.pending import Pending
from twistedetcd.util.work import SLICE_KEYS

BY_CREATION_MAX = 10 * SLICE_KEYS
"""The most keys among which the first or the last one is found without a pause: a millisecond or two."""

Part = tuple[list[bytes], int, int]
"""
Records in key order; how many keys they stand for, which are more than there are records above a limit; and
what it has cost, in keys: more again where some did not exist at the revision, or where records are large.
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
    Read the keys in [``key``, ``end``) at a revision; ``end`` empty: all from ``key`` on.

    Between two slices the store may change, but no record that was there at the revision may go.

    Args:
        index: Finds the record of each key.
        pending: Has the records.
        key: The first key.
        end: The first key that is not in the range.
        limit: The most records; ``None`` for all.  All keys are counted.
        main: The revision.
        is_present: Called before each slice: whether the index's current state is still that of ``main``.
            Reading the present costs much less than looking up each key in the past.
    """
    left = limit
    while True:
        if is_present():
            if left == 0:
                yield [], index.count(key, end), 1  # which costs next to nothing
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
        # No iteration over a tree survives a change to it: go on with the next key, or behind it if it goes.
        key = following


def by_creation(
    index: Index, pending: Pending, key: bytes, end: bytes, last: bool, created_max: int
) -> tuple[bytes | None, int, int] | None:
    """As `ITransaction.by_creation`, at the index's current state."""
    keys = index.count(key, end)
    if keys > BY_CREATION_MAX:
        return None
    record_key, counting = index.by_creation(key, end, last, created_max)
    return None if record_key is None else pending.record(record_key), counting, keys
