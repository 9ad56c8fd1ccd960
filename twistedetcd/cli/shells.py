"""Generation of tab completion scripts for bash, fish and zsh."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from shlex import quote
from typing import NamedTuple

from twistedetcd.cli.commands import Command, Tool
from twistedetcd.cli.flags import Flag


class _Candidates(NamedTuple):
    """
    The completion candidates after a command.

    Attributes:
        name: The command name; empty for the top level.
        words: The summary of each subcommand, by name.
        flags: Flags in addition to the global ones.
    """

    name: str
    words: Mapping[str, str]
    flags: tuple[Flag, ...]


def _all(tool: Tool) -> Iterator[_Candidates]:
    """Yield completion candidates, most specific first: commands, then groups, then the top level."""
    commands = tool.commands()
    groups = {command.name: command for command in commands if command.run is None}
    for command in commands:
        if command.run is not None:
            group = groups.get(command.name.partition(" ")[0])
            yield _Candidates(command.name, {}, command.flags + (group.flags if group else ()))
    for group in (*groups.values(), Command("", "", tool.about)):
        inside = [one for one in commands if _parent(one) == group.name]
        yield _Candidates(group.name, {one.name.rpartition(" ")[2]: one.about for one in inside}, group.flags)


def _parent(command: Command) -> str:
    return command.name.rpartition(" ")[0]


def _bash(tool: Tool, program: str) -> Iterator[str]:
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
    for one in _all(tool):
        found = " ".join([*one.words, *(f"--{flag.name}" for flag in one.flags)])
        yield f"        {quote(f'{one.name} ') if one.name else ''}*) found={quote(found)} ;;"
    yield f"""\
    esac
    found+=" --help {" ".join(f"--{flag.name}" for flag in tool.flags)}"
    COMPREPLY=($(compgen -W "$found" -- "${{COMP_WORDS[COMP_CWORD]}}"))
}}
complete -o default -F _{program} {program}"""


def _zsh(tool: Tool, program: str) -> Iterator[str]:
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
    for one in _all(tool):
        commands = " ".join(quote(f"{word}:{about}") for word, about in one.words.items())
        pattern = f"{quote(f'{one.name} ')}*" if one.name else "*"
        yield f"        {pattern}) commands=({commands}) flags=({_described(one.flags)}) ;;"
    yield f"""\
    esac
    flags+=(--help {_described(tool.flags)})
    if [[ $PREFIX == -* ]]; then _describe -o flag flags
    elif (( $#commands )); then _describe command commands
    else _files
    fi
}}
if [[ $funcstack[1] == _{program} ]]; then _{program}; fi"""


def _described(flags: tuple[Flag, ...]) -> str:
    return " ".join(quote(f"--{flag.name}:{flag.about}") for flag in flags)


def _fish(tool: Tool, program: str) -> Iterator[str]:
    yield f"""\
function __{program}_typed
    set -l typed (commandline -opc)
    set typed (string match --invert -- '-*' $typed[2..])
    string match --quiet -- $argv[1] "$typed "
end
complete -c {program} -l help"""
    for flag in tool.flags:
        yield _fish_flag(program, flag)
    for one in _all(tool):
        here = quote(f"__{program}_typed {quote(f'{one.name} ')}")
        inside = quote(f"__{program}_typed {quote(f'{one.name} *')}")
        for word, about in one.words.items():
            yield f"complete -c {program} -n {here} -f -a {word} -d {quote(about)}"
        for flag in one.flags:
            yield f"{_fish_flag(program, flag)} -n {inside}"


def _fish_flag(program: str, flag: Flag) -> str:
    needs_value = "" if flag.kind.is_switch else " -r"
    return f"complete -c {program} -l {flag.name}{needs_value} -d {quote(flag.about)}"


SCRIPTS = {"bash": _bash, "fish": _fish, "zsh": _zsh}
"""For each shell, a function of a tool and its program name that yields the script's lines."""
