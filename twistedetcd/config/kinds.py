"""
The value types of server flags, and their parsers.

The command line, environment variables and the configuration file all use these, so they accept one syntax.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from fractions import Fraction
from urllib.parse import SplitResult, urlsplit

from twistedetcd.conventions.numbers import parse_duration_nanoseconds, parse_integer

type FlagValue = str | int | bool | tuple[str, ...]
"""A parsed flag value.  Durations are integer nanoseconds."""

INT64_MAX = 2**63 - 1
UINT64_MAX = 2**64 - 1
UINT32_MAX = 2**32 - 1

LIST_ANNOTATION = "str | Iterable[str]"
"""The type of a keyword argument whose flag takes comma-separated values."""

_DECIMAL_NUMBER_PATTERN = re.compile(r"[+-]?([0-9]{1,20})(\.[0-9]{1,20})?([eE]\+?([0-9]{1,2}))?", re.ASCII)
_URL_SCHEMES = ("http", "https", "unix", "unixs")
_TRUE_SPELLINGS = frozenset({"1", "t", "true", "y", "yes", "on"})
_FALSE_SPELLINGS = frozenset({"0", "f", "false", "n", "no", "off"})


@dataclass(frozen=True, slots=True)
class ValueType:
    """
    The type of a server flag's value.

    Attributes:
        placeholder: The placeholder for a value in the help text.
        parse: Converts text to a value, or raises `ValueError` with the reason.
        is_switch: Whether the flag means true when given without a value.
        config_field_suffix: The suffix of the field's name in `Config`.
        is_text: Whether the value is a free-form string, in which surrounding whitespace is kept.
        is_list: Whether the configuration file may give the value as a YAML list.
        is_signed: Whether negative numbers are allowed.
        annotation: The type of the flag's keyword argument, as source text for ``options.py``.
    """

    placeholder: str
    parse: Callable[[str], FlagValue]
    is_switch: bool = False
    config_field_suffix: str = ""
    is_text: bool = False
    is_list: bool = False
    is_signed: bool = False
    annotation: str = "str"


def parse_lenient_bool(text: str) -> bool:
    """Parse a boolean such as ``true``, ``no``, ``on`` or ``0``, ignoring case, or raise `ValueError`."""
    word = text.lower()
    if word in _TRUE_SPELLINGS:
        return True
    if word in _FALSE_SPELLINGS:
        return False
    raise ValueError("must be true or false")


def _parse_whole_number(text: str) -> int:
    """
    Parse an integer in Go syntax (``0x10``, ``1_000``, octal ``010``) or as ``1e5`` or ``7.0``.

    Raises:
        ValueError: The text is not an integer.
    """
    if (exact := parse_integer(text)) is not None:
        return exact
    number = (
        Fraction(text)
        if _DECIMAL_NUMBER_PATTERN.fullmatch(text) and not text.lstrip("+-").startswith("0")
        else None
    )
    if number is None or number.denominator != 1:
        raise ValueError("must be an integer")
    return int(number)


def make_integer_type(minimum: int, maximum: int, config_field_suffix: str = "") -> ValueType:
    """Return the value type for integers from ``minimum`` to ``maximum`` inclusive."""

    def parse(text: str) -> FlagValue:
        number = _parse_whole_number(text)
        if not minimum <= number <= maximum:
            raise ValueError(f"must be between {minimum} and {maximum}")
        return number

    return ValueType("N", parse, config_field_suffix=config_field_suffix, annotation="int")


def parse_duration(text: str) -> int:
    """
    Parse a duration such as ``1h``, ``1m30s``, ``1.5s`` or ``0``, and return it in nanoseconds.

    Raises:
        ValueError: The text is malformed, or the duration exceeds 292 years.
    """
    nanoseconds = parse_duration_nanoseconds(text)
    if abs(nanoseconds) > INT64_MAX:
        raise ValueError("must be a duration of at most 292 years")
    return nanoseconds


def _parse_list(text: str) -> FlagValue:
    return tuple(text.split(",")) if text else ()


def parse_url(text: str) -> SplitResult:
    """
    Parse and validate a client or peer URL.

    Raises:
        ValueError: The URL is neither ``http(s)://host:port`` nor ``unix(s)://path``.
    """
    url = urlsplit(text)
    shown = text.replace("\n", "\\n")  # It may come from a client, and a logged exception keeps its newlines.
    if url.scheme not in _URL_SCHEMES:
        raise ValueError(f"URL scheme must be http, https, unix, or unixs: {shown}")
    if url.scheme in ("http", "https"):
        try:
            complete = url.port is not None
        except ValueError:
            complete = False
        if not complete:
            raise ValueError(f'URL address does not have the form "host:port": {shown}')
        if url.path or url.query or url.fragment:
            raise ValueError(f"URL must not contain a path: {shown}")
    elif not url.netloc + url.path:
        raise ValueError(f"URL of a Unix socket must have a path: {shown}")
    return url


def normalize_url(text: str) -> str:
    """
    Return a client or peer URL in the normalized form used for comparison and storage.

    Raises:
        ValueError: The URL is invalid.
    """
    url = parse_url(text)
    return f"{url.scheme}://{url.netloc}{url.path}"  # `geturl` drops the slashes of unix://


def parse_urls(text: str) -> tuple[str, ...]:
    """
    Parse comma-separated URLs, and return them sorted and deduplicated, as etcd stores them.

    Raises:
        ValueError: A URL is invalid.
    """
    return tuple(sorted({normalize_url(url.strip()) for url in text.split(",")}))


def make_choice_type(*words: str) -> ValueType:
    """Return the value type for a case-insensitive choice among ``words``."""

    def parse(text: str) -> FlagValue:
        if text.lower() not in words:
            raise ValueError(f"must be one of {', '.join(words)}")
        return text.lower()

    return ValueType("|".join(words), parse)


STRING_TYPE = ValueType("TEXT", str, is_text=True)
PATH_TYPE = ValueType("TEXT", str, is_text=True, annotation="str | PathLike[str]")
BOOL_TYPE = ValueType("true|false", parse_lenient_bool, is_switch=True, annotation="bool")
INT_TYPE = make_integer_type(-INT64_MAX - 1, INT64_MAX)
UINT_TYPE = make_integer_type(0, UINT64_MAX)
UINT32_TYPE = make_integer_type(0, UINT32_MAX)
MILLISECONDS_TYPE = make_integer_type(0, UINT64_MAX, config_field_suffix="_ms")
DURATION_TYPE = ValueType(
    "DURATION", parse_duration, config_field_suffix="_seconds", annotation="str | timedelta"
)
LIST_TYPE = ValueType("A,B", _parse_list, is_list=True, annotation=LIST_ANNOTATION)
URLS_TYPE = ValueType("URL,URL", parse_urls, is_list=True, annotation=LIST_ANNOTATION)
IGNORED_FLAG_TYPE = ValueType("TEXT", str, is_switch=True, is_text=True)
