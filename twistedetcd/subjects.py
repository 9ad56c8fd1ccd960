"""
What requests are about, for lines that people read.

That is the names, keys and numbers in them, and never a value, a password or a token.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from itertools import islice

from google.protobuf.message import Message

from twistedetcd.descriptors import is_repeated

SUBJECTS_MAX = 1000
"""The most that is told of one request: a large transaction has a line that can still be read."""
_FEW = 10
_SHOWN = (
    "key",
    "range_end",
    "name",
    "user",
    "role",
    "ID",
    "lease",
    "revision",
    "alarm",
    "memberID",
    "permType",
    "TTL",
)


def subjects(requests: Iterable[Message]) -> Iterator[dict[str, str | int]]:
    """The fields that are shown of each request, and of each message in it."""
    messages = list(requests)
    count = 0
    while messages and count < SUBJECTS_MAX:
        message = messages.pop(0)
        found: dict[str, str | int] = {}
        for field, value in message.ListFields():
            if field.message_type is not None:
                messages += list(value) if is_repeated(field) else [value]
            elif field.name in _SHOWN:
                found[field.name] = _text(value) if isinstance(value, bytes) else value
        if found:
            count += 1
            yield found


def in_short(requests: Iterable[Message]) -> str:
    """The first few subjects, as a text."""
    return json.dumps(list(islice(subjects(requests), _FEW)))


def _text(data: bytes) -> str:
    """Bytes as text from which they can be told: those that are no text, and backslashes, are escaped."""
    return data.replace(b"\\", b"\\\\").decode("utf-8", "backslashreplace")
