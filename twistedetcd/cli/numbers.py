"""
Parsing of integers, booleans and durations, compatible with Go's ``strconv`` and ``time`` packages.

The error messages match Go's exactly, because etcd's tools print them.
"""

from __future__ import annotations

import re
from fractions import Fraction

from twistedetcd.raft.describe import quoted as quoted_bytes

INT64 = range(-(1 << 63), 1 << 63)
UINT64 = range(1 << 64)
_DIGITS = {
    0: re.compile(r"0[xX]_?[0-9a-fA-F]+(_[0-9a-fA-F]+)*|0[bB]_?[01]+(_[01]+)*|0[oO]?_?[0-7]+(_[0-7]+)*"
                  r"|[1-9][0-9]*(_[0-9]+)*|0", re.ASCII),
    10: re.compile(r"[0-9]+", re.ASCII),
    16: re.compile(r"[0-9a-fA-F]+", re.ASCII),
}  # fmt: skip
_TRUE = frozenset({"1", "t", "T", "TRUE", "true", "True"})
_FALSE = frozenset({"0", "f", "F", "FALSE", "false", "False"})
_NANOSECONDS = {
    "ns": 1,
    "us": 10**3,
    "µs": 10**3,
    "μs": 10**3,
    "ms": 10**6,
    "s": 10**9,
    "m": 60 * 10**9,
    "h": 3600 * 10**9,
}
_PART = re.compile(r"([0-9]*)(\.?)([0-9]*)([^0-9.]*)", re.ASCII)


def quoted(text: str) -> str:
    """Quote text like Go's ``%q``, treating surrogate escapes as the invalid UTF-8 bytes they represent."""
    return quoted_bytes(text.encode("utf-8", "surrogateescape"))


def parse_int(text: str, base: int = 10, allowed: range = INT64) -> int:
    """
    Parse an integer in Go syntax.

    Args:
        text: The text to parse.
        base: 10, 16, or 0 to infer the base from a prefix such as ``0x``.
        allowed: The valid range: `INT64`, or `UINT64`, which also forbids a sign.

    Raises:
        ValueError: The text is malformed or out of range.
    """
    function = "ParseInt" if allowed.start < 0 else "ParseUint"
    digits = text[1:] if allowed.start < 0 and text[:1] in ("+", "-") else text
    if not _DIGITS[base].fullmatch(digits):
        raise ValueError(f"strconv.{function}: parsing {quoted(text)}: invalid syntax")
    is_octal = base == 0 and digits[:1] == "0" and digits.replace("_", "").isdecimal()
    number = int(digits, 8 if is_octal else base)
    if text[:1] == "-":
        number = -number
    if number not in allowed:
        raise ValueError(f"strconv.{function}: parsing {quoted(text)}: value out of range")
    return number


def parse_bool(text: str) -> bool:
    """
    Parse a boolean in Go syntax, such as ``true``, ``F`` or ``1``.

    Raises:
        ValueError: The text is not a boolean.
    """
    if text not in _TRUE | _FALSE:
        raise ValueError(f"strconv.ParseBool: parsing {quoted(text)}: invalid syntax")
    return text in _TRUE


def parse_duration(text: str) -> float:
    """
    Parse a duration such as ``5s`` or ``1m30s``, and return it in seconds.

    Raises:
        ValueError: The text is malformed or out of range.
    """
    rest = text[1:] if text[:1] in ("+", "-") else text
    if rest == "0":
        return 0.0
    if not rest:
        raise ValueError(f"time: invalid duration {quoted(text)}")
    total = Fraction(0)
    while rest:
        part = _PART.match(rest)
        assert part is not None, "every part of the pattern may be empty"
        whole, point, decimals, unit = part.groups()
        if not whole + decimals:
            raise ValueError(f"time: invalid duration {quoted(text)}")
        if not unit:
            raise ValueError(f"time: missing unit in duration {quoted(text)}")
        if unit not in _NANOSECONDS:
            raise ValueError(f"time: unknown unit {quoted(unit)} in duration {quoted(text)}")
        total += Fraction(f"{whole or 0}{point}{decimals or (0 if point else '')}") * _NANOSECONDS[unit]
        rest = rest[part.end() :]
    if int(total) not in INT64:
        raise ValueError(f"time: invalid duration {quoted(text)}")
    seconds = float(total / 10**9)
    return -seconds if text[0] == "-" else seconds


def duration_text(seconds: float) -> str:
    """Format a duration as Go does: ``1m30s``, ``2.5s``, ``3.70328ms``."""
    nanoseconds = round(seconds * 10**9)
    for unit in ("ns", "µs", "ms"):
        if 0 < nanoseconds < 1000 * _NANOSECONDS[unit]:
            return f"{_shortest(nanoseconds, _NANOSECONDS[unit])}{unit}"
    minutes, rest = divmod(nanoseconds, _NANOSECONDS["m"])
    hours, minutes = divmod(minutes, 60)
    text = f"{hours}h{minutes}m" if hours else f"{minutes}m" if minutes else ""
    return f"{text}{_shortest(rest, _NANOSECONDS['s'])}s"


def _shortest(number: int, unit: int) -> str:
    whole, rest = divmod(number, unit)
    decimals = str(unit + rest)[1:].rstrip("0")
    return f"{whole}.{decimals}" if decimals else str(whole)
