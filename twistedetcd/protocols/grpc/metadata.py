"""gRPC header encoding (PROTOCOL-HTTP2.md), with grpc-go's error messages."""

import binascii
import re
from base64 import b64decode, b64encode
from collections.abc import Iterable

from twistedetcd.protocols.http2.hpack import Header

METADATA_BYTES_MAX = 8192  # of one header block, which must fit one frame
STATUS_TEXT_BYTES_MAX = 4096  # must fit one frame when encoded, even if it quotes client input
_UNESCAPED_OCTETS = frozenset(range(ord(" "), ord("~") + 1)) - {ord("%")}
_BINARY_HEADER_SUFFIX = b"-bin"
_METADATA_NAME_PATTERN = re.compile(rb"[0-9a-z_.-]+")
_METADATA_VALUE_PATTERN = re.compile(rb"[ -~]*")
_RESERVED_NAME_PATTERN = re.compile(rb"grpc-.*|content-type|te")
_TIMEOUT_DIGITS_MAX = 8
_SECONDS_BY_TIMEOUT_UNIT = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}


def percent_encode(message: str) -> bytes:
    """Percent-encode a status message, truncating a long one."""
    try:
        raw = message.encode("utf-8", "surrogateescape")  # restores the bytes that `header_text` quoted
    except UnicodeEncodeError:  # an unpaired surrogate
        raw = message.encode("utf-8", "replace")
    if len(raw) > STATUS_TEXT_BYTES_MAX:
        raw = raw[:STATUS_TEXT_BYTES_MAX].decode("utf-8", "ignore").encode()  # drops a split character
    if all(octet in _UNESCAPED_OCTETS for octet in raw):
        return raw
    return b"".join(bytes((octet,)) if octet in _UNESCAPED_OCTETS else b"%%%02X" % octet for octet in raw)


def header_text(value: bytes) -> str:
    """Decode a header value for inclusion in a gRPC status message."""
    return value.decode("utf-8", "surrogateescape")


def is_grpc_content_type(content_type: bytes) -> bool:
    """Whether a content-type is gRPC's, whatever the message format."""
    rest = content_type.lower().removeprefix(b"application/grpc")
    has_prefix = len(rest) < len(content_type)
    return has_prefix and rest[:1] in (b"", b"+", b";")  # as in application/grpc+proto, but not grpc-web


def parse_grpc_timeout(value: bytes) -> tuple[float, str | None]:
    """Parse ``grpc-timeout``; return the seconds and, if it is malformed, an error message."""
    digits = value[:-1]
    unit = _SECONDS_BY_TIMEOUT_UNIT.get(value[-1:])
    if unit is not None and digits.isdigit() and len(digits) <= _TIMEOUT_DIGITS_MAX:
        return int(digits) * unit, None
    if not digits:
        problem = "transport: timeout string is too short"
    elif len(digits) > _TIMEOUT_DIGITS_MAX:
        problem = "transport: timeout string is too long"
    elif unit is None:
        problem = "transport: timeout unit is not recognized"
    else:
        problem = "transport: timeout is not a number"
    return 0.0, f'malformed grpc-timeout: {problem}: "{header_text(value)}"'


def decode_binary_header(coded: bytes) -> list[bytes] | None:
    """Decode the comma-separated base64 values of a ``-bin`` header; return ``None`` if invalid."""
    try:
        # gRPC lets a sender omit the padding.
        return [b64decode(value + b"=" * (-len(value) % 4), validate=True) for value in coded.split(b",")]
    except binascii.Error:
        return None


def find_binary_header_error(headers: list[Header]) -> str | None:
    """Return an error message for the first invalid ``-bin`` header, or ``None``."""
    for name, value in headers:
        if name.endswith(_BINARY_HEADER_SUFFIX) and decode_binary_header(value) is None:
            return (
                f'malformed binary metadata "{header_text(value)}" in header "{header_text(name)}": '
                "illegal base64 data"
            )
    return None


def validate_and_encode_metadata(metadata: Iterable[Header]) -> tuple[Header, ...]:
    """
    Validate application metadata and encode it as headers.

    Raises:
        ValueError: A name or value is not allowed by gRPC, or the metadata exceeds the size limit.
    """
    # gRPC asks senders to omit the padding of base64.
    headers = tuple(
        [
            (name, b64encode(value).rstrip(b"=") if name.endswith(_BINARY_HEADER_SUFFIX) else value)
            for name, value in metadata
        ]
    )
    for name, value in headers:
        if not _METADATA_NAME_PATTERN.fullmatch(name) or _RESERVED_NAME_PATTERN.fullmatch(name):
            raise ValueError(f"invalid or reserved metadata name {name!r}")
        if not _METADATA_VALUE_PATTERN.fullmatch(value):
            raise ValueError(f"metadata that is not printable ASCII needs a name ending in -bin: {name!r}")
    if sum([len(name) + len(value) for name, value in headers]) > METADATA_BYTES_MAX:
        raise ValueError(f"metadata exceeds the limit of {METADATA_BYTES_MAX} bytes")
    return headers
