"""The command registry, and lookup of the command that a command line names."""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine, Iterator, Mapping, Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Any, NamedTuple

from twistedetcd.cli.ctl.errors import CommandError
from twistedetcd.cli.ctl.globals import GLOBAL_FLAGS
from twistedetcd.cli.flags import SWITCH, Flag

if TYPE_CHECKING:
    from twistedetcd.cli.ctl.invocation import Invocation


class Command(NamedTuple):
    """
    A command, or a group of subcommands.

    Attributes:
        name: The full name, such as ``lease grant``.
        words: The positional arguments, as shown in the usage line.
        about: A one-line summary.
        run: The handler; ``None`` for a group.
        flags: Flags in addition to the global ones.  Subcommands inherit their group's flags.
        description: Further explanation, shown by ``--help``.
        example: A sample command line without the program name, shown by ``--help``; empty for a group.
    """

    name: str
    words: str
    about: str
    run: Callable[[Invocation], Coroutine[Any, Any, None] | None] | None = None
    flags: tuple[Flag, ...] = ()
    description: str = ""
    example: str = ""


MODULES: Mapping[str, str] = {
    "get": "keys",
    "put": "keys",
    "del": "keys",
    "txn": "txn",
    "compaction": "keys",
    "alarm": "maintenance",
    "defrag": "endpoints",
    "endpoint": "endpoints",
    "move-leader": "members",
    "watch": "watch",
    "version": "completion",
    "lease": "leases",
    "member": "members",
    "snapshot": "maintenance",
    "make-mirror": "mirror",
    "lock": "locks",
    "elect": "locks",
    "auth": "users",
    "user": "users",
    "role": "roles",
    "check": "check",
    "completion": "completion",
    "downgrade": "maintenance",
    "help": "completion",
}
"""The module that defines each top-level command, so that only the invoked one is imported.

The order determines the suggestions for a mistyped command, and matches etcdctl's.
"""


def group(word: str) -> Mapping[str, Command]:
    """Return a top-level command from `MODULES` and its subcommands, keyed by full name."""
    module = import_module(f"twistedetcd.cli.ctl.{MODULES[word]}")
    return {one.name: one for one in module.COMMANDS if one.name.partition(" ")[0] == word}


def every_command() -> Iterator[Command]:
    """Yield all commands and groups in alphabetical order."""
    for word in sorted(MODULES):
        found = group(word)
        for name in sorted(found):
            yield found[name]


ROOT = Command("", "", "Read and write keys and administer a cluster through the etcd v3 API")
PROGRAM = "{program}"
"""Placeholder for the program name in help and error texts."""
HELP = Flag("help", SWITCH, "false", "Show this command's full help", "h")


class Found(NamedTuple):
    """
    The result of looking up the command in a command line.

    Attributes:
        command: The matching command or group, or `ROOT` if none was named.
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


def find(line: Sequence[str]) -> Found:
    """
    Find the command that a command line names, accepting unambiguous abbreviations.

    Raises:
        CommandError: The command is unknown.
    """
    rest = list(line)
    at = _first_word(rest, (HELP, *GLOBAL_FLAGS))
    if at is None:
        return Found(ROOT, GLOBAL_FLAGS, rest)
    word = complete(rest.pop(at), MODULES)
    if word not in MODULES:
        raise CommandError(_unknown(word))
    commands = group(word)
    command = commands[word]
    found = Found(command, GLOBAL_FLAGS, rest)
    at = _first_word(rest, found.flags)
    if at is None or command.run is not None:
        return found
    name = complete(f"{word} {rest[at]}", commands)
    if name not in commands:
        return found
    return Found(commands[name], (*command.flags, *GLOBAL_FLAGS), rest[:at] + rest[at + 1 :])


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


def _unknown(word: str) -> str:
    near = [name for name in MODULES if name.startswith(word.lower()) or _distance(word, name) <= 2]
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
