"""
Bulk-loads sorted records into B+ tree pages, from left to right.

To modify the file later, bbolt requires that each branch has at least two children, and that each branch key
equals the first key of its child.
"""

from collections.abc import Generator, Iterable, Iterator
from itertools import chain
from typing import Final, NamedTuple

from twistedetcd.snap.bbolt.pages import (
    BUCKET_FLAG,
    BUCKET_HEADER_STRUCT,
    ELEMENT_HEADER_BYTES,
    PAGE_BYTES,
    PAGE_HEADER_BYTES,
    KeyValuePair,
    encode_branch_page,
    encode_leaf_page,
)

INLINE_BUCKET_BYTES_MAX: Final = PAGE_BYTES // 4  # bbolt's threshold
BRANCH_CHILDREN_MIN: Final = 2
LEAF_BYTES: Final = 4 * PAGE_BYTES
"""
The size up to which a leaf is filled.

Fewer leaves mean less padding and less work.  bbolt rewrites a whole leaf to change one record, and splits it
then, so larger leaves would slow etcd's first compaction and grow its file.
"""
_UNSPLIT_RECORDS_MAX: Final = 4  # bbolt does not split a leaf with so few records, however large it is


class LeafPage(NamedTuple):
    """A leaf page with its page number, unpadded size, key-value pairs and element flags."""

    page_number: int
    size_bytes: int
    elements: list[KeyValuePair]
    flags: int

    def encode(self) -> bytes:
        """Encode a bbolt leaf node, padded to whole pages."""
        pages = page_count_for_bytes(self.size_bytes)
        padding_bytes = pages * PAGE_BYTES - self.size_bytes
        return encode_leaf_page(self.page_number, self.elements, self.flags, pages - 1, padding_bytes)


class BranchPage(NamedTuple):
    """A branch page with its page number, unpadded size, and each child's first key and page number."""

    page_number: int
    size_bytes: int
    elements: list[tuple[bytes, int]]

    def encode(self) -> bytes:
        """Encode a bbolt branch node, padded to whole pages."""
        pages = page_count_for_bytes(self.size_bytes)
        content = encode_branch_page(self.page_number, self.elements, pages - 1)
        return content.ljust(pages * PAGE_BYTES, b"\0")


type Page = LeafPage | BranchPage
type _Leaf = tuple[list[KeyValuePair], int]  # the elements, and the unpadded size of their page


class PagePacker:
    """
    Generates a file's pages in order, buffering only a few leaves and one branch per tree level.

    Attributes:
        next_page_number: The next unassigned page number, initially ``first_page_number``.
    """

    def __init__(self, first_page_number: int, leaf_bytes: int = LEAF_BYTES) -> None:
        self._leaf_bytes = leaf_bytes
        self.next_page_number = first_page_number

    def bucket(self, pairs: Iterable[KeyValuePair]) -> Generator[Page, None, bytes]:
        """Yield the pages for a bucket's sorted pairs; return the value to store in its parent bucket."""
        leaves = _group_into_leaves(pairs, self._leaf_bytes)
        first = elements, size = next(leaves, ([], PAGE_HEADER_BYTES))
        second = next(leaves, None)
        if second is None and size <= INLINE_BUCKET_BYTES_MAX:
            return BUCKET_HEADER_STRUCT.pack(0, 0) + encode_leaf_page(0, elements)
        leading = [first] if second is None else [first, second]
        root = yield from self._pack_tree(chain(leading, leaves), 0)
        return BUCKET_HEADER_STRUCT.pack(root, 0)

    def root(self, buckets: Iterable[KeyValuePair]) -> Generator[Page, None, int]:
        """Yield the root bucket's pages, given sorted (name, value) pairs; return its root page number."""
        return (yield from self._pack_tree(_group_into_leaves(buckets, self._leaf_bytes), BUCKET_FLAG))

    def _pack_tree(self, leaves: Iterable[_Leaf], flags: int) -> Generator[Page, None, int]:
        levels: list[_BranchLevel] = []
        for elements, size in leaves:
            number = self._allocate_pages(size)
            yield LeafPage(number, size, elements, flags)
            yield from self._add_page_to_parent(levels, 0, elements[0][0], number)
        height = 0
        while height + 1 < len(levels) or len(levels[height].children) > 1:
            for children in levels[height].remaining_branches():
                branch = self._build_branch_page(children)
                yield branch
                yield from self._add_page_to_parent(levels, height + 1, children[0][0], branch.page_number)
            height += 1
        return levels[height].children[0][1]

    def _add_page_to_parent(
        self, levels: list[_BranchLevel], height: int, key: bytes, number: int
    ) -> Iterator[Page]:
        """Add a completed page to its parent branch, and yield any branches that this completes."""
        while True:
            if height == len(levels):
                levels.append(_BranchLevel())
            completed = levels[height].add(key, number)
            if completed is None:
                return
            branch = self._build_branch_page(completed)
            yield branch
            key, number = completed[0][0], branch.page_number
            height += 1

    def _build_branch_page(self, children: list[tuple[bytes, int]]) -> BranchPage:
        size = PAGE_HEADER_BYTES + sum(ELEMENT_HEADER_BYTES + len(key) for key, _ in children)
        return BranchPage(self._allocate_pages(size), size, children)

    def _allocate_pages(self, size: int) -> int:
        number = self.next_page_number
        self.next_page_number += page_count_for_bytes(size)
        return number


class _BranchLevel:
    """
    The branch page being filled at one B+ tree level, emitted once enough children overflow it.

    ``_children_per_page`` is the number of children that fit, or 0 if unknown.  Seven keys of 500 bytes fit.
    """

    def __init__(self) -> None:
        self.children: list[tuple[bytes, int]] = []
        self._page_bytes_used = PAGE_HEADER_BYTES
        self._children_per_page = 0

    def add(self, key: bytes, number: int) -> list[tuple[bytes, int]] | None:
        """Add a child.  If this completes a branch, return that branch's children."""
        children = self.children
        self._page_bytes_used += ELEMENT_HEADER_BYTES + len(key)
        if not self._children_per_page and self._page_bytes_used > PAGE_BYTES:
            self._children_per_page = len(children)
        children.append((key, number))
        if not self._children_per_page or len(children) - self._children_per_page < BRANCH_CHILDREN_MIN:
            return None
        completed, self.children = children[: self._children_per_page], children[self._children_per_page :]
        self._page_bytes_used = PAGE_HEADER_BYTES + sum(
            ELEMENT_HEADER_BYTES + len(key) for key, _ in self.children
        )
        self._children_per_page = 0
        return completed

    def remaining_branches(self) -> list[list[tuple[bytes, int]]]:
        """Return the children of this B+ tree level's last one or two branch pages, as one list per page."""
        if not self._children_per_page:
            return [self.children]
        return [self.children[:-BRANCH_CHILDREN_MIN], self.children[-BRANCH_CHILDREN_MIN:]]


def _group_into_leaves(pairs: Iterable[KeyValuePair], leaf_bytes: int) -> Iterator[_Leaf]:
    """Group records into leaves of ``leaf_bytes``; a few records may take twice that, and one any size."""
    leaf: list[KeyValuePair] = []
    size = PAGE_HEADER_BYTES
    for pair in pairs:
        pair_bytes = ELEMENT_HEADER_BYTES + len(pair[0]) + len(pair[1])
        size += pair_bytes
        if size > leaf_bytes and leaf and (len(leaf) >= _UNSPLIT_RECORDS_MAX or size > 2 * leaf_bytes):
            yield leaf, size - pair_bytes
            leaf = []
            size = PAGE_HEADER_BYTES + pair_bytes
        leaf.append(pair)
    if leaf:
        yield leaf, size


def page_count_for_bytes(size: int) -> int:
    """Return the number of pages that a leaf or branch of ``size`` bytes takes."""
    return -(-size // PAGE_BYTES)
