"""An in-memory backend made durable by a journal on a simulated disk."""

from collections.abc import Iterator
from zlib import crc32

from zope.interface import implementer

from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.interfaces import Batch, IBackend, IFiles
from twistedetcd.schema import KEY
from twistedetcd.testing.simulation.pages import PageLayout, PageUsage

JOURNAL_NAME = "journal"
_RECORD_HEADER_BYTES = 12
_DELETION_MARKER_LENGTH = 0xFFFF_FFFF  # the value length that marks a deletion


@implementer(IBackend)
class JournalBackend(MemoryBackend):
    """
    A backend that appends and fsyncs each batch to a journal, and replays the journal when opened.

    After a crash, replay stops at the first incomplete record.

    Args:
        files: The disk.
        directory: The directory of the journal.
        name: The journal's file name.
        layout: Makes the size in use count the pages of the records, instead of their bytes.
    """

    durable = True

    def __init__(
        self, files: IFiles, directory: str, name: str = JOURNAL_NAME, layout: PageLayout | None = None
    ) -> None:
        super().__init__()
        self._pages = layout and PageUsage(layout)
        path = f"{directory}/{name}"
        self._journal_file = files.open(path, create=not files.exists(path))
        self._file_offset = self._record_count = 0
        while (batch := self._read_next_batch()) is not None:
            self._write_to_memory(batch)
        # Rewrite the journal: after a failed fsync, data can be readable yet skipped by later fsyncs.
        self._journal_file.write(0, self._journal_file.read(0, self._file_offset))
        self._journal_file.sync()
        files.sync_directory(directory)

    def _read_next_batch(self) -> Batch | None:
        header = self._journal_file.read(self._file_offset, _RECORD_HEADER_BYTES)
        length, checksum, count = (int.from_bytes(header[at : at + 4], "big") for at in (0, 4, 8))
        data = self._journal_file.read(self._file_offset + _RECORD_HEADER_BYTES, length)
        if not length or len(data) < length or crc32(data) != checksum or count != self._record_count:
            return None
        self._file_offset += _RECORD_HEADER_BYTES + length
        self._record_count += 1
        return _decode_batch(data)

    def size_in_use_bytes(self) -> int:
        unused_bytes = self._pages.used_bytes - self._pages.record_bytes if self._pages else 0
        return super().size_in_use_bytes() + unused_bytes

    def size_bytes(self) -> int:
        """Return the size of the journal, in which every overwritten record counts as a free page."""
        return max(self._file_offset, self.size_in_use_bytes())

    def write(self, batch: Batch) -> None:
        data = _encode_batch(batch)
        header = b"".join(
            number.to_bytes(4, "big") for number in (len(data), crc32(data), self._record_count)
        )
        self._journal_file.write(self._file_offset, header + data)
        self._journal_file.sync()
        self._file_offset += _RECORD_HEADER_BYTES + len(data)
        self._record_count += 1
        self._write_to_memory(batch)

    def _write_to_memory(self, batch: Batch) -> None:
        super().write(batch)
        if self._pages is not None:
            self._pages.write(batch.get(KEY, {}))


def _encode_batch(batch: Batch) -> bytes:
    """Encode a batch deterministically."""
    parts: list[bytes] = [b"journal"]
    for bucket, values in batch.items():
        parts += [_add_length_prefix(bucket), len(values).to_bytes(4, "big")]
        for key, value in values.items():
            parts += [
                _add_length_prefix(key),
                _DELETION_MARKER_LENGTH.to_bytes(4, "big") if value is None else _add_length_prefix(value),
            ]
    return b"".join(parts)


def _add_length_prefix(data: bytes) -> bytes:
    return len(data).to_bytes(4, "big") + data


def _decode_batch(data: bytes) -> Batch:
    reader = _JournalRecordReader(data)
    batch: dict[bytes, dict[bytes, bytes | None]] = {}
    for bucket in reader.read_fields():
        assert bucket is not None, "journal record lacks a bucket name"
        values = batch[bucket] = {}
        for _ in range(reader.read_uint32()):
            key = reader.read_field()
            assert key is not None, "journal record lacks a key"
            values[key] = reader.read_field()
    return batch


class _JournalRecordReader:
    """A cursor over the fields of a journal record."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._read_offset = len(b"journal")

    def read_uint32(self) -> int:
        self._read_offset += 4
        return int.from_bytes(self._data[self._read_offset - 4 : self._read_offset], "big")

    def read_field(self) -> bytes | None:
        length = self.read_uint32()
        if length == _DELETION_MARKER_LENGTH:
            return None
        self._read_offset += length
        return self._data[self._read_offset - length : self._read_offset]

    def read_fields(self) -> Iterator[bytes | None]:
        while self._read_offset < len(self._data):
            yield self.read_field()
