"""
Applications inside the embedded members, which call them from ``startService`` until the process ends.

A client on the network cannot reach a member that waits, reopens or stops, but an application can.  Its
operations go into the checked history, and these rules must hold as well:

1. Every call ends, in bounded time, and before a graceful stop has finished.
2. A watch that the application begins at its start sees the puts that it makes afterwards.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import count

from google.protobuf.message import Message
from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedetcd.api.held_calls import WATCH_PATH
from twistedetcd.client.core import RANGE_PATH
from twistedetcd.errors import EtcdError, NoLeaderError
from twistedetcd.pb.rpc_pb2 import (
    PutRequest,
    PutResponse,
    RangeRequest,
    ResponseHeader,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
)
from twistedetcd.testing.checks import Operation, Unknown, Watch, outcome
from twistedetcd.testing.simulation.caller import CallOutcome, Record
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.world import World

KEY = b"1"
"""Sorts before the other clients' keys, so that few of their watches and ranges include it."""
FIRST_PAUSE_SECONDS = 0.02
"""The mean pause between calls begins here at each change of the member's state, and then grows."""
PAUSE_GROWTH = 1.3
PAUSE_SECONDS_MAX = 1.5
"""An application that calls more often would make a seed slower, but meet no other state."""
REQUEST_TIMEOUTS_MAX = 3
"""A call may wait one timeout for the start and one in the member.  The third allows for coarse timers."""
STARTING_REQUEST_TIMEOUTS_MAX = 1.3
"""The same limit while the member has never served, so that the call can only have waited for the start."""
WATCH_REFUSED = "a starting member refused a watch"
NEVER_ENDED = "an in-process call never ended"


class Applications:
    """
    Puts an `Application` into each process of an embedded member.

    Attributes:
        may_call: Whether the applications make calls at all.
        may_write: Whether they make puts too.
        on_put_acknowledged: Callbacks for each put that succeeds.
    """

    def __init__(self, world: World, record: Record, counts: Counter[str]) -> None:
        self.record, self.counts = record, counts
        self.may_call = self.may_write = True
        self.on_put_acknowledged: list[Callable[[MemberProcess, Operation], None]] = []
        self._applications: list[Application] = []
        world.on_starting.append(self._add_application)

    def _add_application(self, process: MemberProcess) -> None:
        if process.machine.is_embedded:
            self._applications.append(Application(process, self))

    def record_unfinished_calls(self) -> None:
        """Add the watches to the history, and the calls that have no result, as after a crash."""
        for application in self._applications:
            application.record_unfinished_calls()


@dataclass(eq=False)
class _PendingCall:
    request: Message
    called_at: float
    waited_seconds: float = 0.0
    """The sum of the application's pauses since the call.  It leaves out the time of a frozen process."""


class Application(Service):
    """A child of the member's service, which calls its in-process client without waiting for responses."""

    def __init__(self, process: MemberProcess, applications: Applications) -> None:
        self._process, self._applications = process, applications
        self._world = process.machine.world
        self._member_name = f"{process.machine.name}.{process.number}"
        self._name = f"app-{self._member_name}"
        self._random = self._world.random(self._name)
        self._values = count()
        self._pending: dict[_PendingCall, None] = {}
        self._mean_pause_seconds = FIRST_PAUSE_SECONDS
        self._was_serving = False
        self._watch: Watch | None = None
        self._watch_responses: list[tuple[float, WatchResponse]] = []
        self.setServiceParent(process.service)
        process.on_stopped.append(self._check_all_calls_ended)

    def startService(self) -> None:
        super().startService()
        if self._applications.may_call:
            self._begin_watch()
        self._call_repeatedly(0.0)

    def stopService(self) -> Deferred[None]:
        """Make a last call, and sometimes delay the member's stop until its response."""
        super().stopService()
        stopped: Deferred[None] = Deferred()
        ended = self._call() if self._applications.may_call else None
        if ended is not None and self._random.random() < 0.5:
            ended.addCallback(lambda _: None if stopped.called else stopped.callback(None))
        else:
            stopped.callback(None)
        return stopped

    def _call_repeatedly(self, paused_seconds: float) -> None:
        process = self._process
        if process.is_serving != self._was_serving:
            self._was_serving, self._mean_pause_seconds = process.is_serving, FIRST_PAUSE_SECONDS
        pause_seconds = self._random.uniform(0.5, 1.5) * self._mean_pause_seconds
        self._mean_pause_seconds = min(PAUSE_GROWTH * self._mean_pause_seconds, PAUSE_SECONDS_MAX)
        process.clock.callLater(pause_seconds, self._call_repeatedly, pause_seconds)
        timeouts_max = REQUEST_TIMEOUTS_MAX if process.has_served else STARTING_REQUEST_TIMEOUTS_MAX
        for call in list(self._pending):
            call.waited_seconds += paused_seconds
            if call.waited_seconds > timeouts_max * process.machine.config.request_timeout_seconds:
                self._report_never_ended(call, f"within {call.waited_seconds:.0f} s")
        if self._applications.may_call:
            self._call()

    def _call(self) -> Deferred[None]:
        client, request = self._process.client, self._choose_request()
        call = _PendingCall(request, self._world.clock.seconds())
        self._pending[call] = None
        self._applications.counts["early_calls"] += not self._process.is_serving
        if isinstance(request, PutRequest):  # This method has a fast path.
            result = client.put(request.key, request.value)
            response = result.addCallback(lambda at: PutResponse(header=ResponseHeader(revision=at)))
            return response.addBoth(self._on_result, call)
        return client.call(RANGE_PATH, request).addBoth(self._on_result, call)

    def _choose_request(self) -> Message:
        if self._applications.may_write and self._random.random() < 0.5:
            return PutRequest(key=KEY, value=f"{self._name}-{next(self._values)}".encode())
        return RangeRequest(key=KEY, serializable=self._random.random() < 0.5)

    def _on_result(self, result: Message | Failure, call: _PendingCall) -> None:
        if self._process.has_exited or call not in self._pending:
            return
        if not isinstance(result, Failure):
            operation = self._record(call, result, self._world.clock.seconds())
            if isinstance(result, PutResponse):
                self._check_watch_covers(operation)
                for callback in self._applications.on_put_acknowledged:
                    callback(self._process, operation)
        elif isinstance(error := result.value, EtcdError):
            self._record(call, outcome(error.code, error.message), self._world.clock.seconds())
        else:
            self._record(call, Unknown("raised"), None)
            self._world.problem(self._name, f"raised: {result.getTraceback()}")

    def _record(self, call: _PendingCall, result: CallOutcome, returned_at: float | None) -> Operation:
        del self._pending[call]
        operation = Operation(
            self._name, call.called_at, returned_at, call.request, result, self._member_name
        )
        self._applications.record.operations.append(operation)
        if self._world.transcript is not None:
            self._world.note(self._name, str(operation).removeprefix(self._name))
        return operation

    def _check_all_calls_ended(self) -> None:
        for call in list(self._pending):
            self._report_never_ended(call, "before the stop had finished")

    def _report_never_ended(self, call: _PendingCall, when: str) -> None:
        operation = self._record(call, Unknown("no response"), None)
        self._world.problem(self._name, f"{NEVER_ENDED} {when}: {operation}")

    def _begin_watch(self) -> None:
        request = WatchCreateRequest(key=KEY)
        self._watch = Watch(self._name, request, self._world.clock.seconds(), self._watch_responses)
        stream = self._process.client.channel.open(WATCH_PATH, self._on_watch_response)
        stream.ended.addErrback(self._on_watch_failure)
        stream.send(WatchRequest(create_request=request), lasts=True)

    def _on_watch_failure(self, failure: Failure) -> None:
        failure.trap(EtcdError)
        if failure.check(NoLeaderError) and not self._process.has_served:
            self._world.problem(self._name, f"{WATCH_REFUSED}, so it would miss the puts that wait meanwhile")

    def _on_watch_response(self, response: WatchResponse) -> None:
        if not self._process.has_exited:
            self._watch_responses.append((self._world.clock.seconds(), response))

    def _check_watch_covers(self, put: Operation) -> None:
        if self._watch is not None and self._watch.start_revision > put.revision:
            self._world.problem(self._name, f"its watch began after its later put: {put}")

    def record_unfinished_calls(self) -> None:
        """Add the watch to the history, and the calls that have no result."""
        for call in list(self._pending):
            self._record(call, Unknown("no response"), None)
        if self._watch is not None:
            responses = list(self._watch_responses)
            ended_at = responses[-1][0] if responses else self._watch.called_at
            self._applications.record.watches.append(
                replace(self._watch, received=responses, ended_at=ended_at)
            )
            self._watch = None
