"""
The record stream: a database snapshot that its receiver writes straight into a new store of any backend.

Unlike a bbolt file, it takes one pass on each side and no disk space of its own, but not every member reads
it, and its size is known only at the end. The leader asks with the peer RPC ``snapshot-formats``. The
snapshot message then has the context ``records SIZE``, with the sender's ``dbSizeInUse``.

The stream is a sequence of blocks, in which all numbers are big-endian. A block consists of:

1. The length of the bucket's name (2 bytes), the number of records (4), and the length of the rest (4).
2. The bucket's name.
3. The length of each key and value, alternating (4 bytes each).
4. The keys and values.

The last block has no name and no records. It holds the count and sum of the record checksum, 8 bytes each,
and a CRC-32C of everything before it except the keys and values that this checksum covers.
"""

from collections.abc import Iterator
from io import BytesIO
from itertools import chain
from struct import Struct, pack, unpack
from typing import Final

from zope.interface import implementer

from twistedetcd.errors import SnapshotImageError
from twistedetcd.interfaces import IImage, IReadTransaction
from twistedetcd.record_checksum import Pair, RecordChecksum, without_checksum
from twistedetcd.schema import CONSISTENT_INDEX, META
from twistedetcd.snap.builder import StoreBuilder
from twistedetcd.util.checksum import crc32c
from twistedetcd.util.work import SLICE_KEYS, split_into_parts

CHUNK_BYTES: Final = 256 * 1024
"""Small enough to stay in the CPU's cache from reading to sending."""
BLOCK_BYTES_MAX: Final = 512 * 1024 * 1024
"""Above any block with the largest value that a bbolt snapshot may have."""
META_BYTES_MAX: Final = 4 * 1024 * 1024

_BLOCK_HEADER: Final = Struct(">HII")  # bytes of the bucket's name, records, bytes after this header
_TRAILER: Final = Struct(">QQI")  # the record checksum, and a CRC of all that it does not cover


@implementer(IImage)
class OutgoingRecordStream:
    """
    The record stream of a read transaction, which stays open until the stream is closed.

    Args:
        view: The read transaction.
        size_bytes: An estimate of the size.
        path: The store's file, for error messages.
    """

    def __init__(self, view: IReadTransaction, size_bytes: int, path: str) -> None:
        self._backend_view = view
        self._store_path = path
        self.size_bytes = size_bytes

    def chunks(self) -> Iterator[bytes]:
        """Yield the stream; raise `StoreDamagedError` instead of its end if the store is damaged."""
        view, checksum, framing_crc = self._backend_view, RecordChecksum(), 0
        for bucket in view.buckets():
            records = without_checksum(bucket, view.range(bucket, b"", None))
            for pairs, size in split_into_parts(records, SLICE_KEYS, CHUNK_BYTES):
                checksum.add(bucket, pairs)
                block = _encode_block(bucket, pairs, size)
                framing_crc = crc32c(block if bucket == META else block[: len(block) - size], framing_crc)
                for start in range(0, len(block), 2 * CHUNK_BYTES):  # several only for a large value
                    yield block[start : start + 2 * CHUNK_BYTES]
        checksum.verify(view, self._store_path)
        yield _BLOCK_HEADER.pack(0, 0, _TRAILER.size) + _TRAILER.pack(
            checksum.count, checksum.total, framing_crc
        )

    def close(self) -> None:
        """Close the read transaction."""
        self._backend_view.close()


def _encode_block(bucket: bytes, pairs: list[Pair], size_bytes: int) -> bytes:
    fields = list(chain.from_iterable(pairs))
    lengths = pack(f">{len(fields)}I", *map(len, fields))
    header = _BLOCK_HEADER.pack(len(bucket), len(pairs), len(bucket) + len(lengths) + size_bytes)
    return b"".join([header, bucket, lengths, *fields])


class RecordStreamLoader:
    """
    Writes a record stream to a new store. All methods block.

    Args:
        builder: Receives the records.
        index: The raft index that the stream must have.
    """

    def __init__(self, builder: StoreBuilder, index: int) -> None:
        self._builder = builder
        self._snapshot_index = index
        self._unparsed = b""
        self._meta: dict[bytes, bytes | None] = {}
        self._meta_bytes = 0
        self._framing_crc = 0
        self._trailer: tuple[int, ...] | None = None

    def feed(self, chunks: list[bytes]) -> None:
        """Take the next part of the stream; raise `SnapshotImageError` if it is malformed."""
        data = b"".join([self._unparsed, *chunks])
        reader, offset = BytesIO(data), 0
        while len(data) - offset >= _BLOCK_HEADER.size:
            name_bytes, count, block_bytes = _BLOCK_HEADER.unpack(reader.read(_BLOCK_HEADER.size))
            if self._trailer is not None:
                raise self._error("continues after its end")
            if not name_bytes + 8 * count <= block_bytes <= BLOCK_BYTES_MAX:
                raise self._error("has a block of an impossible size")
            if len(data) - reader.tell() < block_bytes:
                break
            if name_bytes:
                bucket = reader.read(name_bytes)
                framing_end = reader.tell() + (block_bytes - name_bytes if bucket == META else 8 * count)
                self._framing_crc = crc32c(data[offset:framing_end], self._framing_crc)
                self._read_records(reader, bucket, count, block_bytes - name_bytes)
            elif block_bytes == _TRAILER.size and not count:
                self._trailer = _TRAILER.unpack(reader.read(block_bytes))
            else:
                raise self._error("has a malformed end")
            offset = reader.tell()
        self._unparsed = data[offset:]

    def _read_records(self, reader: BytesIO, bucket: bytes, count: int, remaining_bytes: int) -> None:
        lengths = unpack(f">{2 * count}I", reader.read(8 * count))
        size = remaining_bytes - 8 * count
        if sum(lengths) != size:
            raise self._error("has records that do not fill their block")
        fields = map(reader.read, lengths)
        pairs = list(zip(fields, fields, strict=True))
        if bucket != META:
            self._builder.add(bucket, pairs, size)
            return
        self._meta.update(pairs)
        self._meta_bytes += remaining_bytes
        if self._meta_bytes > META_BYTES_MAX:
            raise self._error("has too large a meta bucket")

    def finish(self) -> RecordChecksum:
        """
        Complete the store, and return the checksum of its records.

        Raises:
            SnapshotImageError: The stream is incomplete, damaged, or has the wrong index.
        """
        if self._trailer is None or self._unparsed:
            raise self._error("is cut short")
        checksum = self._builder.checksum
        if self._trailer != (checksum.count, checksum.total, self._framing_crc):
            raise self._error("does not match its checksum")
        if self._meta.get(CONSISTENT_INDEX) != self._snapshot_index.to_bytes(8, "big"):
            raise self._error("has another index")
        self._builder.finish(self._meta)
        return checksum

    def _error(self, reason: str) -> SnapshotImageError:
        return SnapshotImageError(f"the database snapshot at index {self._snapshot_index} {reason}")
