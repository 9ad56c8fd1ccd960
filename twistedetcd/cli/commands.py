"""Command definitions and lookup, shared by ``twistedetcdctl`` and ``twistedetcdutl``."""

from collections.abc import Callable, Collection, Coroutine, Mapping, Sequence
from typing import Any, NamedTuple

from twistedetcd.cli.errors import CommandError
from twistedetcd.cli.flags import SWITCH_TYPE, Flag
from twistedetcd.cli.numbers import quoted

PROGRAM_PLACEHOLDER = "{program}"
"""Placeholder for the program name in help and error texts."""
HELP_FLAG = Flag("help", SWITCH_TYPE, "false", "Show this command's full help", "h")


class UnknownCommandError(CommandError):
    """
    A command line names no command of the program.

    Args:
        name: The unknown command.
        words: The first two words of the line, which may be a group and a subcommand of the other program.
        similar: The commands to suggest.
    """

    def __init__(self, name: str, words: Sequence[str], similar: Sequence[str] = ()) -> None:
        self._candidates = " ".join(words), name
        self._reason = f'unknown command {quoted(name)} for "{PROGRAM_PLACEHOLDER}"'
        hint = "".join(f"\t{suggestion}\n" for suggestion in similar)
        hint = f"\n\nDid you mean this?\n{hint}" if similar else ""
        super().__init__(f"{self._reason}{hint}\nRun '{PROGRAM_PLACEHOLDER} --help' for usage.")

    def describe(self, program: str, other_tool: CommandLineTool, other_program: str) -> str:
        """Return the message, which refers to the other program if that has the command."""
        names = {command.name for command in other_tool.commands()}
        found = next((name for name in self._candidates if name in names), None)
        text = f"{self._reason}\nUse '{other_program} {found}' instead." if found else str(self)
        return text.replace(PROGRAM_PLACEHOLDER, program)


class Command(NamedTuple):
    """
    A command, or a group of subcommands.

    Attributes:
        name: The full name, such as ``lease grant``.
        synopsis: The positional arguments, as shown in the usage line.
        summary: A one-line summary.
        run: The handler, called with its program's invocation object; ``None`` for a group.
        flags: Flags in addition to the global ones.  Subcommands inherit their group's flags.
        description: Further explanation, shown by ``--help``.
        example: A sample command line without the program name, shown by ``--help``; empty for a group.
    """

    name: str
    synopsis: str
    summary: str
    run: Callable[[Any], Coroutine[Any, Any, None] | str | None] | None = None
    flags: tuple[Flag, ...] = ()
    description: str = ""
    example: str = ""


class CommandLineTool(NamedTuple):
    """
    The commands of one program.

    Attributes:
        summary: A one-line summary of the program.
        flags: The global flags.
        command_names: The top-level commands, in the order in which they are suggested for a mistyped one.
        load_commands_by_name: Returns commands that include a given top-level command and its subcommands.
        flags_before_command: Boolean flags of single commands that may also precede the command name.
    """

    summary: str
    flags: tuple[Flag, ...]
    command_names: Collection[str]
    load_commands_by_name: Callable[[str], Sequence[Command]]
    flags_before_command: tuple[Flag, ...] = ()

    def command_with_subcommands(self, top_level_name: str) -> Mapping[str, Command]:
        """Return a top-level command and its subcommands, keyed by full name."""
        return {
            command.name: command
            for command in self.load_commands_by_name(top_level_name)
            if command.name.partition(" ")[0] == top_level_name
        }

    def commands(self) -> list[Command]:
        """Return all commands and groups in alphabetical order."""
        return sorted(
            command
            for top_level_name in self.command_names
            for command in self.command_with_subcommands(top_level_name).values()
        )


class CommandLookupResult(NamedTuple):
    """
    The result of looking up the command in a command line.

    Attributes:
        command: The matching command or group.  Its name is empty if the line names none.
        inherited_flags: The group's flags and the global flags.
        remaining_arguments: The command line without the command name.
    """

    command: Command
    inherited_flags: tuple[Flag, ...]
    remaining_arguments: Sequence[str]

    @property
    def flags(self) -> tuple[Flag, ...]:
        """All flags that the command accepts."""
        return (*self.command.flags, HELP_FLAG, *self.inherited_flags)


def find_command(tool: CommandLineTool, line: Sequence[str]) -> CommandLookupResult:
    """
    Find the command that a command line names, accepting unambiguous abbreviations.

    Raises:
        UnknownCommandError: The command or subcommand is unknown.
    """
    rest = list(line)
    index = _first_positional_index(rest, (HELP_FLAG, *tool.flags, *tool.flags_before_command))
    if index is None:
        return CommandLookupResult(Command("", "", tool.summary), tool.flags, rest)
    word = expand_abbreviation(rest.pop(index), tool.command_names)
    if word not in tool.command_names:
        raise UnknownCommandError(
            word, [word, *rest[index : index + 1]], _similar_names(word, tool.command_names)
        )
    commands = tool.command_with_subcommands(word)
    command = commands[word]
    found = CommandLookupResult(command, tool.flags, rest)
    index = _first_positional_index(rest, (*found.flags, *tool.flags_before_command))
    if index is None or command.run is not None:
        return found
    name = expand_abbreviation(f"{word} {rest[index]}", commands)
    if name not in commands:
        raise UnknownCommandError(
            name, [word, rest[index]], _similar_names(name, sorted(commands.keys() - {word}))
        )
    return CommandLookupResult(
        commands[name], (*command.flags, *tool.flags), rest[:index] + rest[index + 1 :]
    )


def reject_arguments_of_group(command: Command, positionals: Sequence[str]) -> None:
    """Raise `UnknownCommandError` for words that `find_command` skips: empty ones, and those after ``--``."""
    if command.run is None and positionals:
        name = f"{command.name} {positionals[0]}" if command.name else positionals[0]
        raise UnknownCommandError(name, [*command.name.split(), *positionals][:2])


def _first_positional_index(line: Sequence[str], flags: Sequence[Flag]) -> int | None:
    """Return the index of the first argument that is neither a flag nor a flag's value."""
    switches = {f"--{flag.name}" for flag in flags if flag.kind.is_switch}
    switches |= {f"-{flag.short_name}" for flag in flags if flag.kind.is_switch}
    index = 0
    while index < len(line):
        word = line[index]
        if word == "--":
            return None
        if word and not word.startswith("-"):
            return index
        # An unknown flag is assumed to take a value.
        needs_value = word.startswith("--") or len(word) == 2
        index += 2 if needs_value and "=" not in word and word not in switches else 1
    return None


def expand_abbreviation(word: str, names: Collection[str]) -> str:
    """Expand ``word`` to the only name that starts with it; otherwise return it unchanged."""
    matches = [name for name in names if name.startswith(word)]
    return matches[0] if len(matches) == 1 and word not in names else word


def _similar_names(word: str, names: Collection[str]) -> list[str]:
    return [name for name in names if name.startswith(word.lower()) or _edit_distance(word, name) <= 2]


def _edit_distance(word: str, other: str) -> int:
    """Return the Levenshtein edit distance between two words."""
    row = list(range(len(other) + 1))
    for number, letter in enumerate(word.lower(), 1):
        diagonal, row[0] = row[0], number
        for index, other_letter in enumerate(other, 1):
            diagonal, row[index] = (
                row[index],
                min(row[index] + 1, row[index - 1] + 1, diagonal + (letter != other_letter)),
            )
    return row[-1]
