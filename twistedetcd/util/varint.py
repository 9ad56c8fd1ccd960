"""Protobuf's varints: seven bits in each byte, the lowest first, and a high bit while more bytes follow."""

from typing import Final

UINT64_BITS: Final = 64
TWO_BYTE_VARINT_LIMIT: Final = 1 << 14
"""Exclusive upper bound of the numbers that encode in at most two bytes."""
LOW_14_BITS_MASK: Final = TWO_BYTE_VARINT_LIMIT - 1
"""Mask for the low 14 bits, which index `TWO_BYTE_VARINT_PREFIXES`."""
_FOUR_BYTE_VARINT_LIMIT: Final = 1 << 28
_SIX_BYTE_VARINT_LIMIT: Final = 1 << 42


_CONTINUATION_BYTES: Final = [bytes((low | 0x80,)) for low in range(0x80)]
SMALL_VARINTS: Final = tuple(
    [bytes((low,)) for low in range(0x80)]
    + [first + last for last in [bytes((high,)) for high in range(1, 0x80)] for first in _CONTINUATION_BYTES]
)
"""Precomputed varints for all numbers below `TWO_BYTE_VARINT_LIMIT`."""
TWO_BYTE_VARINT_PREFIXES: Final = tuple(
    [first + last for last in _CONTINUATION_BYTES for first in _CONTINUATION_BYTES]
)
"""Precomputed first two bytes of longer varints, with both continuation bits set."""


class TruncatedVarintError(ValueError):
    """The data ends inside a varint."""


def varint(number: int) -> bytes:
    """
    Encode an unsigned number of up to 64 bits as a protobuf varint.

    Raises:
        ValueError: The number is negative or has more than 64 bits.
    """
    if 0 <= number < TWO_BYTE_VARINT_LIMIT:
        return SMALL_VARINTS[number]
    if 0 < number < _FOUR_BYTE_VARINT_LIMIT:  # unrolled to avoid recursion
        return TWO_BYTE_VARINT_PREFIXES[number & LOW_14_BITS_MASK] + SMALL_VARINTS[number >> 14]
    if 0 < number < _SIX_BYTE_VARINT_LIMIT:  # such as a checksum
        return (
            TWO_BYTE_VARINT_PREFIXES[number & LOW_14_BITS_MASK]
            + TWO_BYTE_VARINT_PREFIXES[number >> 14 & LOW_14_BITS_MASK]
            + SMALL_VARINTS[number >> 28]
        )
    if number < 0 or number >> UINT64_BITS:
        raise ValueError(f"cannot encode a varint: not an unsigned 64-bit number: {number}")
    return (  # such as an ID
        TWO_BYTE_VARINT_PREFIXES[number & LOW_14_BITS_MASK]
        + TWO_BYTE_VARINT_PREFIXES[number >> 14 & LOW_14_BITS_MASK]
        + TWO_BYTE_VARINT_PREFIXES[number >> 28 & LOW_14_BITS_MASK]
        + varint(number >> 42)
    )


def read_varint(data: bytes, position: int, type_name: str) -> tuple[int, int]:
    """
    Return the varint at ``position`` and the offset after it.  ``type_name`` names the data in an error.

    Raises:
        TruncatedVarintError: The data ends inside the varint.
        ValueError: The varint has more than 10 bytes or 64 bits.
    """
    number = shift = 0
    try:
        while True:
            byte = data[position]
            position += 1
            if byte < 0x80:
                number |= byte << shift
                break
            number |= (byte & 0x7F) << shift
            shift += 7
            if shift == 70:
                raise ValueError(f"{type_name}: invalid varint of more than 10 bytes before byte {position}")
    except IndexError:
        raise TruncatedVarintError(
            f"{type_name}: the data ends inside a varint, at byte {position}"
        ) from None
    if shift == 63 and byte > 1:  # The tenth byte holds only the 64th bit.
        raise ValueError(f"{type_name}: invalid varint of more than 64 bits before byte {position}")
    return number, position


def decode_varint(encoded: bytes) -> int:
    """Decode one complete varint."""
    if len(encoded) == 1:
        return encoded[0]
    if len(encoded) == 2:
        return encoded[0] & 0x7F | encoded[1] << 7
    number = 0
    for byte in reversed(encoded):
        number = number << 7 | byte & 0x7F
    return number
