"""Builds database snapshots for tests, and analyses their layout independently of the code under test."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from random import Random
from struct import unpack_from

from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.interfaces import IBackend
from twistedetcd.schema import CONSISTENT_INDEX, META
from twistedetcd.snap.bbolt.pages import PAGE_BYTES, MetaPage, encode_meta
from twistedetcd.snap.bbolt.reading import DBSnapshotReader
from twistedetcd.snap.bbolt.writing import prepare_db_snapshot
from twistedetcd.testing.simulated_files import SimulatedFile, SimulatedFiles
from twistedetcd.util.work import run_to_completion

Content = Mapping[bytes, Mapping[bytes, bytes]]
INDEX = 0x1234
INDEX_META = {CONSISTENT_INDEX: INDEX.to_bytes(8, "big")}


def backend_of(content: Content) -> MemoryBackend:
    """Return an in-memory backend with this content."""
    backend = MemoryBackend()
    backend.write(content)
    return backend


def stored_content(backend: IBackend) -> dict[bytes, dict[bytes, bytes]]:
    """Return a backend's content, without empty buckets."""
    view = backend.read()
    try:
        found = {bucket: dict(view.range(bucket, b"", None)) for bucket in view.buckets()}
    finally:
        view.close()
    return {bucket: pairs for bucket, pairs in found.items() if pairs}


def snapshot_of(content: Content, leaf_bytes: int = PAGE_BYTES) -> bytes:
    """Return the database snapshot of a backend with this content; small leaves give deep trees."""
    view = backend_of(content).read()
    return b"".join(run_to_completion(prepare_db_snapshot(view, leaf_bytes=leaf_bytes)).chunks())


def file_of(data: bytes) -> SimulatedFile:
    """Return a simulated file with this content."""
    file = SimulatedFiles(Random(1)).open("image", create=True)
    file.write(0, data)
    return file


def read(data: bytes) -> dict[bytes, dict[bytes, bytes]]:
    """Return the content of a database snapshot."""
    db_snapshot = DBSnapshotReader(file_of(data))
    return {bucket: dict(db_snapshot.pairs(bucket)) for bucket in db_snapshot.buckets}


def file_from_pages(pages: Sequence[bytes], page_bytes: int = 4096) -> bytes:
    """Build a bbolt file from encoded pages, numbered from 2; the last one is the root."""
    padded = [page.ljust(-(-len(page) // page_bytes) * page_bytes, b"\0") for page in pages]
    total = 2 + sum(map(len, padded)) // page_bytes
    meta = MetaPage(page_bytes, total - len(padded[-1]) // page_bytes, total, 2)
    return encode_meta(0, meta) + encode_meta(1, meta._replace(transaction=1)) + b"".join(padded)


@dataclass
class PageLayout:
    """
    The layout of a bbolt file with 4096-byte pages.  Raises `AssertionError` if bbolt could not use it.

    Attributes:
        unprotected: A flag per byte, set where corruption is undetectable: records, names, `size_offsets`.
        size_offsets: The offsets of the sizes of each leaf's last record, and of each bucket's root.
        branches: The number of children of each branch.
        pages: The numbers of the reachable pages.
    """

    data: bytes
    unprotected: bytearray = field(default_factory=bytearray)
    size_offsets: set[int] = field(default_factory=set)
    branches: list[int] = field(default_factory=list)
    pages: set[int] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.unprotected.extend(bytes(len(self.data)))
        root, pages = unpack_from("<Q", self.data, 32)[0], unpack_from("<Q", self.data, 56)[0]
        for at, length in self._tree(root, True):
            [bucket] = unpack_from("<Q", self.data, at)
            self.size_offsets.update(range(at, at + 8))
            if bucket:
                assert length == 16
                self._tree(bucket, True)
            else:
                assert length <= 16 + 1024
                self._leaf(at + 16)
        for at in self.size_offsets:
            self.unprotected[at] = 1
        assert self.pages == set(range(2, pages)), "each page is in one tree, and in no other"
        assert len(self.data) == pages * 4096

    def _tree(self, number: int, is_root: bool) -> list[tuple[int, int]]:
        """Return the offset and length of each value in a tree."""
        at = number * 4096
        found, flags, count, overflow = unpack_from("<QHHI", self.data, at)
        assert found == number
        pages = set(range(number, number + overflow + 1))
        assert not pages & self.pages, "no page is in two trees"
        self.pages |= pages
        if flags == 2:
            assert count or is_root
            values, end = self._leaf(at)
        else:
            assert flags == 1
            assert count >= 2, "bbolt cannot delete from a branch with one child"
            self.branches.append(count)
            values = []
            for element in range(at + 16, at + 16 + 16 * count, 16):
                position, size, child = unpack_from("<IIQ", self.data, element)
                key = self.data[element + position : element + position + size]
                assert key == self.first_key(child), "bbolt finds a child by its first key"
                values += self._tree(child, False)
                end = element + position + size
        assert overflow == -(-(end - at) // 4096) - 1, "as many pages as it needs"
        assert not any(self.data[end : at + 4096 * (overflow + 1)]), "zeros up to the end"
        return values

    def _leaf(self, at: int) -> tuple[list[tuple[int, int]], int]:
        _, flags, count, _ = unpack_from("<QHHI", self.data, at)
        assert flags == 2
        values, end = [], at + 16
        for element in range(at + 16, at + 16 + 16 * count, 16):
            _, position, key_size, value_size = unpack_from("<IIII", self.data, element)
            start = element + position
            end = start + key_size + value_size
            self.unprotected[start:end] = b"\1" * (end - start)
            values.append((start + key_size, value_size))
        if count:
            self.size_offsets.update(range(element + 8, element + 16))
        return values, end

    def first_key(self, number: int) -> bytes:
        """Return the first key of a page."""
        at = number * 4096 + 16
        leaf = self.data[number * 4096 + 8] == 2
        position, size = unpack_from("<II", self.data, at + 4 * leaf)
        return self.data[at + position : at + position + size]


SMALL_CONTENT: Content = {
    b"cluster": {b"clusterVersion": b"3.6.0"},
    b"key": {b"%017d" % number: b"value of %d" % number for number in range(400)},
    b"lease": {b"%08d" % number: b"l" * 40 for number in range(30)},
    META: INDEX_META,
}
