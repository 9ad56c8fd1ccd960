"""Reads a database snapshot from an untrusted bbolt file."""

from collections.abc import Iterator
from itertools import dropwhile
from typing import Final

from twistedetcd.errors import SnapshotImageError
from twistedetcd.interfaces import IFile
from twistedetcd.schema import CONSISTENT_INDEX, META, SNAPSHOT_BUCKETS
from twistedetcd.snap.bbolt.pages import (
    BUCKET_FLAG,
    BUCKET_HEADER_STRUCT,
    META_BYTES,
    KeyValuePair,
    MetaPage,
    decode_meta,
)
from twistedetcd.snap.bbolt.trees import TreeReader

CANDIDATE_PAGE_SIZES: Final = tuple(512 << shift for shift in range(8))  # bbolt uses the system page size
BUCKETS_MAX: Final = 64
_BBOLT_KEY_BYTES_MAX: Final = 32768


class DBSnapshotReader:
    """
    A reader for a bbolt file, which must not change while open.  Trailing data, such as a digest, is ignored.

    Args:
        lenient: Accept missing buckets, and keys that are too long for a backend.

    Attributes:
        size_bytes: The size of the database, excluding trailing data.
        buckets: The sorted bucket names.
        consistent_index: The index of the last applied raft entry; 0 if not recorded.

    Raises:
        SnapshotImageError: The file is truncated, has invalid metadata, or lacks one of etcd's buckets.
    """

    def __init__(self, file: IFile, lenient: bool = False) -> None:
        self._file = file
        meta = self._read_newest_meta()
        self.page_bytes = meta.page_bytes
        self.size_bytes = meta.pages * meta.page_bytes
        if self.size_bytes > file.size():
            raise self._invalid_snapshot_error(
                f"is cut short: {file.size()} of {self.size_bytes} bytes are present"
            )
        self._tree_reader = (
            TreeReader(file, meta, _BBOLT_KEY_BYTES_MAX) if lenient else TreeReader(file, meta)
        )
        self._root_values_by_bucket: dict[bytes, bytes] = {}
        for name, value in self._tree_reader.pairs(meta.root, BUCKET_FLAG):
            if len(self._root_values_by_bucket) == BUCKETS_MAX:
                raise self._invalid_snapshot_error(f"has more than {BUCKETS_MAX} buckets")
            self._root_values_by_bucket[name] = value
        for name in SNAPSHOT_BUCKETS:
            if name not in self._root_values_by_bucket and not lenient:
                raise self._invalid_snapshot_error(f"lacks the bucket {name.decode()}")
        self.buckets = list(self._root_values_by_bucket)
        self.consistent_index = self._read_consistent_index() if META in self._root_values_by_bucket else 0

    def pairs(self, bucket: bytes, start: bytes = b"") -> Iterator[KeyValuePair]:
        """Stream a bucket's pairs from ``start`` in key order; raise `SnapshotImageError` at corruption."""
        value = self._root_values_by_bucket[bucket]
        where = f"in the bucket {bucket.decode(errors='backslashreplace')}"
        if len(value) < BUCKET_HEADER_STRUCT.size:
            raise self._tree_reader.corruption_error(where, "the bucket header is truncated")
        root, _ = BUCKET_HEADER_STRUCT.unpack_from(value)
        pairs = (
            self._tree_reader.pairs(root, 0, start)
            if root
            else self._tree_reader.inline_bucket_pairs(where, value[BUCKET_HEADER_STRUCT.size :])
        )
        return dropwhile(lambda pair: pair[0] < start, pairs) if start else pairs

    def check(self) -> None:
        """Read every record, and raise `SnapshotImageError` if the file is corrupt."""
        for bucket in self.buckets:
            for _ in self.pairs(bucket):
                pass

    def _read_newest_meta(self) -> MetaPage:
        """Return the newest valid meta page.  Try every page size, since the first page may be corrupt."""
        found: list[MetaPage] = []
        reason = ""
        for offset in (0, *CANDIDATE_PAGE_SIZES):
            try:
                meta = decode_meta(self._file.read(offset, META_BYTES))
                if meta.page_bytes not in CANDIDATE_PAGE_SIZES or offset not in (0, meta.page_bytes):
                    raise ValueError(f"declares an invalid page size of {meta.page_bytes} bytes")
                if not 2 <= meta.root < meta.pages:
                    raise ValueError(f"declares an out-of-range root: page {meta.root} of {meta.pages}")
            except ValueError as error:
                reason = reason or str(error)
            else:
                found.append(meta)
        if not found:
            raise self._invalid_snapshot_error(f"is invalid: its meta page {reason}")
        same_page_size = [meta for meta in found if meta.page_bytes == found[0].page_bytes]
        return max(same_page_size, key=lambda meta: meta.transaction)

    def _read_consistent_index(self) -> int:
        for key, value in self.pairs(META):
            if key == CONSISTENT_INDEX:
                if len(value) != 8:
                    raise self._invalid_snapshot_error(f"has a consistent index of {len(value)} bytes, not 8")
                return int.from_bytes(value, "big")
        return 0

    def _invalid_snapshot_error(self, reason: str) -> SnapshotImageError:
        return SnapshotImageError(f"database snapshot {self._file.name} {reason}")
