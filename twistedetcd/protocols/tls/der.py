"""Splits DER, the encoding of certificates, into its elements (ITU-T X.690)."""

from __future__ import annotations

from typing import NamedTuple

BOOLEAN, INTEGER, BIT_STRING, OCTET_STRING, OBJECT_IDENTIFIER, SEQUENCE = 1, 2, 3, 4, 6, 0x30
UTF8_STRING, NUMERIC_STRING, PRINTABLE_STRING, T61_STRING, IA5_STRING = 12, 18, 19, 20, 22
UTC_TIME, GENERALIZED_TIME, UNIVERSAL_STRING, BMP_STRING = 23, 24, 28, 30
CONSTRUCTED, CONTEXT = 0x20, 0x80
"""The bits of a tag that mark an element with children, and one that is numbered within its parent."""
_LONG_TAG, _LONG_LENGTH = 0x1F, 0x80
_OID_BYTES_MAX = 128  # decoding takes quadratic time; the longest in use, those made of a UUID, have 20


class Element(NamedTuple):
    """A tag and its content.  Each method raises `ValueError` if the content is malformed."""

    tag: int
    content: bytes
    encoded: bytes

    def children(self) -> list[Element]:
        """Return the members of a sequence or a set."""
        if not self.tag & CONSTRUCTED:
            raise ValueError("expected an ASN.1 sequence")
        return split(self.content)

    def first(self) -> Element:
        """Return the first member of a sequence."""
        first, *_ = self.children()
        return first

    def integer(self) -> int:
        """Return the value of an integer or a boolean."""
        return int.from_bytes(self.content, signed=True)

    def oid(self) -> str:
        """Return an object identifier in dotted form."""
        if self.tag != OBJECT_IDENTIFIER or not 0 < len(self.content) <= _OID_BYTES_MAX:
            raise ValueError("expected an ASN.1 object identifier")
        numbers, number = [], 0
        for byte in self.content:
            number = number << 7 | byte & 0x7F
            if byte < 0x80:
                numbers.append(number)
                number = 0
            elif not number:
                raise ValueError("padded ASN.1 object identifier")
        if number:
            raise ValueError("truncated ASN.1 object identifier")
        root = min(numbers[0] // 40, 2)  # the first number holds two arcs
        return ".".join(map(str, (root, numbers[0] - 40 * root, *numbers[1:])))

    def is_canonical(self) -> bool:
        """Return whether all lengths and booleans, at any depth, have the one form that DER allows."""
        pending = [self]
        while pending:
            tag, content, encoded = pending.pop()
            length_bytes = 0 if len(content) < _LONG_LENGTH else (len(content).bit_length() + 7) // 8
            if len(encoded) != 2 + length_bytes + len(content):
                return False
            if tag == BOOLEAN and content not in (b"\x00", b"\xff"):
                return False
            if tag & CONSTRUCTED:
                pending += split(content)
        return True


def read(data: bytes, start: int = 0) -> Element:
    """Return the element that begins at ``start``; raise `ValueError` if it is incomplete."""
    at = start + 2
    if at > len(data):
        raise ValueError("truncated ASN.1 element")
    tag, length = data[start:at]
    if tag & _LONG_TAG == _LONG_TAG or length == _LONG_LENGTH:
        raise ValueError("unsupported ASN.1 tag or indefinite length")
    if length > _LONG_LENGTH:
        at += length - _LONG_LENGTH
        length = int.from_bytes(data[start + 2 : at])
    if (end := at + length) > len(data):
        raise ValueError("truncated ASN.1 element")
    return Element(tag, data[at:end], data[start:end])


def split(data: bytes) -> list[Element]:
    """Return consecutive elements; raise `ValueError` if one is incomplete."""
    elements, at = [], 0
    while at < len(data):
        elements.append(element := read(data, at))
        at += len(element.encoded)
    return elements
