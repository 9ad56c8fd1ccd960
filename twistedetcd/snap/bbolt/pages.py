"""
The page layout of bbolt format version 2, little-endian.

A file is an array of equal-sized pages.  A *logical page* has one header and may extend into *overflow*
pages.  Two *meta* pages come first.  *Leaves* hold keys and values; *branches* hold each child's first key
and page number.  A *bucket* is a tree of pages or, if small, a leaf stored *inline* in its parent's value.
"""

from collections.abc import Sequence
from itertools import chain
from struct import Struct, pack
from typing import Final, NamedTuple

PAGE_BYTES: Final = 4096  # page size of written snapshots
BRANCH_PAGE_FLAG: Final = 0x01
LEAF_PAGE_FLAG: Final = 0x02
META_PAGE_FLAG: Final = 0x04

PAGE_HEADER_STRUCT: Final = Struct("<QHHI")  # number, flags, count of elements, overflow
PAGE_HEADER_BYTES: Final = 16
# Element header; in a leaf: flags, position, key size and value size, each u32.
ELEMENT_HEADER_BYTES: Final = 16
BUCKET_FLAG: Final = 1  # marks a leaf element whose value is a bucket

# Root page, or 0 if the bucket is inline; a counter, which etcd does not use.
BUCKET_HEADER_STRUCT: Final = Struct("<QQ")

_META_STRUCT: Final = Struct("<IIIIQQQQQ")  # followed by its checksum
_CHECKSUM_STRUCT: Final = Struct("<Q")
META_BYTES: Final = PAGE_HEADER_BYTES + _META_STRUCT.size + _CHECKSUM_STRUCT.size
MAGIC: Final = 0xED0CDAED
_FORMAT_VERSION: Final = 2
_NO_FREELIST: Final = 2**64 - 1  # as in etcd on Linux: unreachable pages are free

KeyValuePair = tuple[bytes, bytes]


class MetaPage(NamedTuple):
    """
    The content of a bbolt meta page.

    Attributes:
        root: The page number of the root bucket.
        pages: The number of pages in the file (bbolt's high-water mark).
        transaction: The transaction ID, which is higher in the newer meta page.
    """

    page_bytes: int
    root: int
    pages: int
    transaction: int


def encode_meta(number: int, meta: MetaPage) -> bytes:
    """Encode meta page 0 or 1."""
    fields = (meta.root, 0, _NO_FREELIST, meta.pages, meta.transaction)
    body = _META_STRUCT.pack(MAGIC, _FORMAT_VERSION, meta.page_bytes, 0, *fields)
    page = PAGE_HEADER_STRUCT.pack(number, META_PAGE_FLAG, 0, 0) + body + _CHECKSUM_STRUCT.pack(fnv1a(body))
    return page.ljust(meta.page_bytes, b"\0")


def decode_meta(data: bytes) -> MetaPage:
    """Decode a meta page, or raise `ValueError` with a phrase such as "does not match its checksum"."""
    if len(data) < META_BYTES:
        raise ValueError("is cut short")
    body = data[PAGE_HEADER_BYTES : PAGE_HEADER_BYTES + _META_STRUCT.size]
    magic, version, page_bytes, _, root, _, _, pages, transaction = _META_STRUCT.unpack(body)
    if magic != MAGIC:
        raise ValueError("does not have bbolt's magic number")
    if version != _FORMAT_VERSION:
        raise ValueError(f"declares bbolt format version {version}, not {_FORMAT_VERSION}")
    if _CHECKSUM_STRUCT.unpack_from(data, PAGE_HEADER_BYTES + _META_STRUCT.size) != (fnv1a(body),):
        raise ValueError("does not match its checksum")
    return MetaPage(page_bytes, root, pages, transaction)


def fnv1a(data: bytes) -> int:
    """Return the 64-bit FNV-1a checksum."""
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return value


def encode_leaf_page(
    number: int, pairs: Sequence[KeyValuePair], flags: int = 0, overflow: int = 0, padding_bytes: int = 0
) -> bytes:
    """Encode sorted pairs as a leaf page.  ``number`` is 0 for an inline bucket."""
    fields: list[int] = []
    position = ELEMENT_HEADER_BYTES * len(pairs)  # key offset, relative to its element header
    for key, value in pairs:
        fields += (flags, position, len(key), len(value))
        position += len(key) + len(value) - ELEMENT_HEADER_BYTES
    header = PAGE_HEADER_STRUCT.pack(number, LEAF_PAGE_FLAG, len(pairs), overflow)
    return b"".join(
        (header, pack(f"<{len(fields)}I", *fields), *chain.from_iterable(pairs), bytes(padding_bytes))
    )


def encode_branch_page(number: int, children: Sequence[tuple[bytes, int]], overflow: int = 0) -> bytes:
    """Encode sorted (first key, page number) pairs as an unpadded branch page."""
    fields: list[int] = []
    position = ELEMENT_HEADER_BYTES * len(children)
    for key, child in children:
        fields += (position, len(key), child & 0xFFFFFFFF, child >> 32)
        position += len(key) - ELEMENT_HEADER_BYTES
    header = PAGE_HEADER_STRUCT.pack(number, BRANCH_PAGE_FLAG, len(children), overflow)
    return b"".join((header, pack(f"<{len(fields)}I", *fields), *[key for key, _ in children]))
