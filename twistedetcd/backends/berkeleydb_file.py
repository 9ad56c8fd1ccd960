"""
The layout of records in a Berkeley DB file, and the accounting of its pages.

Berkeley DB moves a value longer than a quarter of a page to overflow pages of its own, so 1.1 KB would take
4 KiB.  Larger pages only move that threshold, and disks do not write them atomically.  Instead, the part of a
value that would leave an overflow page mostly empty is stored as short fragments, which share leaf pages.

The file holds three B-trees:

- ``records`` maps a key to the start of its value, followed by one byte with the number of fragments.
- ``fragments`` maps the key, followed by one byte with a fragment's number, to that fragment.
- ``empty`` has no records.  Its statistics count the free pages of the file without reading the used ones.

A file in the legacy layout has one unnamed B-tree with whole values, and keeps that layout.
"""

from contextlib import closing, suppress
from enum import IntEnum
from itertools import chain, islice
from typing import Any

with suppress(ImportError):  # The backend's factory reports that the package is missing.
    from berkeleydb import db

PAGE_BYTES = 4096
"""The disk must write a page atomically.  A page that a power failure has torn fails its checksum."""
FREE_PAGE_RECOUNT_RATIO = 16
"""
Counting free pages reads at most this many bytes for each byte written or deleted.

Between two counts, ``dbSizeInUse`` can therefore be wrong by about a sixteenth of the store's free space.
"""
PAGE_HEADER_BYTES = 32  # with the checksum
_OVERFLOW_PAYLOAD_BYTES = PAGE_BYTES - PAGE_HEADER_BYTES
_VALUE_FRAGMENT_BYTES = 960  # four fit into a leaf page, with their keys
_FRAGMENTS_PER_VALUE_MAX = 3  # more would take as much space as the overflow page
DATABASE_FILE_NAME = "store"


class PageType(IntEnum):
    """The types of Berkeley DB's pages that a B-tree uses."""

    BRANCH = 3
    LEAF = 5
    OVERFLOW = 7
    META = 9


class RecordFile:
    """
    An ordered map in a Berkeley DB file.  The caller must not read while `put` or `delete` runs.

    Args:
        environment: An open ``DBEnv``.  Closing it closes the file.

    Attributes:
        size_bytes: The size of the file at the last call of `update_file_sizes`.
        size_in_use_bytes: ``size_bytes`` minus the size of the free pages.
    """

    def __init__(self, environment: Any) -> None:
        try:
            self._record_tree = _open_btree(environment, "records")
        except db.DBInvalidArgError:  # The file has the legacy layout, without named trees.
            self._record_tree = self._btree_for_page_stats = _open_btree(environment, None)
            self._fragment_tree = None
        else:
            self._fragment_tree = _open_btree(environment, "fragments")
            self._btree_for_page_stats = _open_btree(environment, "empty")
        self._count_free_pages()
        self.update_file_sizes()

    def get(self, key: bytes) -> bytes | None:
        stored = self._record_tree.get(key)
        return None if stored is None else self._join_value_fragments(key, stored)

    def items(self, start: bytes, end: bytes, count_max: int, bytes_max: int) -> list[tuple[bytes, bytes]]:
        """Return the records in [``start``, ``end``), stopping on reaching ``count_max`` or ``bytes_max``."""
        found = []
        join = self._join_value_fragments
        with closing(self._record_tree.cursor()) as cursor:
            first = cursor.set_range(start)
            records = () if first is None else chain((first,), iter(cursor.next, None))
            for key, stored in islice(records, count_max):
                if key >= end:
                    break
                value = join(key, stored)
                found.append((key, value))
                bytes_max -= len(value)
                if bytes_max <= 0:
                    break
        return found

    def key_before(self, end: bytes) -> bytes | None:
        """Return the greatest key below ``end``, or ``None``."""
        with closing(self._record_tree.cursor()) as cursor:
            # ``set_range`` moves to the first key at or above ``end``, if there is one.
            record = cursor.last() if cursor.set_range(end) is None else cursor.prev()
        return None if record is None else bytes(record[0])

    def _join_value_fragments(self, key: bytes, stored: bytes) -> bytes:
        if self._fragment_tree is None:  # the legacy layout
            return stored
        value, fragment_count = stored[:-1], stored[-1]
        if not fragment_count:
            return value
        for number in range(fragment_count):
            fragment = self._fragment_tree.get(key + bytes((number,)))
            if fragment is None:
                raise db.DBError(f"fragment {number} of record {key.hex()} is missing")
            value += fragment
        return value

    def _split_into_fragments(self, key: bytes, value: bytes) -> list[tuple[Any, bytes, bytes]]:
        """Split a record into its head and any value fragments; return ``(B-tree, key, data)`` for each."""
        if self._fragment_tree is None:  # the legacy layout
            return [(self._record_tree, key, value)]
        if len(value) < _VALUE_FRAGMENT_BYTES:  # It fits into the leaf page.
            return [(self._record_tree, key, value + b"\0")]
        # Choose the length of the head, which is stored with one more byte: the number of fragments.
        full_pages, rest = divmod(len(value) + 1, _OVERFLOW_PAYLOAD_BYTES)
        if rest > _FRAGMENTS_PER_VALUE_MAX * _VALUE_FRAGMENT_BYTES:
            head = len(value)  # The last overflow page is full enough, so nothing is split off.
        elif full_pages:
            head = full_pages * _OVERFLOW_PAYLOAD_BYTES - 1  # The head fills whole overflow pages.
        else:
            head = _VALUE_FRAGMENT_BYTES - 1  # The head stays in the leaf page.
        offsets = range(head, len(value), _VALUE_FRAGMENT_BYTES)
        parts = [(self._record_tree, key, value[:head] + bytes((len(offsets),)))]
        for number, offset in enumerate(offsets):
            fragment = value[offset : offset + _VALUE_FRAGMENT_BYTES]
            parts.append((self._fragment_tree, key + bytes((number,)), fragment))
        return parts

    def put(self, transaction: Any, key: bytes, value: bytes) -> None:
        """Add a record whose key does not exist."""
        for tree, name, data in self._split_into_fragments(key, value):
            tree.put(name, data, transaction)
            if self._free_page_bytes:  # Berkeley DB uses free pages before it extends the file.
                reused = min(self._free_page_bytes, _estimate_stored_pair_bytes(name, data))
                self._free_page_bytes -= reused
                self._bytes_changed_since_recount += reused

    def delete(self, transaction: Any, key: bytes, value: bytes) -> None:
        """Delete a record, given its current value."""
        for tree, name, data in self._split_into_fragments(key, value):
            tree.delete(name, transaction)
            freed = _estimate_stored_pair_bytes(name, data)
            self._free_page_bytes += freed
            self._bytes_changed_since_recount += freed

    def update_file_sizes(self) -> None:
        """
        Update ``size_bytes`` and ``size_in_use_bytes`` after a commit.

        Berkeley DB counts free pages by reading each of them, and in the legacy layout all other pages too.
        Between two counts, free space is therefore estimated from the records written and deleted.
        """
        size = self._btree_for_page_stats.stat(flags=db.DB_FAST_STAT)["pagecnt"] * PAGE_BYTES
        cost_bytes = size if self._fragment_tree is None else self._free_page_bytes
        is_count_affordable = self._bytes_changed_since_recount * FREE_PAGE_RECOUNT_RATIO > cost_bytes
        is_estimate_impossible = self._free_page_bytes >= size
        if is_count_affordable or is_estimate_impossible:
            self._count_free_pages()
        self.size_bytes: int = size
        self.size_in_use_bytes: int = size - self._free_page_bytes

    def close(self) -> None:
        """Close the file after a checkpoint.  Unlike closing the environment, this ends at an error."""
        for tree in (self._record_tree, self._fragment_tree, self._btree_for_page_stats):
            if tree is not None:
                tree.close(db.DB_NOSYNC)  # In the legacy layout, the second call does nothing.

    def _count_free_pages(self) -> None:
        self._free_page_bytes: int = self._btree_for_page_stats.stat()["free"] * PAGE_BYTES
        self._bytes_changed_since_recount = 0


def _estimate_stored_pair_bytes(key: bytes, data: bytes) -> int:
    """Estimate the space that an item takes in the file."""
    if len(data) <= _OVERFLOW_PAYLOAD_BYTES // 4 - 10:  # Berkeley DB's threshold for overflow pages
        return len(key) + len(data)
    overflow_pages = (len(data) + _OVERFLOW_PAYLOAD_BYTES - 1) // _OVERFLOW_PAYLOAD_BYTES
    return len(key) + overflow_pages * PAGE_BYTES


def _open_btree(environment: Any, name: str | None) -> Any:
    tree = db.DB(environment)
    tree.set_get_returns_none(2)  # Both lookups and cursor moves return None if they find nothing.
    tree.set_pagesize(PAGE_BYTES)
    tree.set_flags(db.DB_CHKSUM)
    tree.open(DATABASE_FILE_NAME, name, db.DB_BTREE, db.DB_CREATE | db.DB_THREAD | db.DB_AUTO_COMMIT, 0o600)
    return tree
