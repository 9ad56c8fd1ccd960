"""
Serializes a read transaction of any backend as a bbolt file.

The meta pages come first but contain the file size and root page, so there are two passes: one computes the
layout, and the other encodes the pages.  No records are buffered between them.  Each pass verifies the
store's checksum before its last page, so a snapshot of a damaged store is never complete.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from heapq import merge
from typing import Final

from twistedetcd.interfaces import Batch, IReadTransaction, Work
from twistedetcd.record_checksum import RecordChecksum, without_checksum
from twistedetcd.schema import INSTALLING_SNAPSHOT_INDEX, META, SNAPSHOT_BUCKETS
from twistedetcd.snap.bbolt.packing import LEAF_BYTES, Page, PagePacker, page_count_for_bytes
from twistedetcd.snap.bbolt.pages import PAGE_BYTES, KeyValuePair, MetaPage, encode_meta

RECORDS_PER_WORK_SLICE: Final = 2000  # records per slice of work
BYTES_PER_WORK_SLICE: Final = 256 * 1024
OUTPUT_CHUNK_BYTES: Final = 64 * 1024
_FIRST_DATA_PAGE: Final = 2  # the first page after the meta pages


class DBSnapshotWriter:
    """
    A streamable database snapshot of ``size_bytes`` bytes, created by `prepare_db_snapshot`.

    It contains the view's buckets and those that etcd requires.  Read it in the view's thread, and do not
    renew or close the view meanwhile.
    """

    def __init__(self, generate_pages: Callable[[], Iterator[Page]], pages: int, root: int) -> None:
        self._generate_pages = generate_pages
        self._page_count = pages
        self._root_page_number = root
        self.size_bytes = pages * PAGE_BYTES

    def chunks(self, chunk_bytes: int = OUTPUT_CHUNK_BYTES) -> Iterator[bytes]:
        """Yield the file from its start in chunks of up to ``chunk_bytes``, each one slice of work."""
        parts: list[memoryview] = []
        free_bytes = chunk_bytes
        for encoded in self._encode_pages():
            page, start = memoryview(encoded), 0
            while len(page) - start >= free_bytes:
                yield b"".join((*parts, page[start : start + free_bytes]))
                parts, start, free_bytes = [], start + free_bytes, chunk_bytes
            parts.append(page[start:])
            free_bytes -= len(page) - start
        if free_bytes < chunk_bytes:
            yield b"".join(parts)

    def _encode_pages(self) -> Iterator[bytes]:
        # A commit writes one meta and leaves the other as it was; the newer one has the higher transaction.
        for number, transaction in ((0, 2), (1, 1)):
            yield encode_meta(
                number, MetaPage(PAGE_BYTES, self._root_page_number, self._page_count, transaction)
            )
        for page in self._generate_pages():
            yield page.encode()
        assert page.page_number == self._root_page_number, "the view changed while its snapshot was written"


def prepare_db_snapshot(
    view: IReadTransaction,
    changes: Batch | None = None,
    path: str = "the data directory",
    leaf_bytes: int = LEAF_BYTES,
    *,
    excuses_compaction: bool = True,
) -> Work[DBSnapshotWriter]:
    """
    Compute the layout of a database snapshot of ``view`` with ``changes`` applied, and return the snapshot.

    The view must not contain a partially installed snapshot (see `twistedetcd.snap.install`).  Leaves are
    filled up to ``leaf_bytes``, which must be less than 1 MiB.  ``excuses_compaction`` is as for
    `twistedetcd.record_checksum.verify_store`.

    Raises:
        StoreDamagedError: The store, which ``path`` names, is damaged.  The snapshot's ``chunks`` may raise
            this too.
    """
    assert view.get(META, INSTALLING_SNAPSHOT_INDEX) is None, "a database snapshot is partially installed"
    generate_pages = partial(_generate_pages, view, changes or {}, path, leaf_bytes, excuses_compaction)
    records = size = 0
    for page in generate_pages():
        records += len(page.elements)
        size += page.size_bytes
        if records >= RECORDS_PER_WORK_SLICE or size >= BYTES_PER_WORK_SLICE:
            yield
            records = size = 0
    return DBSnapshotWriter(
        generate_pages, page.page_number + page_count_for_bytes(page.size_bytes), page.page_number
    )


def _generate_pages(
    view: IReadTransaction, changes: Batch, path: str, leaf_bytes: int, excuses_compaction: bool
) -> Iterator[Page]:
    """Yield the bbolt pages of a database snapshot, except the meta pages; the root page comes last."""
    buckets: list[KeyValuePair] = []
    packer, checksum = PagePacker(_FIRST_DATA_PAGE, leaf_bytes), RecordChecksum()
    for name in sorted({*SNAPSHOT_BUCKETS, *view.buckets(), *changes}):
        pairs = checksum.add_while_iterating(name, without_checksum(name, view.range(name, b"", None)))
        if name in changes:
            pairs = _merge_record_overrides(pairs, changes[name])
        buckets.append((name, (yield from packer.bucket(pairs))))
    checksum.verify(view, path, excuses_compaction=excuses_compaction)
    yield from packer.root(buckets)


def _merge_record_overrides(
    pairs: Iterator[KeyValuePair], changes: Mapping[bytes, bytes | None]
) -> Iterator[KeyValuePair]:
    """Merge ``changes`` into a bucket's sorted pairs; ``None`` deletes a key."""
    unchanged = (pair for pair in pairs if pair[0] not in changes)
    written = sorted((key, value) for key, value in changes.items() if value is not None)
    yield from merge(unchanged, written)
