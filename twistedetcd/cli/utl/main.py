"""The console script ``twistedetcdutl``."""

import gc
import os
import sys
from collections.abc import Sequence
from functools import partial

from twistedetcd.cli.commands import (
    PROGRAM_PLACEHOLDER,
    UnknownCommandError,
    find_command,
    reject_arguments_of_group,
)
from twistedetcd.cli.errors import EXIT_ERROR, EXIT_UNSUPPORTED_OPTION, CommandError, exit_on_broken_pipe
from twistedetcd.cli.flags import CommandLineError, normalize_long_flags, parse_flags
from twistedetcd.cli.usage import format_usage
from twistedetcd.cli.utl.arguments import ParsedCommandLine
from twistedetcd.cli.utl.commands import COMMANDS_WITH_WRITE_OUT, REQUIRED_FLAGS, UTL_TOOL
from twistedetcd.cli.utl.interruptions import RunningCommand
from twistedetcd.cli.utl.printing import OUTPUT_FORMATS
from twistedetcd.cli.utl.waiting import COMMANDS_THAT_WAIT, retry_while_locked
from twistedetcd.errors import EtcdError, MemberError
from twistedetcd.util.secret_keys import has_secret_key
from twistedetcd.util.windows import explaining_missing_unix_modules

_GC_ALLOCATION_THRESHOLD = 100_000
"""High enough that imports and the records of a store, which leave no garbage, trigger few collections."""


def main() -> None:
    """Run the command in ``sys.argv`` and exit the process."""
    gc.set_threshold(_GC_ALLOCATION_THRESHOLD)
    with exit_on_broken_pipe(), explaining_missing_unix_modules(lambda text: SystemExit(f"Error: {text}")):
        status = run(sys.argv[1:], os.path.basename(sys.argv[0]))
    gc.freeze()  # The command has closed its files, so the exit need not search for garbage.
    sys.exit(status)


def run(argv: Sequence[str], program: str = "twistedetcdutl") -> int:
    """Execute the arguments after the program name, and return the exit status."""
    with RunningCommand() as command:
        return _run_and_report(argv, program, command)


def _run_and_report(argv: Sequence[str], program: str, command: RunningCommand) -> int:
    try:
        text = _execute_command(argv, program)
    except UnknownCommandError as error:
        return _print_error_message(_describe_unknown_command(error, program), error.status)
    except CommandError as error:
        return _print_error_message(str(error).replace(PROGRAM_PLACEHOLDER, program), error.status)
    except EtcdError as error:
        return _print_error_message(error.message.removeprefix("etcdserver: "))
    except (MemberError, CommandLineError, ValueError) as error:
        return _print_error_message(str(error))
    except OSError as error:
        path_prefix = f"{error.filename}: " if error.filename else ""
        return _print_error_message(f"{path_prefix}{error.strerror or error}")
    except KeyboardInterrupt:
        outcome = "some or all of the changes were made" if command.has_changed else "nothing has changed"
        return _print_error_message(f"interrupted; {outcome}", 130)
    if text:
        print(text, flush=True)
    return 0


def _execute_command(argv: Sequence[str], program: str) -> object:
    if any(map(has_secret_key, argv)):  # It would become the name of a file, or appear in a notice.
        raise CommandError("an argument contains a secret key; --key-file takes its file, not the key itself")
    match = find_command(UTL_TOOL, normalize_long_flags(argv))
    command = match.command
    words, given_flags = parse_flags(match.remaining_arguments, match.flags)
    reject_arguments_of_group(command, words)
    if command.run is None or given_flags.get("help"):
        return format_usage(UTL_TOOL, match, program, is_help="help" in given_flags)
    flags = {flag.name: given_flags.get(flag.name, flag.default_value) for flag in match.flags}
    if missing := [
        f'"{flag.name}"' for flag in command.flags if flag in REQUIRED_FLAGS and not flags[flag.name]
    ]:
        raise CommandError(f"required flag(s) {', '.join(missing)} not set")
    if flags["write-out"] not in (OUTPUT_FORMATS if command.name in COMMANDS_WITH_WRITE_OUT else ("simple",)):
        raise CommandError("unsupported output format", EXIT_UNSUPPORTED_OPTION)
    arguments = ParsedCommandLine(program, command.name, words, flags, given_flags)
    if command.name in COMMANDS_THAT_WAIT:
        return retry_while_locked(partial(command.run, arguments), flags["timeout"], arguments.print_notice)
    return command.run(arguments)


def _describe_unknown_command(error: UnknownCommandError, program: str) -> str:
    # A valid command starts faster without these.
    from twistedetcd.cli.aliases import sibling_program_name
    from twistedetcd.cli.ctl.commands import CTL_TOOL

    return error.describe(program, CTL_TOOL, sibling_program_name(program, "etcdctl"))


def _print_error_message(reason: str, status: int = EXIT_ERROR) -> int:
    print(f"Error: {reason}", file=sys.stderr)
    return status
