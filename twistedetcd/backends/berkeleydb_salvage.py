"""
Reads the records of a damaged Berkeley DB file without Berkeley DB, which gives up at the first bad page.

The transaction log is not replayed, and page checksums are ignored.
"""

import os
import struct
from collections.abc import Iterator
from typing import Final

from twistedetcd.backends.berkeleydb_file import PAGE_BYTES, PAGE_HEADER_BYTES, PageType

_PAGE_HEADER: Final = struct.Struct("=8xI4xIHHBB")  # number, next page, items, overflow bytes, level, type
_META: Final = struct.Struct("=48xI36xI")  # flags, root
_HAS_NAMED_TREES: Final = 0x20
_BRANCH_ITEM: Final = struct.Struct("=4xI")  # child
_LEAF_ITEM: Final = struct.Struct("=HB")  # size, type
_OVERFLOW_ITEM: Final = struct.Struct("=4xII")  # first page, size
_INLINE, _OVERFLOW = 1, 3  # the types of items that are not deleted
_LEAF_LEVEL: Final = 1


class RecordSalvager:
    """
    Reads the layout of `twistedetcd.backends.berkeleydb_file.RecordFile`.  Every method may raise `OSError`.

    Args:
        descriptor: The open file.
        skipped_pages: Receives the numbers of the unreadable pages.
    """

    def __init__(self, descriptor: int, skipped_pages: set[int]) -> None:
        self._descriptor = descriptor
        self._skipped_pages = skipped_pages

    def records(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the readable records whose keys extend ``prefix``, in key order and without the prefix."""
        for key, value in self._all_records():
            if key.startswith(prefix) and key != prefix:  # The bare prefix only marks a bucket.
                yield key[len(prefix) :], value

    def _all_records(self) -> Iterator[tuple[bytes, bytes]]:
        header = self._read_page(0, PageType.META)
        flags, _ = (0, 0) if header is None else _META.unpack_from(header)
        if not flags & _HAS_NAMED_TREES:
            yield from self._tree(0)  # the legacy layout
            return
        # The first tree maps the name of each other tree to its meta page.
        metas = {name: int.from_bytes(page, "big") for name, page in self._tree(0)}
        if not {b"records", b"fragments"} <= metas.keys():  # Damage has made one of them unreachable.
            return
        # Only the keys and pages are kept, because the fragments can be most of the file.
        fragment_leaves = {
            key: leaf for leaf in self._leaves(metas[b"fragments"]) for key, _ in self._pairs(leaf)
        }
        for key, stored in self._tree(metas[b"records"]):
            fragment_count = stored[-1] if stored else 0  # Only damage leaves a record empty.
            names = [key + bytes((number,)) for number in range(fragment_count)]
            if all(name in fragment_leaves for name in names):  # A part of a value is of no use.
                parts = (dict(self._pairs(fragment_leaves[name]))[name] for name in names)
                yield key, stored[:-1] + b"".join(parts)

    def _tree(self, meta: int) -> Iterator[tuple[bytes, bytes]]:
        for leaf in self._leaves(meta):
            yield from self._pairs(leaf)

    def _leaves(self, meta: int) -> Iterator[int]:
        """Yield the readable leaves of the tree that a meta page describes, in key order."""
        if (header := self._read_page(meta, PageType.META)) is None:
            return
        _, root = _META.unpack_from(header)
        stack, visited = [root], set()
        while stack:
            number = stack.pop()
            if number in visited:  # Damage can make a cycle.
                continue
            visited.add(number)
            if (page := self._read_page(number, PageType.BRANCH, PageType.LEAF)) is None:
                continue
            *_, level, _ = _PAGE_HEADER.unpack_from(page)
            if level == _LEAF_LEVEL:
                yield number
                continue
            try:
                stack += [_BRANCH_ITEM.unpack_from(page, at)[0] for at in reversed(_item_offsets(page))]
            except struct.error:
                self._skipped_pages.add(number)

    def _pairs(self, leaf: int) -> list[tuple[bytes, bytes]]:
        """Return the records of a leaf whose key and value are both readable."""
        page = self._read_page(leaf, PageType.LEAF)
        try:
            items = [] if page is None else [self._item(page, at) for at in _item_offsets(page)]
        except struct.error:
            self._skipped_pages.add(leaf)
            return []
        # Keys and values alternate.
        pairs = zip(items[::2], items[1::2], strict=False)
        return [(key, value) for key, value in pairs if key is not None and value is not None]

    def _item(self, page: bytes, offset: int) -> bytes | None:
        """Return a key or a value, or ``None`` if it is deleted or incomplete."""
        size, kind = _LEAF_ITEM.unpack_from(page, offset)
        if kind == _INLINE:
            return page[offset + _LEAF_ITEM.size :][:size]
        if kind != _OVERFLOW:
            return None
        number, size = _OVERFLOW_ITEM.unpack_from(page, offset)
        parts: dict[int, bytes] = {}
        # The chain of overflow pages ends with the number 0, or if it is damaged, at a cycle or a bad page.
        while number and number not in parts and (overflow := self._read_page(number, PageType.OVERFLOW)):
            _, next_number, _, part_bytes, _, _ = _PAGE_HEADER.unpack_from(overflow)
            parts[number] = overflow[PAGE_HEADER_BYTES:][:part_bytes]
            number = next_number
        value = b"".join(parts.values())
        return value if len(value) == size else None

    def _read_page(self, number: int, *types: PageType) -> bytes | None:
        """Return a page if it has its own number and one of the types.  Otherwise record it as skipped."""
        page = os.pread(self._descriptor, PAGE_BYTES, number * PAGE_BYTES)
        if len(page) == PAGE_BYTES:
            found_number, *_, found_type = _PAGE_HEADER.unpack_from(page)
            if found_number == number and found_type in types:
                return page
        self._skipped_pages.add(number)
        return None


def _item_offsets(page: bytes) -> tuple[int, ...]:
    """Return where each item of a page begins.  These offsets follow the header."""
    _, _, item_count, *_ = _PAGE_HEADER.unpack_from(page)
    return struct.unpack_from(f"={item_count}H", page, PAGE_HEADER_BYTES)
