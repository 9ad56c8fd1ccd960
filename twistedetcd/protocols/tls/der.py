"""
The elements of DER, the encoding of certificates (ITU-T X.690), as ``asn1crypto`` parses them.

Its X.509 classes are not used because they hide the tags and encodings on which etcd's verdict depends.
"""

from functools import lru_cache
from typing import NamedTuple

from asn1crypto import core, parser  # type: ignore[import-untyped]

BOOLEAN, INTEGER, BIT_STRING, OCTET_STRING, OBJECT_IDENTIFIER, SEQUENCE = 1, 2, 3, 4, 6, 0x30
UTF8_STRING, NUMERIC_STRING, PRINTABLE_STRING, T61_STRING, IA5_STRING = 12, 18, 19, 20, 22
UTC_TIME, UNIVERSAL_STRING, BMP_STRING = 23, 28, 30
CONSTRUCTED, CONTEXT = 0x20, 0x80
"""The bits of a tag that mark an element with children, and one that is numbered within its parent."""
_TAG_NUMBER_MAX = 30  # the largest that fits in one byte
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
        return _decode_oid(self.content)

    def is_canonical(self) -> bool:
        """Return whether all lengths and booleans, at any depth, have the one form that DER allows."""
        pending = [self]
        while pending:
            tag, content, encoded = pending.pop()
            if encoded[1:] != parser.emit(0, 0, 0, content)[1:]:  # all but the tag
                return False
            if tag == BOOLEAN and content not in (b"\x00", b"\xff"):
                return False
            if tag & CONSTRUCTED:
                pending += split(content)
        return True


def read(data: bytes, start: int = 0) -> Element:
    """Return the element that begins at ``start``; raise `ValueError` if it is incomplete."""
    _, _, tag_number, header, content, trailer = parser.parse(data[start:])
    if tag_number > _TAG_NUMBER_MAX or trailer:
        raise ValueError("unsupported ASN.1 tag or indefinite length")
    return Element(header[0], content, header + content)


def split(data: bytes) -> list[Element]:
    """Return consecutive elements; raise `ValueError` if one is incomplete."""
    elements, at = [], 0
    while at < len(data):
        elements.append(element := read(data, at))
        at += len(element.encoded)
    return elements


@lru_cache(maxsize=256)  # the same few recur in all certificates
def _decode_oid(content: bytes) -> str:
    dotted: str = core.ObjectIdentifier(contents=content).dotted
    # The library overlooks padding and an incomplete last number, which Go refuses.
    if not dotted or core.ObjectIdentifier(dotted).contents != content:
        raise ValueError("malformed ASN.1 object identifier")
    return dotted
