"""Checks platforms one after another, keeps a log of each, and prints a table of the outcomes."""

import argparse
import os
import shlex
import signal
import subprocess
import tempfile
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

ROOT = Path(__file__).parents[2]
BUILD = ROOT / "build" / "platforms"
"""Holds the logs, and downloads that are worth keeping between runs."""
ALL_TESTS = "tests"
COMMAND_SECONDS_MAX = 2 * 3600
"""Only guards against a hang."""
PASSED, FAILED, NOT_SET_UP = "passed", "failed", "could not be set up"
# make passes its own command line on in these variables, where a clone's make would find it.
MAKE_VARIABLES = ("MAKEFLAGS", "MFLAGS", "MAKELEVEL", "MAKEOVERRIDES", "ARGS", "CONSTRAINTS", "T", "VENV")
ENVIRONMENT = {
    name: value
    for name, value in os.environ.items()
    if name not in MAKE_VARIABLES and not name.startswith(("ETCD", "PYTHON"))
}

Command = Sequence[str | Path]


class SetUpError(Exception):
    """This machine cannot provide the platform, so nothing is known about it."""


@dataclass(frozen=True)
class Workspace:
    """
    Where the check of one platform runs its commands.

    Attributes:
        directory: An empty directory that is removed afterwards.  It is outside the checkout, which another
            user may be unable to reach.
        log: Receives every command and its output.
        tests: The tests to run, as for make's ``T``.
    """

    directory: Path
    log: Path
    tests: str = ALL_TESTS

    @contextmanager
    def running(
        self, command: Command, cwd: Path | None = None, env: Mapping[str, str] | None = None
    ) -> Iterator[subprocess.Popen[bytes]]:
        """Start a command with ``env`` added to its environment, and finally kill its process group."""
        with self.log.open("a") as log:
            print("$", shlex.join(map(str, command)), file=log, flush=True)
            process = subprocess.Popen(
                command,
                cwd=cwd or self.directory,
                env={**ENVIRONMENT, **(env or {})},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):  # The whole group has exited.
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def run(self, command: Command, cwd: Path | None = None, env: Mapping[str, str] | None = None) -> str:
        """Return a command's output.  If it fails, so does the platform."""
        with self.running(command, cwd, env) as process:
            status = process.wait(COMMAND_SECONDS_MAX)
        heading = f"$ {shlex.join(map(str, command))}\n"
        if status:
            raise AssertionError(f"`{heading[2:-1]}` exited with status {status}")
        return self.log.read_text(errors="replace").rpartition(heading)[2]

    def set_up(self, command: Command, cwd: Path | None = None, env: Mapping[str, str] | None = None) -> str:
        """Like `run`, but for a command that provides the platform: its failure is a `SetUpError`."""
        try:
            return self.run(command, cwd, env)
        except (AssertionError, OSError, subprocess.TimeoutExpired) as error:
            raise SetUpError(str(error)) from error


@dataclass(frozen=True)
class Platform:
    """
    A row of the report.

    Attributes:
        name: Selects the platform on the command line, and names its log.
        kind: How close the check comes to the platform itself.
        check: Returns a few words on what ran.  It raises `SetUpError` if it cannot provide the platform, and
            any other exception if the platform fails.
    """

    name: str
    kind: Literal["real", "emulated", "imitated", "mixed"]
    check: Callable[[Workspace], str]


def check(platform: Platform, log: Path, tests: str) -> tuple[str, str]:
    """Return a platform's outcome, and what ran or what went wrong."""
    log.write_text("")
    # The name is short, because the tests create Unix sockets below it.
    with tempfile.TemporaryDirectory(prefix="p") as directory:
        try:
            return PASSED, platform.check(Workspace(Path(directory), log, tests))
        except Exception as error:
            with log.open("a") as file:
                traceback.print_exc(file=file)
            reason = str(error).partition("\n")[0] or type(error).__name__
            return NOT_SET_UP if isinstance(error, SetUpError) else FAILED, f"{reason}; see {log}"


def main(platforms: Sequence[Platform], arguments: Sequence[str], logs: Path = BUILD) -> int:
    """Check the platforms that the arguments name, or all, and return 0 only if each of them passed."""
    names = [platform.name for platform in platforms]
    parser = argparse.ArgumentParser(prog="python -m tests.platforms")
    parser.add_argument("--tests", default=ALL_TESTS, help="the test package, module or case to run")
    parser.add_argument("names", nargs="*", metavar="PLATFORM", help=", ".join(names))
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.names if name not in names]:
        parser.error(f"unknown platform {unknown[0]}: choose from {', '.join(names)}")

    logs.mkdir(parents=True, exist_ok=True)
    rows = [("Platform", "Kind", "Outcome", "Details")]
    for platform in platforms:
        if platform.name in (options.names or names):
            log = logs / f"{platform.name}.log"
            print(f"Checking {platform.name}, with its log in {log}: ", end="", flush=True)
            outcome, details = check(platform, log, options.tests)
            print(outcome)
            rows.append((platform.name, platform.kind, outcome, details))

    print()
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        print("  ".join(map(str.ljust, row, widths, strict=True)).rstrip())
    if options.tests != ALL_TESTS:
        print(f"This was a partial run: of the tests, only {options.tests} ran.")
    return int(any(outcome != PASSED for _, _, outcome, _ in rows[1:]))
