"""The rules for the header fields of a request and its trailers (RFC 9113, 8.1 to 8.3)."""

import re
from functools import lru_cache

from twistedetcd.protocols.http2.hpack import Header

_PSEUDO_HEADERS = frozenset((b":method", b":scheme", b":path", b":authority"))
CONNECTION_SPECIFIC_HEADERS = frozenset(
    (b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade")
)
"""Fields that HTTP/2 does not have (RFC 9113, 8.2.2)."""
_HEADER_NAMES_CACHE_SIZE = 256
_CACHEABLE_HEADER_COUNT_MAX = 64  # longer lists of header names are not cached
_CONTENT_LENGTH_DIGITS_MAX = 18

# Visible ASCII without capitals and without the colon.
_HEADER_NAME_PATTERN = re.compile(rb"[!-9;-@\[-~]+")
_FORBIDDEN_VALUE_BYTE_PATTERN = re.compile(rb"[\n\r\0]")


def find_request_headers_error(headers: list[Header]) -> str | None:
    """Return why request headers violate RFC 9113, 8.2 or 8.3, or ``None`` if they are valid."""
    names = tuple([name for name, _ in headers])
    problem = (
        _find_name_list_error(names)
        if len(names) <= _CACHEABLE_HEADER_COUNT_MAX
        else _find_name_list_error.__wrapped__(names)
    )
    return problem or _find_header_values_error(headers) or _find_content_length_error(headers)


def find_trailers_error(headers: list[Header]) -> str | None:
    """Return why trailers violate RFC 9113, 8.1 or 8.2, or ``None`` if they are valid."""
    for name, _ in headers:
        problem = "pseudo-header in trailers" if name[:1] == b":" else _find_header_name_error(name)
        if problem:
            return problem
    return _find_header_values_error(headers)


def find_header_value_error(value: bytes) -> str | None:
    """
    Return why a header value violates RFC 9113, 8.2.1, or ``None`` if it is valid.

    Surrounding whitespace is accepted despite the RFC, as in grpc-go.
    """
    return (
        "malformed header value"
        if not value.isalnum() and _FORBIDDEN_VALUE_BYTE_PATTERN.search(value)
        else None
    )


def content_length(headers: list[Header]) -> int | None:
    """Return the content-length of a validated request, or ``None`` if it has none."""
    for name, value in headers:
        if name == b"content-length":
            return int(value)
    return None


@lru_cache(maxsize=_HEADER_NAMES_CACHE_SIZE)  # a client that changes values still sends the same names
def _find_name_list_error(names: tuple[bytes, ...]) -> str | None:
    seen = set()
    regular = False
    for name in names:
        if name[:1] == b":":
            if regular or name in seen or name not in _PSEUDO_HEADERS:
                return "misplaced, repeated or unknown pseudo-header"
            seen.add(name)
        else:
            regular = True
            problem = _find_header_name_error(name)
            if problem:
                return problem
    if not {b":method", b":scheme", b":path"} <= seen:
        return "missing pseudo-header"
    return None


def _find_header_name_error(name: bytes) -> str | None:
    if name in CONNECTION_SPECIFIC_HEADERS:
        return "connection-specific header"
    return None if _HEADER_NAME_PATTERN.fullmatch(name) else "malformed header name"


def _find_header_values_error(headers: list[Header]) -> str | None:
    problem = find_header_value_error(b"".join([value for _, value in headers]))
    if problem:
        return problem
    for name, value in headers:
        if name == b":path" and not value:
            return "empty path"
        if name == b"te" and value != b"trailers":
            return "connection-specific header"
    return None


def _find_content_length_error(headers: list[Header]) -> str | None:
    """Require content-length to be one number, which may be repeated (RFC 9110, 8.6)."""
    lengths = {value for name, value in headers if name == b"content-length"}
    if not lengths:
        return None
    [length, *more] = lengths
    good = not more and length.isdigit() and len(length) <= _CONTENT_LENGTH_DIGITS_MAX
    return None if good else "malformed content-length"
