"""
``twistedetcdctl`` on a member in the same process, and a clock of the tests.

`CtlCase` carries out a command line as the program does, but for the process around it.
"""

from __future__ import annotations

import io
import shlex
import sys
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any, NamedTuple

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import Running
from twistedetcd.api.channel import InProcessChannel
from twistedetcd.api.methods import methods
from twistedetcd.apply.request import DELETE_RANGE
from twistedetcd.cli.ctl.display import Output
from twistedetcd.cli.ctl.main import run
from twistedetcd.interfaces import IChannel
from twistedetcd.pb.rpc_pb2 import DeleteRangeRequest

RUNS_ON = -1
"""In place of the exit status of a command that was stopped by the test."""


class Told(NamedTuple):
    """What came of a command line."""

    status: int
    output: str
    errors: str


class Terminal(io.BytesIO):
    """A stream that says it is one."""

    def isatty(self) -> bool:
        return True


class Inside:
    """
    In the place of `twistedetcd.cli.ctl.process.Process`.

    Attributes:
        reactor: The member's clock.
        channel: The way to the member.
        seconds_max: For how long of the clock a command may run.
        programs: What was run, each with its environment.
        status: What those programs end with.
        lines: What is typed during the command.
    """

    def __init__(self, running: Running) -> None:
        self.reactor: Any = running.clock
        self.channel: IChannel = InProcessChannel(methods(running.member, 128), running.clock)
        self.seconds_max = 10.0
        self.programs: list[tuple[Sequence[str], Mapping[str, str]]] = []
        self.status = 0
        self.lines: list[str] = []
        self._interrupted: list[Deferred[None]] = []
        self._running = running

    def connect(
        self, settings: Mapping[str, Any], endpoints: Sequence[str], requires_leader: bool = False
    ) -> IChannel:
        """See `Outside`."""
        return self.channel

    def wait(self, doing: Coroutine[Any, Any, None]) -> None:
        """See `Outside`."""
        results: list[Failure | None] = []
        done = Deferred.fromCoroutine(doing).addBoth(results.append)
        until = self.reactor.seconds() + self.seconds_max
        while not results and self.reactor.seconds() < until:
            self._running.pump(0.01)
        if not results:
            done.cancel()
        if isinstance(results[0], Failure):
            results[0].raiseException()

    def interrupt(self) -> None:
        """Do as the signal."""
        for told in self._interrupted:
            told.callback(None)

    def interrupted(self) -> Deferred[None]:
        """See `Outside`."""
        self._interrupted.append(Deferred())
        return self._interrupted[-1]

    def run(self, command: Sequence[str], environ: Mapping[str, str]) -> Deferred[int]:
        """See `Outside`."""
        self.programs.append((command, environ))
        return succeed(self.status)

    def line(self) -> Deferred[str]:
        """See `Outside`."""
        typed: Deferred[str] = Deferred()
        self.reactor.callLater(0.1, lambda: typed.callback(self.lines.pop(0) if self.lines else ""))
        return typed


class CtlCase(SynchronousTestCase):
    """One member."""

    def setUp(self) -> None:
        self.running = Running().start()
        self.running.pump(0.2)
        self.inside = Inside(self.running)

    def run_line(
        self,
        line: str,
        stdin: bytes = b"",
        environ: Mapping[str, str] | None = None,
        stream: Callable[[], io.BytesIO] = io.BytesIO,
    ) -> Told:
        """Carry out a command line."""
        self.patch(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        output, errors = stream(), io.BytesIO()
        try:
            status = run(
                shlex.split(line), "etcdctl", environ or {}, Output(output), Output(errors), self.inside
            )
        except CancelledError:
            status = RUNS_ON
        told = (one.getvalue().decode("utf-8", "backslashreplace") for one in (output, errors))
        return Told(status, *told)

    def done(self, line: str, stdin: bytes = b"") -> str:
        """The output of a command that succeeds."""
        told = self.run_line(line, stdin)
        self.assertEqual((0, ""), (told.status, told.errors), line)
        return told.output

    def refused(self, line: str, status: int, stdin: bytes = b"") -> str:
        """Why a command fails, in one line, with that exit status; it prints nothing else."""
        told = self.run_line(line, stdin)
        self.assertEqual((status, ""), (told.status, told.output), line)
        self.assertRegex(told.errors, "^Error: [^\n]+\n$", line)
        return told.errors[len("Error: ") : -1]

    def delete(self, key: bytes) -> None:
        """Delete a key, as somebody else."""
        self.running.propose(DELETE_RANGE, DeleteRangeRequest(key=key))

    def later(self, seconds: float, do: Callable[..., object], *arguments: Any) -> None:
        """Do something while the next command runs."""
        self.running.clock.callLater(seconds, do, *arguments)
