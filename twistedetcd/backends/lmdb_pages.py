"""
Reads the pages of an LMDB file without LMDB, to check its structure and to salvage its records.

LMDB trusts its file: a cursor that steps onto a zeroed page aborts the process.  Only data format 1 of a
64-bit little-endian machine is understood; any other file is left to LMDB.
"""

import os
import struct
from array import array
from collections.abc import Iterator
from contextlib import suppress
from itertools import compress
from typing import Final, NamedTuple

from twistedetcd.backends.lmdb_prefetch import (
    BRANCH_PAGE,
    DEPTH_MAX,
    LEAF_PAGE,
    NODE_HEADER,
    OVERFLOW_NODE,
    PAGE_HEADER,
    PAGE_NUMBER,
    TREE,
    Prefetcher,
)

# page flags, magic, format, map size, free list, main database, last page, transaction
_META: Final = struct.Struct("<10xH4xII8xQ48s48sQQ")
_META_SIGNATURE: Final = (0x08, 0xBEEFC0DE, 1)
_META_PAGES: Final = 2
_PAGE_SIZES: Final = (4096, 8192, 16384, 32768)  # that of the machine that created the file, up to 32 KiB
_NODES_START: Final = struct.Struct("<14xH")
_NODE_FLAGS_OFFSET: Final = 4
_TREE_FLAGS_OFFSET: Final = 4
_TREE_FLAGS_MASK: Final = 0x7E  # key order and duplicates; the free list also holds the environment's flags
_INTEGER_KEYS: Final = 0x08
_OVERFLOW_HEADER: Final = struct.Struct("<12xI")  # the number of pages
_OVERFLOW_PAGE: Final = 0x04
_BUCKET_NODE: Final = 0x02
_PARSED_LEAVES_MAX: Final = 16  # of each tree; more than the meta bucket has
_HAS_KNOWN_LAYOUT: Final = struct.pack("P", 1) == PAGE_NUMBER.pack(1)


class DamagedPageError(Exception):
    """A page does not hold what the rest of the file says that it holds."""

    def __init__(self, number: int) -> None:
        super().__init__(f"page {number} is missing or overwritten")


class _Meta(NamedTuple):
    transaction_id: int
    page_bytes: int
    free_list: bytes
    main_database: bytes
    last_page: int
    map_bytes: int


class PageReader:
    """The last commit of an LMDB file that no process is writing to.  Every method may raise `OSError`."""

    def __init__(self, descriptor: int, metas: list[_Meta]) -> None:
        self._descriptor = descriptor
        self._metas = metas
        # Both pages of a new store have transaction 0, also after a failed commit.  LMDB then uses the first.
        self._meta = max(metas, key=lambda meta: meta.transaction_id)
        self._page_bytes = self._meta.page_bytes
        self._file_bytes = os.fstat(descriptor).st_size
        # LMDB never writes a page that one transaction allocates and frees, so a healthy file can lack its
        # last pages.
        self._usable_page_count = min(self._file_bytes // self._page_bytes, self._meta.last_page + 1)

    @classmethod
    def open(cls, descriptor: int) -> PageReader | None:
        """Return a reader, or ``None`` if neither meta page is in the known format."""
        # The second meta page begins at the page size, which is unknown if the first one is damaged.
        metas = [meta for offset in (0, *_PAGE_SIZES) if (meta := _read_meta(descriptor, offset))]
        return cls(descriptor, metas[:_META_PAGES]) if metas and _HAS_KNOWN_LAYOUT else None

    def has_intact_header(self) -> bool:
        """Return whether both meta pages are valid, as LMDB requires."""
        return [meta.page_bytes for meta in self._metas] == [self._page_bytes] * _META_PAGES

    def check_structure(self, every_record: bool = False) -> None:
        """
        Raise `DamagedPageError` unless LMDB can safely visit every tree, within the length of the file.

        Args:
            every_record: Also check where each key and value lies, which is much slower.
        """
        meta = self._meta
        meta_page = meta.transaction_id % _META_PAGES  # Commits write the two in turn.
        # A store never outgrows its map, so a last page beyond the map shows a garbled meta page.
        if meta.last_page * self._page_bytes >= meta.map_bytes:
            raise DamagedPageError(meta_page)
        for leaf in self._check_tree(meta_page, meta.free_list, every_record, _INTEGER_KEYS):
            self._check_free_pages(leaf)
        for leaf in self._check_tree(meta_page, meta.main_database, every_record):
            for _, tree in self._records(leaf):
                if len(tree) == TREE.size:  # LMDB refuses to open anything else as a bucket.
                    self._check_tree(leaf, tree, every_record)

    def _check_free_pages(self, leaf: int) -> None:
        """Check that each record in a leaf of the free list is complete, and names only data pages."""
        for _, value in self._records(leaf):
            numbers = array("Q", value[: len(value) // 8 * 8])  # a count, then as many pages
            if not numbers:
                raise DamagedPageError(leaf)
            count = numbers[0]
            pages = numbers[1 : count + 1]
            # A zero would make the next write overwrite a meta page.
            has_meta_page = min(pages, default=_META_PAGES) < _META_PAGES
            if has_meta_page or len(pages) < count or max(pages, default=0) > self._meta.last_page:
                raise DamagedPageError(leaf)

    def _check_tree(self, parent: int, tree: bytes, every_record: bool, flags: int = 0) -> list[int]:
        """
        Check a tree level by level, each in file order, and return the page numbers of its leaves.

        ``tree`` is the tree's record on page ``parent``, and ``flags`` are those that the record must have.
        """
        if tree[_TREE_FLAGS_OFFSET] & _TREE_FLAGS_MASK != flags:
            raise DamagedPageError(parent)
        depth, _, overflow_pages, root = TREE.unpack(tree)
        if not depth:
            return []
        prefetcher, level = Prefetcher(self._descriptor, self._page_bytes), [root]
        for _ in range(min(depth, DEPTH_MAX) - 1):
            self._check_usable(level)
            if every_record:
                for branch in level:
                    self._check_nodes(branch, BRANCH_PAGE)
            level = sorted({child for page in prefetcher.ahead_of(level) for child in self._children(page)})
        self._check_usable(level)
        for leaf in prefetcher.ahead_of(level):
            self._check_leaf(leaf, every_record, may_overflow=overflow_pages > 0)
        # Zeros inside a leaf leave empty keys.  The record checksum finds those, unless it was itself zeroed.
        # Parsing the first leaves of each tree covers the whole meta bucket, which stores that checksum.
        for leaf in level[:_PARSED_LEAVES_MAX]:
            _, nodes = self._nodes(leaf, LEAF_PAGE)
            if not all(key_bytes for *_, key_bytes in nodes):
                raise DamagedPageError(leaf)
        return level

    def _check_leaf(self, leaf: int, every_record: bool, may_overflow: bool) -> None:
        """Check a leaf, reading no more of it than is needed, because every start checks all leaves."""
        if every_record:
            self._check_nodes(leaf, LEAF_PAGE)
        elif may_overflow:
            self._check_value_ends(leaf)
        else:
            self._read_page(leaf, LEAF_PAGE, PAGE_HEADER.size)  # checks its number and its flags

    def _check_usable(self, ascending_pages: list[int]) -> None:
        if ascending_pages and ascending_pages[-1] >= self._usable_page_count:
            raise DamagedPageError(ascending_pages[-1])

    def _check_value_ends(self, leaf: int) -> None:
        """Check that a leaf's large values end inside the file.  Reading past its end raises SIGBUS."""
        data = self._read_page(leaf, LEAF_PAGE, self._page_bytes)
        try:
            offsets = _node_offsets(data)
            # Few nodes have any flag, and this selects them without a Python loop.
            for offset in compress(offsets, map(data[_NODE_FLAGS_OFFSET:].__getitem__, offsets)):
                value_bytes, flags, key_bytes = NODE_HEADER.unpack_from(data, offset)
                if flags & OVERFLOW_NODE:
                    [first] = PAGE_NUMBER.unpack_from(data, offset + NODE_HEADER.size + key_bytes)
                    # Only the last page of the value needs a check, since its pages are consecutive.
                    self._check_usable([first + (PAGE_HEADER.size + value_bytes - 1) // self._page_bytes])
        except (struct.error, IndexError) as error:
            raise DamagedPageError(leaf) from error

    def _check_nodes(self, number: int, page_flags: int) -> None:
        """Check that a page's nodes lie inside it, and that their overflow pages are in the file."""
        data, nodes = self._nodes(number, page_flags)
        [nodes_start] = _NODES_START.unpack_from(data)
        _, _, offsets_end = PAGE_HEADER.unpack_from(data)
        # A page has the offsets of its nodes, then free space, and then the nodes.
        if not nodes or not offsets_end <= nodes_start <= min(offset for offset, *_ in nodes):
            raise DamagedPageError(number)
        for offset, value_bytes, flags, key_bytes in nodes:
            key_end = end = offset + NODE_HEADER.size + key_bytes
            if page_flags == LEAF_PAGE:
                if not key_bytes or flags not in (0, OVERFLOW_NODE, _BUCKET_NODE):
                    raise DamagedPageError(number)
                # The key is followed by the value, or by the number of the value's first overflow page.
                end += PAGE_NUMBER.size if flags == OVERFLOW_NODE else value_bytes
            if end > len(data):
                raise DamagedPageError(number)
            if page_flags == LEAF_PAGE and flags == OVERFLOW_NODE:
                self._check_overflow_pages(PAGE_NUMBER.unpack_from(data, key_end)[0], value_bytes)

    def _check_overflow_pages(self, first: int, value_bytes: int) -> None:
        """Check that the pages from ``first`` on are large enough for a value, and end inside the file."""
        [count] = _OVERFLOW_HEADER.unpack(self._read_page(first, _OVERFLOW_PAGE, _OVERFLOW_HEADER.size))
        is_too_short = count * self._page_bytes < PAGE_HEADER.size + value_bytes
        if is_too_short or first + count > self._usable_page_count:
            raise DamagedPageError(first)

    def salvage(self, bucket: bytes, skipped_pages: set[int]) -> Iterator[tuple[bytes, bytes]]:
        """Yield a bucket's readable records in key order, and add damaged pages to ``skipped_pages``."""
        for name, tree in self._salvage_tree(self._meta.main_database, skipped_pages):
            if name == bucket and len(tree) == TREE.size:
                yield from self._salvage_tree(tree, skipped_pages)

    def _salvage_tree(self, tree: bytes, skipped_pages: set[int]) -> Iterator[tuple[bytes, bytes]]:
        """Yield a tree's records in key order, skipping each damaged page with everything below it."""
        depth, _, _, root = TREE.unpack(tree)
        stack = [(root, min(depth, DEPTH_MAX))] if depth else []
        while stack:
            page, height = stack.pop()
            try:
                if height > 1:
                    stack += [(child, height - 1) for child in reversed(self._children(page))]
                else:
                    yield from self._records(page)
            except DamagedPageError:
                skipped_pages.add(page)

    def _read_page(self, number: int, flags: int, size: int) -> bytes:
        """Return a page's first ``size`` bytes; raise `DamagedPageError` if its number or flags differ."""
        if (number + 1) * self._page_bytes <= self._file_bytes:
            data = os.pread(self._descriptor, size, number * self._page_bytes)
            if PAGE_HEADER.unpack_from(data)[:2] == (number, flags):
                return data
        raise DamagedPageError(number)

    def _nodes(self, number: int, flags: int) -> tuple[bytes, list[tuple[int, int, int, int]]]:
        """Return a page, and the offset and header fields of each of its nodes."""
        data = self._read_page(number, flags, self._page_bytes)
        with suppress(struct.error):
            return data, [(offset, *NODE_HEADER.unpack_from(data, offset)) for offset in _node_offsets(data)]
        raise DamagedPageError(number)

    def _children(self, branch: int) -> list[int]:
        """Return a branch's page numbers, which take the place of a leaf node's value size and flags."""
        _, nodes = self._nodes(branch, BRANCH_PAGE)
        return [high << 32 | low for _, low, high, _ in nodes]

    def _records(self, leaf: int) -> Iterator[tuple[bytes, bytes]]:
        data, nodes = self._nodes(leaf, LEAF_PAGE)
        for offset, value_bytes, flags, key_bytes in nodes:
            end = offset + NODE_HEADER.size + key_bytes
            key = data[end - key_bytes : end]
            if not flags & OVERFLOW_NODE:
                yield key, data[end : end + value_bytes]
                continue
            # In place of a large value, the node has the number of its first overflow page.
            page = int.from_bytes(data[end : end + PAGE_NUMBER.size], "little")
            start = page * self._page_bytes + PAGE_HEADER.size
            if start + value_bytes > self._file_bytes:
                raise DamagedPageError(page)
            yield key, os.pread(self._descriptor, value_bytes, start)


def _node_offsets(page: bytes) -> tuple[int, ...]:
    """Return where each node of a page begins.  These offsets follow the header, and have two bytes each."""
    _, _, offsets_end = PAGE_HEADER.unpack_from(page)
    count = (offsets_end - PAGE_HEADER.size) // 2
    return struct.unpack_from(f"<{count}H", page, PAGE_HEADER.size)


def _read_meta(descriptor: int, offset: int) -> _Meta | None:
    """Return the meta page at an offset, or ``None`` if there is none in the known format."""
    data = os.pread(descriptor, _META.size, offset).ljust(_META.size, b"\0")
    flags, magic, version, map_bytes, free_list, main_database, last_page, transaction_id = _META.unpack(data)
    page_bytes = int.from_bytes(free_list[:4], "little")  # LMDB keeps it in a spare field of that tree.
    # A page size too small for a meta page is garbled.  Otherwise it says where the second page begins.
    is_page_0_or_1 = page_bytes >= _META.size and offset in (0, page_bytes)
    if (flags, magic, version) != _META_SIGNATURE or not is_page_0_or_1:
        return None
    return _Meta(transaction_id, page_bytes, free_list, main_database, last_page, map_bytes)
