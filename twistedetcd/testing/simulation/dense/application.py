"""An application in the member's process, whose next call begins inside the callback of the last."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from google.protobuf.message import Message
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from twistedetcd.api.channel import InProcessChannel
from twistedetcd.errors import Code, EtcdError, StoppedError
from twistedetcd.testing.checks import Operation, Unknown, outcome
from twistedetcd.testing.simulation.caller import METHOD_BY_REQUEST_TYPE, CallOutcome, Record
from twistedetcd.testing.simulation.dense.maintenance import maintenance_requests
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.requests import RequestGenerator

REQUEST_KINDS_MAX = 3
"""Each process uses only a few kinds of request, or the slow calls would hide the quick ones."""
COMMIT_WAITER_PROBABILITY = 0.5
"""The share of the processes with a second task, which waits for one backend commit after another."""
TIMEOUTS_SECONDS = (0.3, 2.0)
QUICK_CALL_SECONDS = 0.02
PAUSE_PROBABILITY = 0.5
PAUSE_SECONDS = 0.15
"""Sometimes follows a quick call. Without it, a call that fails at once would stop the clock."""


class EmbeddedApplication:
    """
    Calls one member process until `stop`, also while the member stops, and records each call.

    Args:
        process: The process, which must have begun to serve.
        record: Collects the calls for the consistency checks.
    """

    def __init__(self, process: MemberProcess, record: Record) -> None:
        assert process.assembly is not None, "the member must be initialized"
        self._process = process
        self._member = process.assembly.member
        self._channel = InProcessChannel(process.assembly.methods, self._member.clock)
        self._operations = record.operations
        self._member_name = f"{process.machine.name}.{process.number}"
        self._name = f"app-{self._member_name}"
        self._random = process.machine.world.random(self._name)
        self._is_running = True
        process.clock.soon(self._start_task, self._choose_steps())
        if self._random.random() < COMMIT_WAITER_PROBABILITY:
            process.clock.soon(self._start_task, [self._wait_for_commit])

    def _start_task(self, steps: Sequence[Callable[[], Awaitable[None]]]) -> None:
        Deferred.fromCoroutine(self._run(steps)).addErrback(self._report)

    def stop(self) -> None:
        """Begin no more calls."""
        self._is_running = False

    def _choose_steps(self) -> list[Callable[[], Awaitable[None]]]:
        requests = RequestGenerator(self._random, self._name)
        kinds = maintenance_requests(self._random, lambda: self._member.store.revision)
        kinds += [requests.put, requests.delete, requests.range, lambda: requests.range(serializable=True)]
        chosen = self._random.sample(kinds, self._random.randint(1, REQUEST_KINDS_MAX))
        return [partial(self._call, create_request) for create_request in chosen]

    async def _run(self, steps: Sequence[Callable[[], Awaitable[None]]]) -> None:
        clock = self._member.clock
        while self._is_running and not self._process.has_exited:
            began = clock.seconds()
            await self._random.choice(steps)()
            if clock.seconds() - began < QUICK_CALL_SECONDS and self._random.random() < PAUSE_PROBABILITY:
                await deferLater(clock, PAUSE_SECONDS)

    async def _wait_for_commit(self) -> None:
        with suppress(StoppedError):
            await self._member.wait_for_backend_commit()

    async def _call(self, create_request: Callable[[], Message]) -> None:
        request = create_request()
        now = self._process.machine.world.clock.seconds
        # Recorded first, because the process may crash before the call returns.
        unfinished = Operation(self._name, now(), None, request, Unknown("no response"), self._member_name)
        position = len(self._operations)
        self._operations.append(unfinished)
        path = METHOD_BY_REQUEST_TYPE[type(request)].path
        result: CallOutcome
        try:
            result = await self._channel.call(path, request, self._random.choice(TIMEOUTS_SECONDS))
        except EtcdError as error:
            if error.code is Code.DEADLINE_EXCEEDED:
                return
            result = outcome(error.code, error.message)
        if not self._process.has_exited:
            self._operations[position] = replace(unfinished, returned_at=now(), outcome=result)

    def _report(self, failure: Failure) -> None:
        if not self._process.has_exited:
            self._process.machine.world.problem(self._name, f"raised: {failure.getTraceback()}")
