"""
HPACK header compression (RFC 7541), optimized for clients whose headers change on every call.

The static table comes from the ``hpack`` library, whose general decoder takes about 18 µs per gRPC request.
This decoder omits text decoding and sensitivity flags.  `Decoder.has_table_changed` reports changes to the
dynamic table, which invalidate cached blocks.
"""

from hpack.table import HeaderTable

from twistedetcd.protocols.http2.huffman import HuffmanError, decode_huffman

Header = tuple[bytes, bytes]

_STATIC_TABLE: tuple[Header, ...] = ((b"", b""), *HeaderTable.STATIC_TABLE)
_STATIC_INDEX_BY_HEADER = {header: index for index, header in enumerate(_STATIC_TABLE) if index}
_LAST_STATIC_INDEX = len(_STATIC_TABLE) - 1
# An indexed field, the newest in the dynamic table.
_FIRST_DYNAMIC_INDEX_OCTET = 0x80 | (_LAST_STATIC_INDEX + 1)
_TABLE_ENTRY_OVERHEAD_BYTES = 32  # RFC 7541, 4.1
_STATIC_ENTRY_BYTES_MAX = max(len(name) + len(value) for name, value in _STATIC_TABLE)
_INTEGER_OCTETS_MAX = 5  # enough for 2**31; a longer encoding is an attack or a bug (RFC 7541, 5.1)


class HeaderBlockError(ValueError):
    """A malformed header block, which corrupts the connection's compression state (RFC 9113, 4.3)."""


class HeaderListTooLargeError(ValueError):
    """A decoded header list exceeds the size limit.  The compression state remains valid."""


class Decoder:
    """
    One connection's decoding state.

    Args:
        table_bytes_max: The SETTINGS_HEADER_TABLE_SIZE that this side announced.
        list_bytes_max: Largest header list, counted as RFC 9113, 6.5.2 counts it.
    """

    def __init__(self, table_bytes_max: int = 4096, list_bytes_max: int = 65536) -> None:
        self._dynamic_table: list[Header] = []  # newest last, so that index 62 is [-1]; a hundred at most
        self._dynamic_table_bytes = 0
        self._table_capacity_bytes = table_bytes_max
        self._advertised_table_bytes = table_bytes_max
        self._header_list_bytes_max = list_bytes_max
        self._indexed_field_bytes_max = (
            max(table_bytes_max, _STATIC_ENTRY_BYTES_MAX) + _TABLE_ENTRY_OVERHEAD_BYTES
        )
        self.has_table_changed = False
        """Whether the last block resized the dynamic table or inserted an entry, even an oversized one."""

    def decode(self, block: bytes) -> list[Header]:
        """
        Decode one whole header block.

        Indexed fields are not copied, so a small block cannot expand to much memory.

        Raises:
            HeaderBlockError: The block is malformed.
            HeaderListTooLargeError: The header list is too large; the dynamic table was still updated.
        """
        self.has_table_changed = False
        headers: list[Header] = []
        table = self._dynamic_table
        at, end = 0, len(block)
        try:
            while at < end:
                octet = block[at]
                at += 1
                if octet > 0x80:  # indexed field: static, dynamic, or with a multi-octet index
                    if octet < _FIRST_DYNAMIC_INDEX_OCTET:
                        headers.append(_STATIC_TABLE[octet & 0x7F])
                    elif octet < 0xFF:
                        headers.append(table[_FIRST_DYNAMIC_INDEX_OCTET - 1 - octet])
                    else:
                        index, at = self._decode_integer(block, at, 0x7F)
                        headers.append(table[_LAST_STATIC_INDEX - index])
                elif octet >= 0x40:  # literal with incremental indexing
                    if octet == 0x80:
                        raise HeaderBlockError("invalid HPACK header field index 0")
                    header, at = self._decode_literal(block, at, octet & 0x3F, 0x3F)
                    headers.append(header)
                    self._insert_table_entry(header)
                elif octet < 0x20:  # literal, not to be indexed
                    header, at = self._decode_literal(block, at, octet & 0x0F, 0x0F)
                    headers.append(header)
                else:  # table size update
                    if headers:
                        raise HeaderBlockError("HPACK table size update after a header field")
                    size = octet & 0x1F
                    if size == 0x1F:
                        size, at = self._decode_integer(block, at, 0x1F)
                    self._resize_table(size)
        except IndexError:
            raise HeaderBlockError(
                "header block ends in the middle of a field, or refers to one that is not in the table"
            ) from None
        except HuffmanError as error:
            raise HeaderBlockError(str(error)) from error
        # Cheap upper bound: an indexed field fits the table, and Huffman decoding at most doubles a literal.
        if len(headers) * self._indexed_field_bytes_max + 2 * end > self._header_list_bytes_max:
            self._check_header_list_size(headers)
        return headers

    def _check_header_list_size(self, headers: list[Header]) -> None:
        list_bytes = sum([len(name) + len(value) for name, value in headers])
        list_bytes += len(headers) * _TABLE_ENTRY_OVERHEAD_BYTES
        if list_bytes > self._header_list_bytes_max:
            raise HeaderListTooLargeError(
                f"header list of {list_bytes} bytes exceeds the limit of {self._header_list_bytes_max}"
            )

    def _decode_literal(self, block: bytes, at: int, index: int, mask: int) -> tuple[Header, int]:
        """Decode a literal field after its first octet; return it and the next offset."""
        if index == mask:
            index, at = self._decode_integer(block, at, mask)
        if index > _LAST_STATIC_INDEX:
            name = self._dynamic_table[_LAST_STATIC_INDEX - index][0]
        elif index:
            name = _STATIC_TABLE[index][0]
        else:
            name, at = self._decode_string(block, at)
        value, at = self._decode_string(block, at)
        return (name, value), at

    @staticmethod
    def _decode_integer(block: bytes, at: int, value: int) -> tuple[int, int]:
        for shift in range(0, 7 * _INTEGER_OCTETS_MAX, 7):
            octet = block[at]
            at += 1
            value += (octet & 0x7F) << shift
            if octet < 0x80:
                return value, at
        raise HeaderBlockError("HPACK integer too long")

    def _decode_string(self, block: bytes, at: int) -> tuple[bytes, int]:
        octet = block[at]
        at += 1
        length = octet & 0x7F
        if length == 0x7F:
            length, at = self._decode_integer(block, at, 0x7F)
        end = at + length
        raw = block[at:end]
        if len(raw) != length:
            raise HeaderBlockError("HPACK string is longer than its header block")
        return decode_huffman(raw) if octet >= 0x80 else raw, end

    def _insert_table_entry(self, header: Header) -> None:
        self.has_table_changed = True
        name, value = header
        size = len(name) + len(value) + _TABLE_ENTRY_OVERHEAD_BYTES
        if self._dynamic_table_bytes + size > self._table_capacity_bytes:
            self._evict_table_entries(self._table_capacity_bytes - size)
            if size > self._table_capacity_bytes:
                return
        self._dynamic_table.append(header)
        self._dynamic_table_bytes += size

    def _resize_table(self, capacity: int) -> None:
        if capacity > self._advertised_table_bytes:
            raise HeaderBlockError(
                f"HPACK table size {capacity} exceeds the advertised limit of {self._advertised_table_bytes}"
            )
        self.has_table_changed = True
        self._table_capacity_bytes = capacity
        self._evict_table_entries(capacity)

    def _evict_table_entries(self, bytes_max: int) -> None:
        """Drop the oldest entries until at most ``bytes_max`` bytes remain (all, if it is negative)."""
        table = self._dynamic_table
        while table and self._dynamic_table_bytes > bytes_max:
            name, value = table[0]
            self._dynamic_table_bytes -= len(name) + len(value) + _TABLE_ENTRY_OVERHEAD_BYTES
            del table[0]


def encode(headers: list[Header]) -> bytes:
    """
    Encode headers without using the dynamic table, so that the block can be reused.

    Names must be lower case already.  Strings are not Huffman-coded.
    """
    parts = []
    for name, value in headers:
        index = _STATIC_INDEX_BY_HEADER.get((name, value))
        if index:
            parts.append(bytes([0x80 | index]))
        else:
            parts += [
                b"\x00",
                _encode_string_length(len(name)),
                name,
                _encode_string_length(len(value)),
                value,
            ]
    return b"".join(parts)


def _encode_string_length(value: int) -> bytes:
    if value < 0x7F:
        return bytes([value])
    octets = bytearray([0x7F])
    value -= 0x7F
    while value >= 0x80:
        octets.append(value & 0x7F | 0x80)
        value >>= 7
    octets.append(value)
    return bytes(octets)
