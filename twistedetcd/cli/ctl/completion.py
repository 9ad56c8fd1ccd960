"""The commands that need no cluster: ``version``, ``help`` and ``completion``."""

from __future__ import annotations

from twistedetcd.cli.ctl.commands import Command, find
from twistedetcd.cli.ctl.errors import CommandError
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.cli.ctl.usage import API_VERSION, usage
from twistedetcd.cli.flags import MisuseError
from twistedetcd.cli.numbers import quoted

_SHELLS = ("bash", "fish", "zsh")


def _version(ctl: Invocation) -> None:
    from twistedetcd.config import ETCD_VERSION

    ctl.output.lines([f"{ctl.program} version: {ETCD_VERSION}", f"API version: {API_VERSION}"])


def _help(ctl: Invocation) -> None:
    try:
        found = find(ctl.words)
    except CommandError:
        ctl.errors.lines([f"Unknown help topic [{' '.join(f'`{word}`' for word in ctl.words)}]"])
        found = find(())
    ctl.output.lines([usage(found, ctl.program, is_help=True)])


def _completion(ctl: Invocation) -> None:
    if len(ctl.words) != 1:
        raise MisuseError(f"accepts 1 arg(s), received {len(ctl.words)}")
    [shell] = ctl.words
    if shell == "powershell":
        raise CommandError("PowerShell completion is not supported; use the script that etcdctl generates")
    if shell not in _SHELLS:
        raise MisuseError(f"invalid argument {quoted(shell)} for {quoted(f'{ctl.program} completion')}")
    from twistedetcd.cli.ctl.shells import script

    ctl.output.lines([script(shell, ctl.program)])


COMMANDS = (
    Command(
        "version", "", "Show which etcd release and API this client matches", _version, example="version"
    ),
    Command(
        "help", "[command]", "Show a command's usage, flags and example", _help, example="help lease grant"
    ),
    Command(
        "completion",
        "<bash|fish|zsh>",
        "Print a shell script that enables tab completion",
        _completion,
        description="""\
Add the line for your shell to its startup file (for zsh, after compinit):

  ~/.bashrc                    eval "$({program} completion bash)"
  ~/.zshrc                     eval "$({program} completion zsh)"
  ~/.config/fish/config.fish   {program} completion fish | source""",
        example="completion bash",
    ),
)
