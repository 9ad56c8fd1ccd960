"""Usage screens: a short one after a usage error, and a full one for ``--help``."""

from collections.abc import Sequence

from twistedetcd.cli.commands import (
    HELP_FLAG,
    PROGRAM_PLACEHOLDER,
    Command,
    CommandLineTool,
    CommandLookupResult,
)
from twistedetcd.cli.flags import LIST_TYPE, TEXT_TYPE, Flag
from twistedetcd.cli.numbers import quoted
from twistedetcd.cli.printing import align_columns
from twistedetcd.conventions.version import ETCD_VERSION

ETCD_API_VERSION = "3.6"


def format_usage(tool: CommandLineTool, found: CommandLookupResult, program: str, is_help: bool) -> str:
    """
    Return the usage screen of a command.

    Args:
        tool: The program's commands.
        found: The command and its inherited flags.
        program: The name that the program was invoked by.
        is_help: Whether to add the description, examples and flags that are newer than etcdctl 3.6.
    """
    command = found.command
    is_root = not command.name
    name = command.name or program
    synopsis = " ".join(filter(None, (program, command.name, "[flags]", command.synopsis)))
    sections = {"NAME": [f"{name} - {command.summary}"], "USAGE": [synopsis]}
    if is_root:
        sections["VERSION"] = [ETCD_VERSION]
    if command.run is None:
        sections["API VERSION"] = [ETCD_API_VERSION]
        sections["COMMANDS"] = [
            f"{subcommand.name.removeprefix(command.name).strip()}\t{subcommand.summary}"
            for subcommand in _subcommands_or_self(tool, command)
        ]
    if is_help and command.description:
        sections["DESCRIPTION"] = command.description.replace(PROGRAM_PLACEHOLDER, program).split("\n")
    if is_help and not is_root:
        sections["EXAMPLES"] = [
            f"{program} {subcommand.example}" for subcommand in _subcommands_or_self(tool, command)
        ]
    own_flags = (*command.flags, HELP_FLAG)
    sections["OPTIONS"] = _format_options(
        (*own_flags, *found.inherited_flags) if is_root else own_flags, is_help
    )
    if not is_root:
        sections["GLOBAL OPTIONS"] = _format_options(found.inherited_flags, is_help)
    return "\n".join(_format_usage_section(title, lines) for title, lines in sections.items())


def format_options_section(flags: Sequence[Flag]) -> str:
    """Return the section of a usage screen that lists flags."""
    return _format_usage_section("OPTIONS", _format_options(flags, is_help=True))


def _format_usage_section(title: str, lines: Sequence[str]) -> str:
    return align_columns("\n".join([f"{title}:", *(f"  {line}" for line in lines), ""]))


def _subcommands_or_self(tool: CommandLineTool, command: Command) -> list[Command]:
    """Return a group's subcommands in alphabetical order, or the command itself if it is not a group."""
    if command.run is not None:
        return [command]
    members = (
        sorted(tool.command_with_subcommands(command.name).values()) if command.name else tool.commands()
    )
    return [subcommand for subcommand in members if subcommand.run is not None]


def _format_options(flags: Sequence[Flag], is_help: bool) -> list[str]:
    visible = (flag for flag in flags if is_help or not flag.is_newer_than_etcd_3_6)
    return [_format_option(flag) for flag in sorted(visible, key=lambda flag: flag.name)]


def _format_option(flag: Flag) -> str:
    letter = f"-{flag.short_name}, " if flag.short_name else "    "
    default = flag.default
    if flag.kind is TEXT_TYPE:
        default = quoted(default)
    elif flag.kind is LIST_TYPE:
        default = f"[{default}]"
    value = f"[={default}]" if flag.kind.is_switch else f"={default}"
    return f"{letter}--{flag.name}{value}\t{flag.summary}"
