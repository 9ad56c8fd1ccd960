"""
Request summaries for logs.

A summary contains keys, names and numbers, but never values, passwords or tokens.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from itertools import islice

from google.protobuf.message import Message

from twistedetcd.util.descriptors import is_repeated

SUMMARY_ENTRIES_MAX = 1000
"""Maximum number of entries in a request summary, to keep a large transaction's log line readable."""
_VISITED_MESSAGES_MAX = 20 * SUMMARY_ENTRIES_MAX
"""Bounds the search among messages that have nothing to log, such as empty nested transactions."""
_SHORT_SUMMARY_ENTRIES_MAX = 10
_LOGGABLE_FIELD_NAMES = (
    "key",
    "range_end",
    "prefix",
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


def summarize_requests(requests: Iterable[Message]) -> Iterator[dict[str, str | int]]:
    """
    Return the fields that are safe to log for each request and each of its nested messages, depth first.

    The work depends on the entries that are taken, not on the size of the requests.
    """
    entries = islice(_loggable_fields(requests), _VISITED_MESSAGES_MAX)
    return islice(filter(None, entries), SUMMARY_ENTRIES_MAX)


def _loggable_fields(messages: Iterable[Message]) -> Iterator[dict[str, str | int]]:
    for message in messages:
        found: dict[str, str | int] = {}
        nested = []
        for field, value in message.ListFields():
            if field.message_type is not None:
                nested.append(value if is_repeated(field) else [value])
            elif field.name in _LOGGABLE_FIELD_NAMES:
                found[field.name] = (
                    _decode_with_backslash_escapes(value) if isinstance(value, bytes) else value
                )
        yield found
        for children in nested:
            yield from _loggable_fields(children)


def short_request_summary(requests: Iterable[Message]) -> str:
    """Return a JSON summary of requests for logging, truncated to ten entries."""
    return json.dumps(
        list(
            islice(
                summarize_requests(islice(requests, 2 * _SHORT_SUMMARY_ENTRIES_MAX)),
                _SHORT_SUMMARY_ENTRIES_MAX,
            )
        )
    )


def _decode_with_backslash_escapes(data: bytes) -> str:
    """Decode bytes for logging without ambiguity, escaping backslashes and invalid UTF-8."""
    return data.replace(b"\\", b"\\\\").decode("utf-8", "backslashreplace")
