"""
Parsing of integers, booleans and durations, compatible with Go's ``strconv`` and ``time`` packages.

The error messages match Go's exactly, because etcd's tools print them.
"""

from twistedetcd.conventions.numbers import (
    NANOSECONDS_BY_UNIT,
    DurationError,
    parse_duration_nanoseconds,
    parse_integer,
)
from twistedetcd.raft.describe import quoted as quoted_bytes

INT64_RANGE = range(-(1 << 63), 1 << 63)
UINT64_RANGE = range(1 << 64)
_TRUE_SPELLINGS = frozenset({"1", "t", "T", "TRUE", "true", "True"})
_FALSE_SPELLINGS = frozenset({"0", "f", "F", "FALSE", "false", "False"})


def quoted(text: str) -> str:
    """Quote text like Go's ``%q``, treating surrogate escapes as the invalid UTF-8 bytes they represent."""
    return quoted_bytes(text.encode("utf-8", "surrogateescape"))


def printable(text: str) -> str:
    """Quote text, such as a member's name, if it could forge a line or control a terminal."""
    return text if text.isprintable() else quoted(text)


def parse_int(text: str, base: int = 10, allowed: range = INT64_RANGE) -> int:
    """
    Parse an integer in Go syntax.

    Args:
        text: The text to parse.
        base: 10, 16, or 0 to infer the base from a prefix such as ``0x``.
        allowed: The valid range: `INT64_RANGE`, or `UINT64_RANGE`, which also forbids a sign.

    Raises:
        ValueError: The text is malformed or out of range.
    """
    function = "ParseInt" if allowed.start < 0 else "ParseUint"
    number = parse_integer(text, base)
    if number is None or (allowed.start >= 0 and text[0] in "+-"):
        raise ValueError(f"strconv.{function}: parsing {quoted(text)}: invalid syntax")
    if number not in allowed:
        raise ValueError(f"strconv.{function}: parsing {quoted(text)}: value out of range")
    return number


def parse_bool(text: str) -> bool:
    """
    Parse a boolean in Go syntax, such as ``true``, ``F`` or ``1``.

    Raises:
        ValueError: The text is not a boolean.
    """
    if text not in _TRUE_SPELLINGS | _FALSE_SPELLINGS:
        raise ValueError(f"strconv.ParseBool: parsing {quoted(text)}: invalid syntax")
    return text in _TRUE_SPELLINGS


def parse_duration(text: str) -> float:
    """
    Parse a duration such as ``5s`` or ``1m30s``, and return it in seconds.

    Raises:
        ValueError: The text is malformed or out of range.
    """
    try:
        nanoseconds = parse_duration_nanoseconds(text)
    except DurationError as error:
        problem = {None: "invalid", "": "missing unit in"}.get(error.unit)
        problem = problem or f"unknown unit {quoted(str(error.unit))} in"
        raise ValueError(f"time: {problem} duration {quoted(text)}") from error
    if nanoseconds not in INT64_RANGE:
        raise ValueError(f"time: invalid duration {quoted(text)}")
    return nanoseconds / 10**9


def format_duration(seconds: float) -> str:
    """Format a duration as Go does: ``1m30s``, ``2.5s``, ``3.70328ms``."""
    nanoseconds = round(seconds * 10**9)
    for unit in ("ns", "µs", "ms"):
        if 0 < nanoseconds < 1000 * NANOSECONDS_BY_UNIT[unit]:
            return f"{_format_quotient_as_decimal(nanoseconds, NANOSECONDS_BY_UNIT[unit])}{unit}"
    minutes, rest = divmod(nanoseconds, NANOSECONDS_BY_UNIT["m"])
    hours, minutes = divmod(minutes, 60)
    text = f"{hours}h{minutes}m" if hours else f"{minutes}m" if minutes else ""
    return f"{text}{_format_quotient_as_decimal(rest, NANOSECONDS_BY_UNIT['s'])}s"


def _format_quotient_as_decimal(number: int, unit: int) -> str:
    whole, rest = divmod(number, unit)
    decimals = str(unit + rest)[1:].rstrip("0")
    return f"{whole}.{decimals}" if decimals else str(whole)
