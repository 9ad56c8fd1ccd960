"""
Encodes WAL records in etcd's frame format, without I/O.  ``scanner.py`` decodes them.

A frame is an 8-byte little-endian length field, the record, and zeros up to a multiple of 8.  The field has
the record's length in its low 56 bits, and 0x80 | padding in its top byte if there is padding.  The record is
proto2 {type=1, crc=2, data=3}; ``crc`` is CRC-32C over the data of all records so far, across segments.
"""

from collections.abc import Iterable
from typing import Final

from twistedetcd.util.checksum import crc32c
from twistedetcd.util.varint import TWO_BYTE_VARINT_PREFIXES, varint

METADATA: Final = 1
ENTRY: Final = 2
STATE: Final = 3
CRC: Final = 4
SNAPSHOT: Final = 5

RecordFraming = tuple[bytes, bytes, bytes]
# Cached framing for records with a five-byte CRC, by record type and data length.
_framing_cache: dict[int, dict[int, RecordFraming]] = {METADATA: {}, ENTRY: {}, STATE: {}, SNAPSHOT: {}}
_FRAMING_CACHE_MAX = 4096

CRC_VARINT_FINAL_BYTE_TABLE = tuple(bytes((part,)) for part in range(16))


def build_record_framing(kind: int, crc_length: int, data_length: int) -> RecordFraming:
    """Return a record's framing: the bytes before the checksum, before the data, and after the data."""
    middle = b"\x1a" + varint(data_length)
    length = 3 + crc_length + len(middle) + data_length
    padding = -length % 8
    field = length | (0x80 | padding) << 56 if padding else length
    return field.to_bytes(8, "little") + bytes((8, kind, 0x10)), middle, bytes(padding)


def encode_records(crc: int, kind: int, payloads: Iterable[bytes]) -> tuple[bytes, int]:
    """Encode records of one type; return their frames and the updated running checksum."""
    pieces: list[bytes] = []
    add = pieces.extend
    framings, parts, top_bytes = _framing_cache[kind], TWO_BYTE_VARINT_PREFIXES, CRC_VARINT_FINAL_BYTE_TABLE
    for data in payloads:
        crc = crc32c(data, crc)
        if crc >> 28:
            size = len(data)
            try:
                head, middle, padding = framings[size]
            except KeyError:
                if len(framings) >= _FRAMING_CACHE_MAX:
                    framings.clear()
                head, middle, padding = framings[size] = build_record_framing(kind, 5, size)
            add(
                (
                    head,
                    parts[crc & 16383],
                    parts[crc >> 14 & 16383],
                    top_bytes[crc >> 28],
                    middle,
                    data,
                    padding,
                )
            )
        else:
            encoded = varint(crc)
            head, middle, padding = build_record_framing(kind, len(encoded), len(data))
            add((head, encoded, middle, data, padding))
    return b"".join(pieces), crc


def encode_segment_header(
    crc: int, metadata: bytes, records: Iterable[tuple[int, bytes]]
) -> tuple[bytes, int]:
    """
    Encode a segment header: the running checksum, the metadata, then the (type, data) ``records``.

    Returns:
        The frames and the updated running checksum.
    """
    record = bytes((8, CRC, 0x10)) + varint(crc)
    padding = -len(record) % 8
    field = len(record) | (0x80 | padding) << 56 if padding else len(record)
    frames = [field.to_bytes(8, "little") + record + bytes(padding)]
    for kind, data in ((METADATA, metadata), *records):
        frame, crc = encode_records(crc, kind, (data,))
        frames.append(frame)
    return b"".join(frames), crc
