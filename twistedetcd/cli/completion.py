"""The ``version``, ``help`` and ``completion`` commands of ``twistedetcdctl`` and ``twistedetcdutl``."""

from functools import partial
from typing import Any

from twistedetcd.cli.commands import Command, CommandLineTool, find_command
from twistedetcd.cli.errors import CommandError
from twistedetcd.cli.flags import CommandLineError
from twistedetcd.cli.numbers import quoted
from twistedetcd.cli.shells import SCRIPT_GENERATOR_BY_SHELL
from twistedetcd.cli.usage import ETCD_API_VERSION, format_usage
from twistedetcd.conventions.version import ETCD_VERSION

_COMPLETION_SETUP_HELP = """\
Add the line for your shell to its startup file (for zsh, after compinit):

  ~/.bashrc                    eval "$({program} completion bash)"
  ~/.zshrc                     eval "$({program} completion zsh)"
  ~/.config/fish/config.fish   {program} completion fish | source"""


def _version_command(invocation: Any) -> str:
    return f"{invocation.program} version: {ETCD_VERSION}\nAPI version: {ETCD_API_VERSION}"


def _help_command(tool: CommandLineTool, invocation: Any) -> str:
    try:
        found = find_command(tool, invocation.positionals)
    except CommandError:
        invocation.print_notice(
            f"Unknown help topic [{' '.join(f'`{word}`' for word in invocation.positionals)}]"
        )
        found = find_command(tool, ())
    return format_usage(tool, found, invocation.program, is_help=True)


def _completion_command(tool: CommandLineTool, invocation: Any) -> str:
    if len(invocation.positionals) != 1:
        raise CommandLineError(f"accepts 1 arg(s), received {len(invocation.positionals)}")
    [shell] = invocation.positionals
    if shell == "powershell":
        raise CommandError(
            "PowerShell completion is not supported; use the script that etcd's tool generates"
        )
    if shell not in SCRIPT_GENERATOR_BY_SHELL:
        raise CommandLineError(
            f"invalid argument {quoted(shell)} for {quoted(f'{invocation.program} completion')}"
        )
    return "\n".join(SCRIPT_GENERATOR_BY_SHELL[shell](tool, invocation.program))


def build_builtin_commands(tool: CommandLineTool) -> tuple[Command, ...]:
    """
    Return the ``version``, ``help`` and ``completion`` commands for a command-line tool.

    The tool's invocation objects must have ``program``, ``positionals`` and ``print_notice`` attributes.
    """
    show_help, script = partial(_help_command, tool), partial(_completion_command, tool)
    return (
        Command(
            "version",
            "",
            "Show the matching etcd release and API version",
            _version_command,
            example="version",
        ),
        Command("help", "[command]", "Show a command's usage and flags", show_help, example="help snapshot"),
        Command(
            "completion",
            "<bash|fish|zsh>",
            "Print a shell script that enables tab completion",
            script,
            description=_COMPLETION_SETUP_HELP,
            example="completion bash",
        ),
    )
