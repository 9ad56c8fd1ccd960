"""The syntax of request headers, where `twisted.web` accepts less than Go's HTTP server."""

import re
from typing import Any

_EMPTY_LINE_PATTERN = re.compile(rb"\n\r?\n")


def has_token(request: Any, name: bytes, token: bytes) -> bool:
    """Return whether a header's comma-separated list has a lowercase token, in any case and on any line."""
    lists = request.requestHeaders.getRawHeaders(name, ())
    return any(token == value.strip().lower() for values in lists for value in values.split(b","))


def find_header_block(data: bytes) -> bytes:
    """Return the input up to the end of its first empty line, or nothing if it has none."""
    empty_line = _EMPTY_LINE_PATTERN.search(data)
    return data[: empty_line.end()] if empty_line else b""
