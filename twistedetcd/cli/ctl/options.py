"""The ``options`` command of etcdctl 3.7."""

from twistedetcd.cli.commands import Command
from twistedetcd.cli.ctl.globals import GLOBAL_FLAGS
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.cli.usage import format_options_section


def _options_command(ctl: Invocation) -> str:
    return format_options_section(GLOBAL_FLAGS)


COMMANDS = (
    Command("options", "", "List the flags that every command accepts", _options_command, example="options"),
)
