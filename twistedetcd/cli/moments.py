"""Parsing of flags that name a point in a store's history."""

import re
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone, tzinfo

from twistedetcd.cli.errors import bad_arguments_error
from twistedetcd.cli.numbers import parse_duration, parse_int, quoted

_SECONDS_BY_UNIT = {
    name: seconds
    for names, seconds in (
        ("ms", 0.001),
        ("s sec secs second seconds", 1),
        ("m min mins minute minutes", 60),
        ("h hr hrs hour hours", 3600),
        ("d day days", 86_400),
        ("w week weeks", 604_800),
    )
    for name in names.split()
}
_AGE_TERM = r"(\d+(?:\.\d+)?) *([a-z]+) *"
_UTC_SUFFIX = re.compile(r"(.*?) *(?:UTC|GMT)(?:([+-])(\d\d?)(?::?(\d\d))?)?", re.IGNORECASE)
_YESTERDAY_AGE_MAX = timedelta(hours=18)
"""A time of day that is just ahead is more likely a mistake, such as the wrong zone, than yesterday's."""


def parse_age_seconds(given: str) -> float:
    """Parse a duration such as ``1h30m``, ``1d``, ``5min`` or ``5m ago``, or raise `ValueError`."""
    text = given.strip().removesuffix("ago")
    terms = re.findall(_AGE_TERM, text) if re.fullmatch(f"(?:{_AGE_TERM})+", text) else []
    if terms and all(unit in _SECONDS_BY_UNIT for _, unit in terms):
        seconds = sum(float(number) * _SECONDS_BY_UNIT[unit] for number, unit in terms)
        return parse_duration(f"{seconds:f}s")  # checks the range
    return parse_duration(given)


def parse_revision_or_time(given: str, flag: str, now: datetime | None = None) -> int | timedelta | datetime:
    """Parse a revision, an age, a timestamp or a time of day.  Without a zone, a time is local."""
    text = given.strip()
    with suppress(ValueError, OverflowError):
        if text.isdecimal():
            return parse_int(text, allowed=range(1, 2**63))
        if text[:1].isdecimal():
            with suppress(ValueError):
                return timedelta(seconds=parse_age_seconds(text))
        text, zone = _split_zone_name(text)
        if not re.match(r"\d\d?:", text):
            return _parse_timestamp(text, zone)
        return _parse_time_of_day(text, zone, now or datetime.now(UTC), flag)
    expected = f"--{flag} needs a revision (42), an age (5m) or a timestamp (14:30, 2026-03-01T12:00:00Z)"
    raise bad_arguments_error(f"{expected}, not {quoted(given)}" if given else expected)


def _split_zone_name(text: str) -> tuple[str, tzinfo | None]:
    """Split off a trailing ``UTC``, ``UTC+2`` or name of the local zone.  Other names are ambiguous."""
    if match := _UTC_SUFFIX.fullmatch(text):
        offset = timedelta(hours=int(match[3] or 0), minutes=int(match[4] or 0))
        return match[1], timezone(-offset if match[2] == "-" else offset)
    rest, _, name = text.rpartition(" ")
    for local_name, seconds_west in zip(time.tzname, (time.timezone, time.altzone), strict=True):
        if name == local_name:
            return rest, timezone(timedelta(seconds=-seconds_west))
    return text, None


def _parse_timestamp(text: str, zone: tzinfo | None) -> datetime:
    parsed = datetime.fromisoformat(re.sub(r" +(?=[+-]\d|Z)", "", text.upper()))
    if parsed.tzinfo is None:
        parsed = parsed.replace(tzinfo=zone)
    elif zone is not None and parsed.utcoffset() != zone.utcoffset(None):
        raise ValueError("the offset contradicts the zone")
    return parsed.astimezone()


def _parse_time_of_day(text: str, zone: tzinfo | None, now: datetime, flag: str) -> datetime:
    clock = text if text.index(":") == 2 else f"0{text}"
    # In some zone, the date is a day ahead of or behind that in UTC.
    days = (now.date() + timedelta(days=offset) for offset in (1, 0, -1, -2))
    latest = next(moment for day in days if (moment := _parse_timestamp(f"{day}T{clock}", zone)) <= now)
    if now - latest > _YESTERDAY_AGE_MAX and latest.astimezone(zone).date() != now.astimezone(zone).date():
        raise bad_arguments_error(
            f"--{flag}={text} is in the future; check the time zone, or add the date if you mean yesterday"
        )
    return latest
