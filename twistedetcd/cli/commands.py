"""Command definitions and lookup, shared by ``twistedetcdctl`` and ``twistedetcdutl``."""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine, Mapping, Sequence
from typing import Any, NamedTuple

from twistedetcd.cli.errors import CommandError
from twistedetcd.cli.flags import SWITCH, Flag

PROGRAM = "{program}"
"""Placeholder for the program name in help and error texts."""
HELP = Flag("help", SWITCH, "false", "Show this command's full help", "h")


class Command(NamedTuple):
    """
    A command, or a group of subcommands.

    Attributes:
        name: The full name, such as ``lease grant``.
        words: The positional arguments, as shown in the usage line.
        about: A one-line summary.
        run: The handler, called with its program's invocation object; ``None`` for a group.
        flags: Flags in addition to the global ones.  Subcommands inherit their group's flags.
        description: Further explanation, shown by ``--help``.
        example: A sample command line without the program name, shown by ``--help``; empty for a group.
    """

    name: str
    words: str
    about: str
    run: Callable[[Any], Coroutine[Any, Any, None] | str | None] | None = None
    flags: tuple[Flag, ...] = ()
    description: str = ""
    example: str = ""


class Tool(NamedTuple):
    """
    The commands of one program.

    Attributes:
        about: A one-line summary of the program.
        flags: The global flags.
        words: The top-level commands, in the order in which they are suggested for a mistyped one.
        load: Returns commands that include a given top-level command and its subcommands.
        leading: Boolean flags of single commands that may also precede the command name.
    """

    about: str
    flags: tuple[Flag, ...]
    words: Collection[str]
    load: Callable[[str], Sequence[Command]]
    leading: tuple[Flag, ...] = ()

    def group(self, word: str) -> Mapping[str, Command]:
        """Return a top-level command and its subcommands, keyed by full name."""
        return {one.name: one for one in self.load(word) if one.name.partition(" ")[0] == word}

    def commands(self) -> list[Command]:
        """Return all commands and groups in alphabetical order."""
        return sorted(one for word in self.words for one in self.group(word).values())


class Found(NamedTuple):
    """
    The result of looking up the command in a command line.

    Attributes:
        command: The matching command or group.  Its name is empty if the line names none.
        inherited: The group's flags and the global flags.
        rest: The command line without the command name.
    """

    command: Command
    inherited: tuple[Flag, ...]
    rest: Sequence[str]

    @property
    def flags(self) -> tuple[Flag, ...]:
        """All flags that the command accepts."""
        return (*self.command.flags, HELP, *self.inherited)


def find(tool: Tool, line: Sequence[str]) -> Found:
    """
    Find the command that a command line names, accepting unambiguous abbreviations.

    Raises:
        CommandError: The command is unknown.
    """
    rest = list(line)
    at = _first_word(rest, (HELP, *tool.flags, *tool.leading))
    if at is None:
        return Found(Command("", "", tool.about), tool.flags, rest)
    word = complete(rest.pop(at), tool.words)
    if word not in tool.words:
        raise CommandError(_unknown(word, tool.words))
    commands = tool.group(word)
    command = commands[word]
    found = Found(command, tool.flags, rest)
    at = _first_word(rest, (*found.flags, *tool.leading))
    if at is None or command.run is not None:
        return found
    name = complete(f"{word} {rest[at]}", commands)
    if name not in commands:
        return found
    return Found(commands[name], (*command.flags, *tool.flags), rest[:at] + rest[at + 1 :])


def _first_word(line: Sequence[str], flags: Sequence[Flag]) -> int | None:
    """Return the index of the first argument that is neither a flag nor a flag's value."""
    switches = {f"--{flag.name}" for flag in flags if flag.kind.is_switch}
    switches |= {f"-{flag.short}" for flag in flags if flag.kind.is_switch}
    at = 0
    while at < len(line):
        word = line[at]
        if word == "--":
            return None
        if word and not word.startswith("-"):
            return at
        # An unknown flag is assumed to take a value.
        needs_value = word.startswith("--") or len(word) == 2
        at += 2 if needs_value and "=" not in word and word not in switches else 1
    return None


def complete(word: str, names: Collection[str]) -> str:
    """Expand ``word`` to the only name that starts with it; otherwise return it unchanged."""
    longer = [name for name in names if name.startswith(word)]
    return longer[0] if len(longer) == 1 and word not in names else word


def _unknown(word: str, names: Collection[str]) -> str:
    near = [name for name in names if name.startswith(word.lower()) or _distance(word, name) <= 2]
    hint = "".join(f"\t{name}\n" for name in near)
    hint = f"\n\nDid you mean this?\n{hint}" if near else ""
    return f'unknown command "{word}" for "{PROGRAM}"{hint}\nRun \'{PROGRAM} --help\' for usage.'


def _distance(one: str, other: str) -> int:
    """Return the Levenshtein edit distance between two words."""
    row = list(range(len(other) + 1))
    for number, letter in enumerate(one.lower(), 1):
        before, row[0] = row[0], number
        for at, another in enumerate(other, 1):
            before, row[at] = row[at], min(row[at] + 1, row[at - 1] + 1, before + (letter != another))
    return row[-1]
