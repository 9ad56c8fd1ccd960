"""
Entry sizes, in two measures that must not be mixed: encoded (protobuf) and payload (data only).

Both run once per batch on the write path, so a batch is measured by C loops over the whole of it.
"""

from collections.abc import Sequence
from operator import itemgetter

from twistedetcd.raft.types import NO_LIMIT, Entry

_get_entry_data = itemgetter(2)
_ENTRY_OVERHEAD_BYTES_MAX = 3 + 1 + 10 + 10 + 1 + 10
"""An entry's maximum encoding overhead: three tags, type, term, index, and the data's tag and length."""

_DATA_FIELD_OVERHEAD_BY_BIT_LENGTH = tuple(0 if bits == 0 else 1 + (bits + 6) // 7 for bits in range(64))
"""Bytes for the data field's tag and length, indexed by the length's bit count.  Empty data is omitted."""


_VARINT_SIZE_BY_BIT_LENGTH = tuple((bits + 6) // 7 or 1 for bits in range(65))


def varint_size(value: int) -> int:
    """Return the size of a value of up to 64 bits as a protobuf varint."""
    return _VARINT_SIZE_BY_BIT_LENGTH[value.bit_length()]


def entries_payload_size(entries: Sequence[Entry]) -> int:
    """Return the total size of the entries' data, in bytes."""
    return sum(map(len, map(_get_entry_data, entries)))


def encoded_entry_size(entry: Entry) -> int:
    """Return the protobuf-encoded size of an entry, in bytes."""
    term, index, data, kind = entry
    length = len(data)
    header = (
        3
        + _VARINT_SIZE_BY_BIT_LENGTH[kind.bit_length()]
        + _VARINT_SIZE_BY_BIT_LENGTH[term.bit_length()]
        + _VARINT_SIZE_BY_BIT_LENGTH[index.bit_length()]
    )
    return header + _DATA_FIELD_OVERHEAD_BY_BIT_LENGTH[length.bit_length()] + length


def encoded_entries_size(entries: Sequence[Entry]) -> int:
    """
    Return the total protobuf-encoded size of the entries, in bytes.

    Args:
        entries: Must have contiguous indexes and non-decreasing terms, so that equal varint widths in the
            first and last entry also hold for all entries between them.
    """
    if len(entries) < 2:
        return sum(map(encoded_entry_size, entries))
    first, last = entries[0], entries[-1]
    term_and_index_bytes = varint_size(first.term) + varint_size(first.index)
    if term_and_index_bytes != varint_size(last.term) + varint_size(last.index):
        return sum(map(encoded_entry_size, entries))
    lengths = list(map(len, map(_get_entry_data, entries)))
    overhead = _DATA_FIELD_OVERHEAD_BY_BIT_LENGTH[min(lengths).bit_length()]
    if overhead == _DATA_FIELD_OVERHEAD_BY_BIT_LENGTH[max(lengths).bit_length()]:
        overheads = overhead * len(lengths)
    else:
        overheads = sum(map(_DATA_FIELD_OVERHEAD_BY_BIT_LENGTH.__getitem__, map(int.bit_length, lengths)))
    return (4 + term_and_index_bytes) * len(lengths) + sum(lengths) + overheads


def limit_entries_by_size(entries: Sequence[Entry], bytes_max: int) -> Sequence[Entry]:
    """Return the longest prefix of entries within ``bytes_max`` encoded bytes, always keeping the first."""
    if len(entries) < 2 or bytes_max >= NO_LIMIT:
        return entries
    if entries_payload_size(entries) + _ENTRY_OVERHEAD_BYTES_MAX * len(entries) <= bytes_max:
        return entries
    size = 0
    for position, entry in enumerate(entries):
        size += encoded_entry_size(entry)
        if size > bytes_max:
            return entries[: max(position, 1)]
    return entries
