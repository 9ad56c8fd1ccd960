"""
Decodes WAL records, and distinguishes torn writes from corruption.  The caller supplies the I/O.

Segments are zero-filled, so after a power failure any 512-byte sector written since the last fsync may still
be zero.  An invalid record with a readable length is a torn write only if one of its sectors is all zeros;
otherwise it is corrupt.

Frames are 8-byte aligned, so a length field never spans sectors and cannot be torn.  A corrupt length is
detected from its padding, the record header or the following bytes.  etcd lacks these checks and treats such
a record as the end of the WAL.

Some storage exposes stale bytes instead of zeros after a power failure.  Bytes with neither a plausible
length field nor a record header are therefore a torn tail too, unless a record follows them.

``reading.py`` still reports such a tail as corruption if a committed or applied entry is missing.  A tail of
zeros is corruption only if an applied entry is missing, and a record follows.
"""

import re
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from twistedetcd.errors import WALCorruptError, WALDamagedError
from twistedetcd.util.checksum import crc32c
from twistedetcd.util.varint import (
    LOW_14_BITS_MASK,
    TWO_BYTE_VARINT_PREFIXES,
    TruncatedVarintError,
    read_varint,
)
from twistedetcd.wal.record import CRC, CRC_VARINT_FINAL_BYTE_TABLE, ENTRY, build_record_framing

SECTOR_BYTES: Final = 512
READ_WINDOW_BYTES: Final = 1 << 20
"""The read buffer size.  A longer record is read in one call, bounded by the file size."""

_LENGTH_FIELD_BYTES = 8
_RECORD_LENGTH_MASK = (1 << 56) - 1
_CRC_MAX = (1 << 32) - 1
# A known record type, then the tag of the checksum.
_HEADER_START_PATTERN = re.compile(rb"\x08[\x01-\x05]\x10")
_HEADER_BYTES_MAX = 24


class _RecordHeader(NamedTuple):
    """A parsed record header; ``length`` is the total record length that it implies."""

    kind: int
    crc: int
    data_start: int
    length: int


class _MalformedHeaderError(Exception):
    """The bytes are not a valid record header."""


def _parse_record_header(buffer: bytes, start: int, end: int, length: int) -> _RecordHeader | None:
    """Parse a record header; return ``None`` if it extends past ``end``, or raise `_MalformedHeaderError`."""
    if end - start < 3:
        return None
    kind = buffer[start + 1]
    if buffer[start] != 0x08 or kind > 0x7F or buffer[start + 2] != 0x10:
        raise _MalformedHeaderError
    try:
        crc, position = read_varint(buffer, start + 3, "checksum")
        if crc > _CRC_MAX:
            raise _MalformedHeaderError
        if position - start == length:
            return _RecordHeader(kind, crc, position, length)
        if position >= end:
            return None
        if buffer[position] != 0x1A:
            raise _MalformedHeaderError
        size, position = read_varint(buffer, position + 1, "data size")
    except TruncatedVarintError:
        return None
    except ValueError as error:
        raise _MalformedHeaderError from error
    return _RecordHeader(kind, crc, position, position - start + size) if position <= end else None


def _parse_length_field(field: int) -> int | None:
    """Return the record length in a length field, or ``None`` if the padding byte contradicts it."""
    length = field & _RECORD_LENGTH_MASK
    padding = -length % 8
    return length if field >> 56 == (0x80 | padding if padding else 0) else None


def _is_valid_frame_start(head: bytes) -> bool:
    """Return whether ``head`` starts with a length field and a record header that agree."""
    length = _parse_length_field(int.from_bytes(head[:_LENGTH_FIELD_BYTES], "little"))
    try:
        header = _parse_record_header(head, _LENGTH_FIELD_BYTES, len(head), length) if length else None
    except _MalformedHeaderError:
        return False
    return header is not None and header.length == length


class RecordScanner:
    """
    A single-use iterator over the records of a WAL segment.

    Attributes:
        offset: The file offset after the last complete record.
        crc: The running checksum at ``offset``; ``None`` before the first record.
        has_torn_tail: Whether a torn write follows and may be truncated; true only in the last segment.
        has_garbage_tail: Whether that tail is unrecognizable.  It could also be records that were
            overwritten, so the caller must check that no entry is known to be missing.
    """

    def __init__(
        self, read: Callable[[int, int], bytes], size: int, crc: int | None, name: str, last: bool
    ) -> None:
        """
        Args:
            read: A function like `IFile.read`.
            size: The file size in bytes.
            crc: The running checksum before the segment; ``None`` if replay starts here.
            name: The file name for error messages.
            last: Whether this is the newest segment.
        """
        self._read_file_range = read
        self._file_size = size
        self._file_name = name
        self._is_last_segment = last
        self._buffer = b""
        self._buffer_offset = 0
        self.offset = 0
        self.crc = crc
        self.has_torn_tail = False
        self.has_garbage_tail = False

    def __iter__(self) -> Iterator[tuple[int, bytes]]:
        """Yield each record's type and data; raise `WALCorruptError` for damage other than a torn write."""
        while (length := self._next_record_length()) is not None:
            frame_bytes = _LENGTH_FIELD_BYTES + length + -length % 8
            if frame_bytes > self._file_size - self.offset:
                self._handle_truncated_record(length, self._file_size - self.offset)
                return
            at = self._fill_buffer(frame_bytes)
            if len(self._buffer) - at < frame_bytes:
                self._handle_truncated_record(length, len(self._buffer) - at)
                return
            start = at + _LENGTH_FIELD_BYTES
            try:
                header = _parse_record_header(self._buffer, start, start + length, length)
            except _MalformedHeaderError:
                header = None
            if header is None or header.length != length:
                self._handle_invalid_record(length, "the record cannot be decoded")
                return
            data = self._buffer[header.data_start : start + length]
            if header.kind == CRC:
                if data or self.crc not in (None, header.crc):
                    raise self._build_framing_error(
                        "the checksum does not match the end of the previous segment"
                    )
                self.crc = header.crc
            else:
                if self.crc is None or self.offset == 0:
                    raise self._build_framing_error("the segment does not begin with its checksum record")
                crc = crc32c(data, self.crc)
                if crc != header.crc:
                    self._handle_invalid_record(length, "the checksum does not match")
                    return
                self.crc = crc
            yield header.kind, data
            self.offset += frame_bytes
            if header.kind == ENTRY:
                yield from self._scan_same_size_entries(len(data))

    def _scan_same_size_entries(self, size: int) -> Iterator[tuple[int, bytes]]:
        """
        Yield consecutive entries of ``size`` bytes: a fast path that compares headers instead of parsing.
        """
        head, middle, padding = build_record_framing(ENTRY, 5, size)
        crc_at, data_at = len(head), len(head) + 5 + len(middle)
        frame_bytes = data_at + size + len(padding)
        while self.crc is not None:
            buffer, at = self._buffer, self.offset - self._buffer_offset
            if not buffer.startswith(head, at) or len(buffer) - at < frame_bytes:
                return
            data = buffer[at + data_at : at + data_at + size]
            crc = crc32c(data, self.crc)
            if not buffer.startswith(
                TWO_BYTE_VARINT_PREFIXES[crc & LOW_14_BITS_MASK]
                + TWO_BYTE_VARINT_PREFIXES[crc >> 14 & LOW_14_BITS_MASK]
                + CRC_VARINT_FINAL_BYTE_TABLE[crc >> 28]
                + middle,
                at + crc_at,
            ):
                return
            self.crc = crc
            yield ENTRY, data
            self.offset += frame_bytes

    def build_corruption_error(self, reason: str) -> WALCorruptError:
        """Return a corruption error with the file name and the current record's offset."""
        return WALCorruptError(f"{self._file_name} is corrupt at offset {self.offset}: {reason}")

    def _build_framing_error(self, reason: str) -> WALCorruptError:
        """Return the error for a bad frame or checksum: `WALDamagedError` unless it ends the WAL."""
        error = self.build_corruption_error(reason)
        if self._is_last_segment and not self.has_later_record():
            return error
        return WALDamagedError(*error.args)

    def has_later_record(self) -> bool:
        """Return whether a frame follows the one at `offset`, where reading has stopped."""
        return self._has_record_from(self.offset + _LENGTH_FIELD_BYTES)

    def _fill_buffer(self, length: int) -> int:
        """Buffer up to ``length`` bytes from `offset`, and return their position in the buffer."""
        at = self.offset - self._buffer_offset
        if len(self._buffer) - at < length:
            self._buffer_offset = self.offset
            self._buffer = self._read_file_range(
                self.offset, min(max(length, READ_WINDOW_BYTES), self._file_size - self.offset)
            )
            at = 0
        return at

    def _next_record_length(self) -> int | None:
        """Return the length of the record at `offset`, or ``None`` if there are no more records."""
        if self.offset >= self._file_size:
            return None
        at = self._fill_buffer(_LENGTH_FIELD_BYTES)
        field_bytes = self._buffer[at : at + _LENGTH_FIELD_BYTES]
        if len(field_bytes) < _LENGTH_FIELD_BYTES:
            self._mark_tail_torn("the file ends inside a length field")
            return None
        field = int.from_bytes(field_bytes, "little")
        if field == 0:
            # A sector that was never written is zero up to its end.
            if any(self._read_file_range(self.offset, SECTOR_BYTES - self.offset % SECTOR_BYTES)):
                self._handle_garbage_tail("the length field is zero but is followed by data")
            return None
        length = _parse_length_field(field)
        if length is None:
            self._handle_garbage_tail(f"the length field is malformed: {field:#018x}")
            return None
        return length

    def _handle_garbage_tail(self, reason: str) -> None:
        """Treat an invalid length field as a torn write, or raise a corruption error if a record follows."""
        if self._has_record_header() or self._has_record_from(self.offset):
            raise self._build_framing_error(reason)
        self._mark_tail_torn(reason)
        self.has_garbage_tail = True

    def _has_record_header(self) -> bool:
        """Return whether the start of a record follows the length field at `offset`."""
        return bool(
            _HEADER_START_PATTERN.match(
                self._read_file_range(self.offset + _LENGTH_FIELD_BYTES, _HEADER_BYTES_MAX)
            )
        )

    def _has_record_from(self, offset: int) -> bool:
        """
        Return whether a frame starts at or after ``offset``.

        Only the framing is checked, because each checksum depends on the unreadable bytes before it.
        """
        for start in range(offset, self._file_size, READ_WINDOW_BYTES):
            window = self._read_file_range(
                start, min(READ_WINDOW_BYTES + SECTOR_BYTES, self._file_size - start)
            )
            for match in _HEADER_START_PATTERN.finditer(window, _LENGTH_FIELD_BYTES):
                if _is_valid_frame_start(
                    window[match.start() - _LENGTH_FIELD_BYTES : match.start() + _HEADER_BYTES_MAX]
                ):
                    return True
        return False

    def _handle_truncated_record(self, length: int, available: int) -> None:
        """Handle a record that extends past the end of the file."""
        reason = f"a record of {length} bytes does not fit into the file"
        if self._has_record_header():
            self._check_record_header(length, available - _LENGTH_FIELD_BYTES)
            self._mark_tail_torn(reason)
        else:
            self._handle_garbage_tail(reason)  # Random bytes pass for a length field once in 256 times.

    def _handle_invalid_record(self, length: int, reason: str) -> None:
        """Classify a full-length but invalid record as torn or corrupt."""
        record_offset = self.offset + _LENGTH_FIELD_BYTES
        start = record_offset - self._buffer_offset
        if not has_zero_sector(memoryview(self._buffer)[start : start + length], record_offset):
            raise self._build_framing_error(reason)
        self._check_record_header(length, length)
        self._mark_tail_torn(reason)

    def _mark_tail_torn(self, reason: str) -> None:
        # A segment is synced before the next one is used, so damage in an older one is not a torn write.
        # Truncating there would drop acknowledged entries.
        if not self._is_last_segment:
            raise self._build_framing_error(reason)
        self.has_torn_tail = True

    def _check_record_header(self, length: int, available: int) -> None:
        """Raise if the record header contradicts its length field, which a torn write cannot cause."""
        record_offset = self.offset + _LENGTH_FIELD_BYTES
        head = self._read_file_range(record_offset, min(available, 2 * SECTOR_BYTES))
        boundary = -record_offset % SECTOR_BYTES
        first, second = head[:boundary], head[boundary : boundary + SECTOR_BYTES]
        if not any(second):
            head = first
        if not any(head):
            return
        try:
            header = _parse_record_header(head, 0, len(head), length)
        except _MalformedHeaderError:
            raise self._build_framing_error("the record cannot be decoded") from None
        if header is not None and header.length != length:
            raise self._build_framing_error(
                f"record length {header.length} differs from its length field, {length}"
            )


def has_zero_sector(record: bytes | memoryview, offset: int) -> bool:
    """Return whether a record at file position ``offset`` is all zeros within any one sector."""
    start = 0
    while start < len(record):
        end = min(start + SECTOR_BYTES - (offset + start) % SECTOR_BYTES, len(record))
        if not any(record[start:end]):
            return True
        start = end
    return False
