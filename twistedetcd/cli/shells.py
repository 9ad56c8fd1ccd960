"""Generation of tab completion scripts for bash, fish and zsh."""

from collections.abc import Iterator, Mapping
from shlex import quote
from typing import NamedTuple

from twistedetcd.cli.commands import Command, CommandLineTool
from twistedetcd.cli.flags import Flag


class _CompletionCandidates(NamedTuple):
    """
    The completion candidates after a command.

    Attributes:
        name: The command name; empty for the top level.
        subcommands: The summary of each subcommand, by name.
        flags: Flags in addition to the global ones.
    """

    name: str
    subcommands: Mapping[str, str]
    flags: tuple[Flag, ...]


def _completion_candidates(tool: CommandLineTool) -> Iterator[_CompletionCandidates]:
    """Yield completion candidates, most specific first: commands, then groups, then the top level."""
    commands = tool.commands()
    groups = {command.name: command for command in commands if command.run is None}
    for command in commands:
        if command.run is not None:
            group = groups.get(command.name.partition(" ")[0])
            yield _CompletionCandidates(command.name, {}, command.flags + (group.flags if group else ()))
    for group in (*groups.values(), Command("", "", tool.summary)):
        children = [child for child in commands if _parent_command_name(child) == group.name]
        yield _CompletionCandidates(
            group.name, {child.name.rpartition(" ")[2]: child.summary for child in children}, group.flags
        )


def _parent_command_name(command: Command) -> str:
    return command.name.rpartition(" ")[0]


def _generate_bash_completion(tool: CommandLineTool, program: str) -> Iterator[str]:
    yield f"""\
_{program}() {{
    local typed="" word skips="" found
    for word in "${{COMP_WORDS[@]:1:COMP_CWORD-1}}"; do
        if [[ $skips ]]; then skips=""
        elif [[ $word == "=" ]]; then skips=1  # the next word is a flag's value
        elif [[ $word != -* ]]; then typed+="$word "
        fi
    done
    case $typed in"""
    for candidates in _completion_candidates(tool):
        found = " ".join([*candidates.subcommands, *(f"--{flag.name}" for flag in candidates.flags)])
        yield f"        {quote(f'{candidates.name} ') if candidates.name else ''}*) found={quote(found)} ;;"
    yield f"""\
    esac
    found+=" --help {" ".join(f"--{flag.name}" for flag in tool.flags)}"
    COMPREPLY=($(compgen -W "$found" -- "${{COMP_WORDS[COMP_CWORD]}}"))
}}
complete -o default -F _{program} {program}"""


def _generate_zsh_completion(tool: CommandLineTool, program: str) -> Iterator[str]:
    yield f"""\
#compdef {program}
compdef _{program} {program}
_{program}() {{
    local typed="" word
    local -a commands flags
    for word in ${{words[2,CURRENT-1]}}; do
        [[ $word == -* ]] || typed+="$word "
    done
    case $typed in"""
    for candidates in _completion_candidates(tool):
        commands = " ".join(quote(f"{word}:{summary}") for word, summary in candidates.subcommands.items())
        pattern = f"{quote(f'{candidates.name} ')}*" if candidates.name else "*"
        yield f"        {pattern}) commands=({commands}) flags=({_format_zsh_flags(candidates.flags)}) ;;"
    yield f"""\
    esac
    flags+=(--help {_format_zsh_flags(tool.flags)})
    if [[ $PREFIX == -* ]]; then _describe -o flag flags
    elif (( $#commands )); then _describe command commands
    else _files
    fi
}}
if [[ $funcstack[1] == _{program} ]]; then _{program}; fi"""


def _format_zsh_flags(flags: tuple[Flag, ...]) -> str:
    return " ".join(quote(f"--{flag.name}:{flag.summary}") for flag in flags)


def _generate_fish_completion(tool: CommandLineTool, program: str) -> Iterator[str]:
    yield f"""\
function __{program}_typed
    set -l typed (commandline -opc)
    set typed (string match --invert -- '-*' $typed[2..])
    string match --quiet -- $argv[1] "$typed "
end
complete -c {program} -l help"""
    for flag in tool.flags:
        yield _format_fish_flag(program, flag)
    for candidates in _completion_candidates(tool):
        at_command = quote(f"__{program}_typed {quote(f'{candidates.name} ')}")
        within_command = quote(f"__{program}_typed {quote(f'{candidates.name} *')}")
        for word, summary in candidates.subcommands.items():
            yield f"complete -c {program} -n {at_command} -f -a {word} -d {quote(summary)}"
        for flag in candidates.flags:
            yield f"{_format_fish_flag(program, flag)} -n {within_command}"


def _format_fish_flag(program: str, flag: Flag) -> str:
    needs_value = "" if flag.kind.is_switch else " -r"
    return f"complete -c {program} -l {flag.name}{needs_value} -d {quote(flag.summary)}"


SCRIPT_GENERATOR_BY_SHELL = {
    "bash": _generate_bash_completion,
    "fish": _generate_fish_completion,
    "zsh": _generate_zsh_completion,
}
"""For each shell, a function of a tool and its program name that yields the script's lines."""
