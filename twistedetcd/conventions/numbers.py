"""Go's syntax for integers and durations, shared by the server's flags and the command-line tools."""

import re
from fractions import Fraction

NANOSECONDS_BY_UNIT = {"ns": 1, "us": 10**3, "µs": 10**3, "μs": 10**3, "ms": 10**6}
NANOSECONDS_BY_UNIT |= {"s": 10**9, "m": 60 * 10**9, "h": 3600 * 10**9}
_DIGIT_PATTERNS_BY_BASE = {
    0: "0[xX](_?[0-9a-fA-F])+|0[bB](_?[01])+|0[oO]?(_?[0-7])+|[1-9](_?[0-9])*|0",
    10: "[0-9]+",
    16: "[0-9a-fA-F]+",
}


class DurationError(ValueError):
    """A malformed duration.  ``unit`` is the unknown or empty unit, or ``None`` if a number is missing."""

    def __init__(self, unit: str | None) -> None:
        super().__init__("must be a duration, such as 100ms, 5s or 1h")
        self.unit = unit


def parse_integer(text: str, base: int = 0) -> int | None:
    """Parse an integer in base 10, 16, or 0 (``0x10``, ``1_000``, octal ``010``); ``None`` if malformed."""
    if not re.fullmatch(f"[+-]?({_DIGIT_PATTERNS_BY_BASE[base]})", text):
        return None
    return int(text, 8 if base == 0 and re.match("[+-]?0[0-7_]", text) else base)


def parse_duration_nanoseconds(text: str) -> int:
    """Parse a duration such as ``1m30s``, ``1.5s`` or ``0``, or raise `DurationError`."""
    unsigned = text[1:] if text[:1] in ("+", "-") else text
    if unsigned == "0":
        return 0
    total = 0
    for number, unit in re.findall(r"(?!\Z)([0-9]*\.?[0-9]*)([^0-9.]*)", unsigned) or [("", "")]:
        if not number.strip("."):
            raise DurationError(None)
        if unit not in NANOSECONDS_BY_UNIT:
            raise DurationError(unit)
        total += int(Fraction(number) * NANOSECONDS_BY_UNIT[unit])
    return -total if text[0] == "-" else total
