"""
The console script ``twistedetcdutl``.

Flags may stand anywhere, as with ``etcdutl``.  Results go to stdout, errors to stderr, each in one line.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Mapping, Sequence
from typing import Any

from twistedetcd.cli.flags import TEXT, Flag, Kind, MisuseError, parse_flags
from twistedetcd.cli.progress import progress
from twistedetcd.cli.utl.commands import (
    BAD_ARGUMENTS,
    COMMANDS,
    Arguments,
    BadArgumentsError,
    Command,
    Option,
)
from twistedetcd.cli.utl.printing import FORMATS
from twistedetcd.errors import EtcdError, MemberError

UNSUPPORTED = 4
_ONE_HYPHEN = re.compile("-[a-vx-z][a-z]")


def main() -> None:
    """Carry out the command line."""
    sys.exit(run(sys.argv[1:]))


def run(line: Sequence[str]) -> int:
    """
    Carry out a command.

    Args:
        line: What follows the program's name.

    Returns:
        The exit status.
    """
    try:
        words, given = parse_flags(_with_two_hyphens(line), _flags())
        command, name, rest = _find(words)
        if command is None or "help" in given:
            print(_usage(name, command))
            return 0
        form = given.pop("write-out", "simple")
        flags = _read_flags(command.options, given)
        if form not in FORMATS or (form != "simple" and not command.has_formats):
            return _refuse("unsupported output format", UNSUPPORTED)
        text = command.run(Arguments(rest, flags, form, progress()))
    except BadArgumentsError as error:
        return _refuse(str(error), BAD_ARGUMENTS)
    except EtcdError as error:
        return _refuse(error.message.removeprefix("etcdserver: "), 1)
    except (MemberError, MisuseError, ValueError) as error:
        return _refuse(str(error), 1)
    except OSError as error:
        place = f"{error.filename}: " if error.filename else ""
        return _refuse(f"{place}{error.strerror or error}", 1)
    except KeyboardInterrupt:
        return _refuse("interrupted; nothing has changed", 130)
    if text:
        print(text)
    return 0


def _refuse(reason: str, status: int) -> int:
    print(f"Error: {reason}", file=sys.stderr)
    return status


def _flags() -> list[Flag]:
    """Those of all commands, for they may stand before the command; their values remain text for now."""
    options = {name: one for command in COMMANDS.values() for name, one in command.options.items()}
    flags = [Flag(name, Kind(str, one.kind.is_switch), "", one.help) for name, one in options.items()]
    return [
        *flags,
        Flag("write-out", TEXT, "", "", "w"),
        Flag("help", Kind(str, is_switch=True), "", "", "h"),
    ]


def _with_two_hyphens(line: Sequence[str]) -> list[str]:
    """One hyphen before a name does as well, as with the server's flags."""
    return [f"-{word}" if _ONE_HYPHEN.match(word) else word for word in line]


def _find(words: Sequence[str]) -> tuple[Command | None, str, Sequence[str]]:
    """The command that words begin with; none for a group, or for nothing at all."""
    for length in (2, 1):
        name = " ".join(words[:length])
        if len(words) >= length and name in COMMANDS:
            return COMMANDS[name], name, words[length:]
    group = words[0] if words else ""
    if len(words) > 1 or (group and not any(name.startswith(f"{group} ") for name in COMMANDS)):
        raise ValueError(f'unknown command "{" ".join(words)}" for "twistedetcdutl"')
    return None, group, ()


def _read_flags(options: Mapping[str, Option], given: Mapping[str, str | None]) -> dict[str, Any]:
    for name in given:
        if name not in options:
            raise ValueError(f"unknown flag: --{name}")
    missing = [f'"{name}"' for name, option in options.items() if option.required and not given.get(name)]
    if missing:
        raise ValueError(f"required flag(s) {', '.join(missing)} not set")
    flags = {}
    for name, option in options.items():
        text = given.get(name)
        try:
            flags[name] = option.kind.parse(option.default if text is None else text)
        except ValueError as error:
            raise ValueError(f'invalid argument "{text}" for "--{name}" flag: {error}') from error
    return flags


def _usage(name: str, command: Command | None) -> str:
    if command is None:
        shown = {one: about for one, about in COMMANDS.items() if one.startswith(name)}
        lines = ["Usage: twistedetcdutl COMMAND [flags]", ""]
        return "\n".join([*lines, *(f"  {one:18}{about.about}" for one, about in shown.items())])
    words = " ".join(filter(None, ("Usage: twistedetcdutl", name, command.words, "[flags]")))
    lines = [words, "", f"{command.about}.", ""]
    for flag, option in command.options.items():
        default = f" (default '{option.default}')" if option.default not in ("", "0", "false") else ""
        lines += [f"  --{flag}={option.kind.word}", f"      {option.help}{default}"]
    if command.has_formats:
        lines.append(f"  -w, --write-out={'|'.join(FORMATS)}")
    return "\n".join(lines)
