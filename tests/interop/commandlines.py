"""
Recorded etcdctl commands and their output, which can be replayed with another program.

    python -m tests.interop.commandlines ETCDCTL ENDPOINT

records the file again, with an etcdctl 3.6 and a new etcd 3.6 member named m1.
"""

import json
import os
import re
import shlex
import sys
from collections.abc import Iterator, Sequence
from io import FileIO, TextIOWrapper
from multiprocessing import get_context
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tests.interop.servers import ENVIRONMENT
from twistedetcd.cli.ctl.commands import MODULE_BY_COMMAND
from twistedetcd.cli.ctl.main import main

FILE = Path(__file__).with_name("commandlines.jsonl")
SECONDS_MAX = 30.0
MASKS = (
    (re.compile(r"(?<=Member|luster) +(?=[0-9a-f]{14,16}\b)"), " "),  # of an id with fewer digits
    (re.compile(r"\b([0-9a-f]{14,16}|[0-9]{15,20})\b"), "ID"),
    (re.compile(r"127\.0\.0\.1:[0-9]+"), "HOST"),
    (re.compile(r"[0-9.]+(ms|µs)"), "TIME"),
    (re.compile(r"\b3\.6\.[0-9]+\b"), "3.6.x"),
    # Members are in the order of their ids, which are random for a new member.
    (re.compile("m2=http://HOST,m1=http://HOST"), "m1=http://HOST,m2=http://HOST"),
)
"""Patterns of cluster-specific or run-specific output, and their replacements."""
_STREAMS = ("stdin", "stdout", "stderr")


def steps() -> list[dict[str, Any]]:
    """
    Return the recorded steps.

    Each has a shell ``line``, an optional ``stdin``, and its result in ``gives``; ``reads`` marks read-only
    steps.
    """
    return [json.loads(line) for line in FILE.read_text().splitlines()]


def groups() -> Iterator[list[dict[str, Any]]]:
    """Yield the steps in groups that can run concurrently."""
    found: list[dict[str, Any]] = []
    for step in steps():
        if found and not (step.get("reads") and found[-1].get("reads")):
            yield found
            found = []
        found.append(step)
    yield found


class Runner:
    """
    Runs command lines, each in a process of its own.

    Args:
        program: The path of an etcdctl; empty for ours, which is then loaded once for all processes.
        endpoint: Where the cluster is.
        directory: For files.
    """

    def __init__(self, program: str, endpoint: str, directory: str) -> None:
        self._program = program
        self._endpoint = endpoint
        self._directory = Path(directory).absolute()
        self._context = get_context("forkserver")
        modules = {f"twistedetcd.cli.ctl.{name}" for name in (*MODULE_BY_COMMAND.values(), "connecting")}
        self._context.set_forkserver_preload([__name__, *sorted(modules)])

    def run(self, group: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
        """Run steps concurrently and return their results."""
        running = [self._start(step, f"{number}.") for number, step in enumerate(group)]
        results = []
        for number, process in enumerate(running):
            process.join(SECONDS_MAX)
            output, errors = (self._printed(f"{number}.{name}") for name in _STREAMS[1:])
            results.append({"status": process.exitcode, "prints": output, "errors": errors})
        return results

    def _start(self, step: dict[str, Any], prefix: str) -> Any:
        (self._directory / f"{prefix}stdin").write_text(step.get("stdin", ""))
        words = [f"--endpoints={self._endpoint}", *shlex.split(step["line"])]
        process = self._context.Process(
            target=_run_in_child, args=(self._program, words, self._directory, prefix)
        )
        process.start()
        return process

    def _printed(self, name: str) -> str:
        """Return a file's text, without log lines and with run-specific values masked."""
        text = (self._directory / name).read_bytes().decode("utf-8", "backslashreplace")
        text = "".join(line for line in text.splitlines(keepends=True) if not line.startswith('{"level"'))
        for pattern, word in MASKS:
            text = pattern.sub(word, text)
        return _usage_outline(text) if text.startswith("NAME:\n") else text


def _usage_outline(text: str) -> str:
    """Reduce a usage screen to its command, subcommands, flags and defaults; the wording is our own."""
    lines = text.splitlines()
    command = lines[1].partition(" - ")[0].strip()
    entries = [line.partition("\t")[0].strip() for line in lines if "\t" in line]
    return f"usage of {command}: {' '.join(entries)}"


def _run_in_child(program: str, words: Sequence[str], directory: Path, prefix: str) -> None:
    """Run a command in this child process."""
    os.chdir(directory)
    for number, name in enumerate(_STREAMS):
        flags = os.O_RDONLY if number == 0 else os.O_WRONLY | os.O_CREAT | os.O_TRUNC
        os.dup2(os.open(f"{prefix}{name}", flags), number)
    if program:
        os.execve(program, ["etcdctl", *words], ENVIRONMENT)
    os.environ.clear()
    os.environ.update(ENVIRONMENT)
    sys.stdin = TextIOWrapper(FileIO(0))
    sys.argv = ["etcdctl", *words]
    main()


def _record(program: str, endpoint: str) -> None:
    recorded = steps()
    with TemporaryDirectory() as directory:
        runner = Runner(program, endpoint, directory)
        for step in recorded:
            [step["gives"]] = runner.run([step])
    lines = (json.dumps(step, ensure_ascii=False) for step in recorded)
    FILE.write_text("".join(f"{line}\n" for line in lines))


if __name__ == "__main__":
    _record(*sys.argv[1:])
