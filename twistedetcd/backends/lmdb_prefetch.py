"""
Asks the kernel to read the pages of an LMDB file that a scan will need next.

The kernel's own read-ahead is off, because it slows random reads and follows file order, which is not key
order once pages have been reused.  Instead, this module walks the B+ tree a few megabytes ahead of the scan.
It reads the pages of an open read transaction, which do not change.

All of this is advice: a page that is damaged, unreadable or in another format is skipped, and is left for
LMDB to report.
"""

import os
import struct
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain, islice
from math import inf
from operator import itemgetter
from resource import RUSAGE_SELF, getrusage
from time import monotonic
from typing import Final, NamedTuple

COLD_SECONDS: Final = 1.0
"""How long prefetching continues after the last disk read."""
BATCH_BYTES_MAX: Final = 1024 * 1024
BATCHES_AHEAD: Final = 4  # for each level of the tree
END_OF_KEYS: Final = b"\xff" * 512  # above LMDB's longest key
_GAP_PAGES_MAX: Final = 4  # reading this many unwanted pages is cheaper than another disk request
_ADVICE_BYTES_MAX: Final = 128 * 1024  # Linux truncates a request to the device's read-ahead or request size
_VALUE_BYTES_MAX: Final = 16 * 1024 * 1024  # bounds the effect of a damaged length
_BATCHES_PER_STEP_MAX: Final = 16  # bounds the effect of damaged keys
DEPTH_MAX: Final = 32
_USELESS_PAGES_MAX: Final = 64  # consecutive ones; bounds the effect of a damaged depth or of a cycle
_LEAVES_PER_OVERFLOW_PAGE_MAX: Final = 256  # rarer overflow pages are not worth parsing every leaf for

# LMDB's data format 1 on a 64-bit little-endian machine.
TREE: Final = struct.Struct("<6xH8xQQ8xQ")  # depth, leaf pages, overflow pages, root
PAGE_HEADER: Final = struct.Struct("<Q2xHH2x")  # number, flags, end of the node offsets
NODE_HEADER: Final = struct.Struct("<IHH")  # value size and flags, or a child's page number; key size
PAGE_NUMBER: Final = struct.Struct("<Q")
BRANCH_PAGE: Final = 0x01
LEAF_PAGE: Final = 0x02
OVERFLOW_NODE: Final = 0x01

type _Extent = tuple[bytes, bytes, int, int]
"""The bounds of the keys under some consecutive pages, the first page, and the number of pages."""
_pages_of = itemgetter(2, 3)


class Prefetcher:
    """
    Prefetches from one LMDB file, for any thread.

    Args:
        descriptor: The open file, which the caller closes.
        page_bytes: Its page size.
    """

    def __init__(self, descriptor: int, page_bytes: int) -> None:
        self._descriptor = descriptor
        self._page_bytes = page_bytes
        self._disk_read_count = _count_disk_reads()
        self._cold_until = -inf
        if hasattr(os, "posix_fadvise"):
            with suppress(OSError):
                os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_RANDOM)

    def is_cold(self) -> bool:
        """Return whether this process has just read from a disk.  If not, prefetching would only cost CPU."""
        count, now = _count_disk_reads(), monotonic()
        if count != self._disk_read_count:
            self._disk_read_count, self._cold_until = count, now + COLD_SECONDS
        return now < self._cold_until and hasattr(os, "posix_fadvise")

    def walk(self, tree: bytes | None, wanted: KeyRange | KeyList) -> TreeWalk:
        """Prepare to prefetch from a bucket; ``tree`` is its record in LMDB's main database."""
        if tree is None or len(tree) != TREE.size:
            return TreeWalk(iter(()))  # The bucket is missing or its record is unknown: prefetch nothing.
        depth, leaf_pages, overflow_pages, root = TREE.unpack(tree)
        levels = [BRANCH_PAGE] * (min(depth, DEPTH_MAX) - 1)
        if overflow_pages * _LEAVES_PER_OVERFLOW_PAGE_MAX > leaf_pages:
            # Only the leaves say where large values are.
            levels.append(LEAF_PAGE)
        # Each level is a lazy stream, which parses only pages that the level above has requested earlier.
        batches: Iterator[list[_Extent]] = iter([[(b"", END_OF_KEYS, root, 1)]])
        for flags in levels:
            batches = self._request_ahead(self._wanted_children(batches, flags, wanted))
        return TreeWalk(batches)

    def ahead_of(self, pages: Iterable[int]) -> Iterator[int]:
        """Yield ascending page numbers, each well after requesting its page."""
        for batch in self._request_ahead((b"", b"", page, 1) for page in pages):
            yield from map(itemgetter(2), batch)

    def _request_ahead(self, extents: Iterable[_Extent]) -> Iterator[list[_Extent]]:
        """
        Group extents into batches, and yield each batch only after requesting the next `BATCHES_AHEAD`.

        Batches start at one page and double in size, so that a short scan requests little.
        """
        requested: deque[list[_Extent]] = deque()
        batch: list[_Extent] = []
        pages, pages_max = 0, 1
        for extent in extents:
            batch.append(extent)
            _, _, _, page_count = extent
            pages += page_count
            if pages >= pages_max:
                self._request(batch)
                requested.append(batch)
                batch, pages = [], 0
                pages_max = min(2 * pages_max, BATCH_BYTES_MAX // self._page_bytes)
                if len(requested) > BATCHES_AHEAD:
                    yield requested.popleft()
        if batch:
            self._request(batch)
            requested.append(batch)
        yield from requested

    def _request(self, batch: list[_Extent]) -> None:
        """Start reading a batch in file order, merging neighbors, without waiting for the disk."""
        if not hasattr(os, "posix_fadvise"):
            return
        runs: list[list[int]] = []  # each with its first page, and the page after its last
        for first, count in sorted(map(_pages_of, batch)):
            if runs and first <= runs[-1][1] + _GAP_PAGES_MAX:
                runs[-1][1] = first + count
            else:
                runs.append([first, first + count])
        with suppress(OSError, OverflowError):  # A damaged page number can overflow the offset.
            for first, end in runs:
                end_offset = end * self._page_bytes
                for offset in range(first * self._page_bytes, end_offset, _ADVICE_BYTES_MAX):
                    length = min(_ADVICE_BYTES_MAX, end_offset - offset)
                    os.posix_fadvise(self._descriptor, offset, length, os.POSIX_FADV_WILLNEED)

    def _wanted_children(
        self, batches: Iterable[list[_Extent]], flags: int, wanted: KeyRange | KeyList
    ) -> Iterator[_Extent]:
        """
        Parse the pages of one level, and yield the extents below them that may hold wanted keys.

        ``flags`` says whether these pages are branches or leaves.
        """
        useless_pages = 0  # consecutive pages that have yielded nothing
        for parent in chain.from_iterable(batches):
            useless_pages += 1
            if useless_pages > _USELESS_PAGES_MAX:
                return
            _, _, number, _ = parent
            try:
                data = os.pread(self._descriptor, self._page_bytes, number * self._page_bytes)
                if PAGE_HEADER.unpack_from(data)[:2] != (number, flags):
                    continue  # It is damaged, or an unexpected kind of page.
                page = _Page(parent, data)
                nodes = wanted.select_nodes(page)
                children = page.children(nodes) if flags == BRANCH_PAGE else page.values(nodes)
            except OSError, OverflowError, IndexError, struct.error:
                continue  # LMDB reports the damage if the reader gets there.
            if children:
                useless_pages = 0
            yield from children


class _Page:
    """A branch or a leaf, whose nodes are parsed on demand.  It covers the keys from ``start`` to ``end``."""

    def __init__(self, extent: _Extent, data: bytes) -> None:
        self._extent = extent
        self._data = data
        self.start, self.end = extent[:2]
        _, _, offsets_end = PAGE_HEADER.unpack_from(data)
        self.node_count = (offsets_end - PAGE_HEADER.size) // 2  # An offset has two bytes.
        self._offsets = struct.unpack_from(f"<{self.node_count}H", data, PAGE_HEADER.size)

    def find_node(self, key: bytes) -> int:
        """Return the index of the last node that is not above ``key``, or 0."""
        return max(bisect_right(self._offsets, key, key=self._key_at_offset) - 1, 0)

    def find_nodes(self, keys: list[bytes]) -> list[int]:
        """Return the distinct results of `find_node` for sorted keys."""
        search_steps = len(keys) * self.node_count.bit_length()  # one binary search for each key
        if search_steps <= self.node_count:
            return sorted(set(map(self.find_node, keys)))
        # A compaction deletes most keys of a range.  Parsing each node once is then cheaper than searching.
        bounds = [
            0,
            *[bisect_left(keys, key) for key in map(self._key_at_offset, self._offsets[1:])],
            len(keys),
        ]
        # The keys of a node are ``keys[bounds[node] : bounds[node + 1]]``.
        return [node for node in range(self.node_count) if bounds[node] < bounds[node + 1]]

    def _key_at_offset(self, offset: int) -> bytes:
        start = offset + NODE_HEADER.size
        _, _, key_bytes = NODE_HEADER.unpack_from(self._data, offset)
        return self._data[start : start + key_bytes]

    def children(self, nodes: Iterable[int]) -> list[_Extent]:
        """Return the pages that nodes of a branch point to."""
        extents = []
        for node in nodes:
            low, high, _ = NODE_HEADER.unpack_from(self._data, self._offsets[node])
            # The first node has no key and the last has no successor, so they use the page's bounds.
            start = self._key_at_offset(self._offsets[node]) if node else self.start
            end = self._key_at_offset(self._offsets[node + 1]) if node + 1 < self.node_count else self.end
            extents.append((start, end, high << 32 | low, 1))
        return extents

    def values(self, nodes: Iterable[int]) -> list[_Extent]:
        """Return the pages that hold the values of a leaf's nodes: the leaf, and any overflow pages."""
        extents, data = [self._extent], self._data
        for node in nodes:
            value_bytes, flags, key_bytes = NODE_HEADER.unpack_from(data, self._offsets[node])
            if flags & OVERFLOW_NODE:
                key_end = self._offsets[node] + NODE_HEADER.size + key_bytes
                key = data[key_end - key_bytes : key_end]
                [first_page] = PAGE_NUMBER.unpack_from(data, key_end)
                stored_bytes, page_bytes = PAGE_HEADER.size + min(value_bytes, _VALUE_BYTES_MAX), len(data)
                extents.append((key, key, first_page, (stored_bytes + page_bytes - 1) // page_bytes))
        return extents


class KeyRange(NamedTuple):
    """The keys that a scan will read."""

    start: bytes
    end: bytes

    def select_nodes(self, page: _Page) -> Iterable[int]:
        """Return the indexes of a page's nodes that may hold these keys, in ascending order."""
        first = page.find_node(self.start) if self.start > page.start else 0
        end = page.find_node(self.end) + 1 if self.end < page.end else page.node_count
        return range(first, end)


class KeyList(NamedTuple):
    """The sorted keys that a caller will look up."""

    keys: list[bytes]

    def select_nodes(self, page: _Page) -> Iterable[int]:
        """Return the indexes of a page's nodes that may hold these keys, in ascending order."""
        keys = self.keys[bisect_left(self.keys, page.start) : bisect_left(self.keys, page.end)]
        return page.find_nodes(keys)


class TreeWalk:
    """Keeps the requested pages of a bucket a bounded distance ahead of a reader of ascending keys."""

    def __init__(self, batches: Iterator[list[_Extent]]) -> None:
        self._batches = batches
        self._last_extent_start = b""  # the lower bound of the keys in the current batch's last extent

    def advance(self, key: bytes) -> None:
        """
        Report that the reader has reached ``key``.

        The next batch is taken once the reader enters the last extent of the current batch.
        """
        if key >= self._last_extent_start:
            # Taking a batch requests another one further ahead; see `Prefetcher._request_ahead`.
            for batch in islice(self._batches, _BATCHES_PER_STEP_MAX):
                self._last_extent_start, _, _, _ = batch[-1]
                if key < self._last_extent_start:
                    return


def _count_disk_reads() -> int:
    """Return a number that grows when the process waits for a mapped page, or starts a disk read."""
    usage = getrusage(RUSAGE_SELF)
    return usage.ru_majflt + usage.ru_inblock
