"""Parsing of flags that name a point in a store's history."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime, timedelta

from twistedetcd.cli.errors import bad_arguments_error
from twistedetcd.cli.numbers import parse_duration, parse_int, quoted


def parse_revision_or_time(given: str, flag: str) -> int | timedelta | datetime:
    """Parse a revision, an age or a timestamp, which is in local time unless it has a zone."""
    with suppress(ValueError, OverflowError):
        if given.isdecimal():
            return parse_int(given, allowed=range(1, 2**63))
        if given[:1].isdecimal() and given.endswith(("h", "m", "s")):
            return timedelta(seconds=parse_duration(given))
        return datetime.fromisoformat(given).astimezone()
    expected = f"--{flag} needs a revision (42), an age (5m) or a timestamp (2026-03-01T12:00:00Z)"
    raise bad_arguments_error(f"{expected}, not {quoted(given)}" if given else expected)
