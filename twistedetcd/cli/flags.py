"""
Flag parsing with the syntax and error messages of Go's ``pflag``, which etcd's tools use.

``--name=value``, ``--name value`` and ``-n value`` may appear anywhere among the positional arguments.  A
boolean flag takes a value only after ``=``.  Everything after ``--`` is positional.
"""

import csv
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from twistedetcd.cli.numbers import UINT64_RANGE, parse_bool, parse_duration, parse_int, quoted


class CommandLineError(Exception):
    """An invalid command line, for which the program prints the usage screen."""


class FlagValueType(NamedTuple):
    """
    The type of a flag's value.

    Attributes:
        parse: Converts text to a value, or raises `ValueError`.
        is_switch: Whether the flag means true when given without a value.
        is_repeatable: Whether repeating the flag appends to its value instead of replacing it.
    """

    parse: Callable[[str], Any]
    is_switch: bool = False
    is_repeatable: bool = False


def parse_list(text: str) -> tuple[str, ...]:
    """Split a list as CSV, like ``pflag``, and drop the empty items that a trailing comma leaves."""
    try:
        items = [item for row in csv.reader(text.splitlines(), strict=True) for item in row]
    except csv.Error:
        # An invalid environment variable would be ignored, and the command sent to the default endpoint.
        # With its stray quote, the item is rejected when it is used.
        items = text.split(",")
    return tuple(filter(None, map(str.strip, items)))


TEXT_TYPE = FlagValueType(str)
SWITCH_TYPE = FlagValueType(parse_bool, is_switch=True)
INT_TYPE = FlagValueType(lambda text: parse_int(text, 0))
UINT_TYPE = FlagValueType(lambda text: parse_int(text, 0, UINT64_RANGE))
DURATION_TYPE = FlagValueType(parse_duration)
LIST_TYPE = FlagValueType(parse_list, is_repeatable=True)


class Flag(NamedTuple):
    """
    The definition of a command-line flag.

    Attributes:
        name: The long name, without leading hyphens.
        kind: The value type.
        default: The default value in command-line syntax.
        summary: The help text.
        short_name: The one-letter alias, if any.
        is_newer_than_etcd_3_6: If true, the flag is listed only by ``--help``.
    """

    name: str
    kind: FlagValueType
    default: str
    summary: str
    short_name: str = ""
    is_newer_than_etcd_3_6: bool = False

    @property
    def display_name(self) -> str:
        """The flag's name as shown in error messages."""
        return f"-{self.short_name}, --{self.name}" if self.short_name else f"--{self.name}"

    @property
    def default_value(self) -> Any:
        """The flag's parsed default value."""
        return self.kind.parse(self.default)

    def parse_value(self, text: str) -> Any:
        """
        Parse a value for this flag.

        Raises:
            CommandLineError: The value is invalid.
        """
        try:
            return self.kind.parse(text)
        except ValueError as error:
            argument = "argument" if "@" in text else f"argument {quoted(text)}"  # as in user:password@host
            reason = f"invalid {argument} for {quoted(self.display_name)} flag: {error}"
            raise CommandLineError(reason) from error


def parse_flags(line: Sequence[str], flags: Iterable[Flag]) -> tuple[list[str], dict[str, Any]]:
    """
    Split a command line into positional arguments and flag values.

    Returns:
        The positional arguments, and the values of the given flags by name.

    Raises:
        CommandLineError: A flag is unknown, or its value is missing or invalid.
    """
    names = {flag.name: flag for flag in flags}
    by_short_name = {flag.short_name: flag for flag in names.values() if flag.short_name}
    words: list[str] = []
    given: dict[str, Any] = {}
    rest = list(line)
    while rest:
        word = rest.pop(0)
        if word == "--":
            return words + rest, given
        if word.startswith("--"):
            _parse_long_flag(word, rest, names, given)
        elif word.startswith("-") and word != "-":
            _parse_short_flag(word, rest, by_short_name, given)
        else:
            words.append(word)
    return words, given


def normalize_long_flags(line: Sequence[str]) -> list[str]:
    """Rewrite the server's ``-name`` syntax to ``--name``, except for ``-w``, as in ``-wjson``."""
    return [f"-{word}" if re.match("-[a-vx-z][a-z]", word) else word for word in line]


def _parse_long_flag(word: str, rest: list[str], names: Mapping[str, Flag], given: dict[str, Any]) -> None:
    name, equals, text = word[2:].partition("=")
    if not name or name.startswith("-"):
        raise CommandLineError(f"bad flag syntax: {word}")
    flag = names.get(name)
    if flag is None:
        hint = "; use the command 'version', without hyphens" if name == "version" else ""
        raise CommandLineError(f"unknown flag: --{name}{hint}")
    if not equals and not flag.kind.is_switch and not rest:
        raise CommandLineError(f"flag needs an argument: --{name}")
    _store_flag_value(flag, text if equals else "true" if flag.kind.is_switch else rest.pop(0), given)


def _parse_short_flag(
    word: str, rest: list[str], by_short_name: Mapping[str, Flag], given: dict[str, Any]
) -> None:
    """Parse a short flag: ``-w json``, ``-wjson``, ``-w=json``, or combined booleans such as ``-il``."""
    remaining = word[1:]
    while remaining:
        letter, remaining = remaining[0], remaining[1:]
        flag = by_short_name.get(letter)
        if flag is None:
            raise CommandLineError(f"unknown shorthand flag: '{letter}' in -{letter}{remaining}")
        if len(remaining) > 1 and remaining[0] == "=":
            text, remaining = remaining[1:], ""
        elif flag.kind.is_switch:
            text = "true"
        elif remaining:
            text, remaining = remaining, ""
        elif rest:
            text = rest.pop(0)
        else:
            raise CommandLineError(f"flag needs an argument: '{letter}' in -{letter}")
        _store_flag_value(flag, text, given)


def _store_flag_value(flag: Flag, text: str, given: dict[str, Any]) -> None:
    value = flag.parse_value(text)
    given[flag.name] = given[flag.name] + value if flag.kind.is_repeatable and flag.name in given else value
