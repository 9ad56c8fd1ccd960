"""Runs the commands that members print, through ``twistedetcdutl``'s own parser, on a simulated target."""

import re
import shlex
from contextlib import redirect_stderr, redirect_stdout
from io import StringIO
from types import SimpleNamespace
from unittest.mock import patch

from twistedetcd.backup.targets import Target
from twistedetcd.cli.utl import backup_source
from twistedetcd.cli.utl.handlers import backup as backup_handlers
from twistedetcd.cli.utl.main import run
from twistedetcd.testing.simulation.auto.key_files import load_simulated_keys
from twistedetcd.testing.simulation.machine import Machine


def find_commands(text: str) -> list[str]:
    """Return the commands in a message, in their order.  Each is in backticks, or on an indented line."""
    return ["".join(match) for match in re.findall("`(twistedetcd[^`]*)`|^ +(twistedetcd.*)$", text, re.M)]


def run_command(machine: Machine, target: Target, command: str) -> str:
    """Run a command on a machine, and return its output.  Its failure is a problem of the simulation."""
    program, *arguments = shlex.split(command)
    assert program == "twistedetcdutl", "a client needs a network"
    with (
        patch.object(backup_source, "open_target", {machine.config.backup_to: target}.__getitem__),
        patch.object(backup_source, "load_keys", load_simulated_keys),
        patch.object(backup_handlers, "time", SimpleNamespace(time=machine.read_wall_clock)),
        patch.object(backup_handlers, "_local_directory", lambda source: None),  # It has no owner.
        redirect_stdout(StringIO()) as output,
        redirect_stderr(output),
    ):
        status = run(arguments)
    machine.world.note("operator", f"runs {command}: {output.getvalue()}")
    if status:
        machine.world.problem("operator", f"the advised command failed: {command}: {output.getvalue()}")
    return output.getvalue()
