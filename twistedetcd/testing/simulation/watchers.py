"""Simulated clients that watch from current, past or future revisions and resume broken streams."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from twistedetcd.errors import Code
from twistedetcd.pb.rpc_pb2 import WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse
from twistedetcd.testing.checks import Watch
from twistedetcd.testing.simulation.caller import Caller
from twistedetcd.testing.simulation.requests import WORKLOAD_KEY_RANGES, WORKLOAD_KEYS

if TYPE_CHECKING:
    from twistedetcd.testing.simulation.calls import ClientCall
    from twistedetcd.testing.simulation.machine import Machine
    from twistedetcd.util.call_heap import TimedCall

WATCH_METHOD_PATH = "/etcdserverpb.Watch/Watch"
WATCH_CREATE_TIMEOUT_SECONDS = 3.0
"""Timeout for creating a watch, after which the client retries on a random member."""
WATCH_IDLE_TIMEOUT_SECONDS = 15.0
"""Inactivity timeout of a watch stream."""
PROGRESS_REQUEST_INTERVAL_SECONDS = 2.0
"""Interval between watch progress requests."""
RETRY_DELAY_SECONDS = 0.3
"""Mean delay before reconnecting a broken watch stream."""


class WatchClient:
    """
    A simulated client that watches keys, with one Watch stream open at a time.

    Like many etcd clients, it resumes after the revision in the header of its last events.

    Args:
        caller: Sends and records the requests.
        machines: The machines to send requests to.
    """

    def __init__(self, caller: Caller, machines: Sequence[Machine]) -> None:
        self.caller = caller
        self._random = caller.world.random(f"watcher {caller.name}")
        self._machines = machines
        self._is_stopped = False
        self.revision = 1
        """The highest revision seen in a watch response."""
        self.stream: WatchStream | None = None

    def run(self) -> Deferred[None]:
        """Start watching; the Deferred fires when the last stream closes after `stop`."""
        return Deferred.fromCoroutine(self._run_watch_loop())

    def stop(self) -> None:
        """Stop opening new watch streams, leaving the current one open."""
        self._is_stopped = True

    async def _run_watch_loop(self) -> None:
        before: Watch | None = None
        while not self._is_stopped:
            machine = self._random.choice(self._machines)
            request = self._new_watch_request() if before is None else self._build_resume_request(before)
            self.stream = stream = WatchStream(self, machine, request, before)
            watch = await stream.closed
            await self.caller.pause(self._random.expovariate(1 / RETRY_DELAY_SECONDS))
            if watch.received:
                before = watch if self._random.random() < 0.8 else None

    def _new_watch_request(self) -> WatchCreateRequest:
        random = self._random
        key, end = (
            random.choice(WORKLOAD_KEY_RANGES)
            if random.random() < 0.7
            else (random.choice(WORKLOAD_KEYS), b"")
        )
        request = WatchCreateRequest(key=key, range_end=end)
        where = random.choice(("now", "now", "past", "future"))
        if where == "past":
            request.start_revision = max(1, self.revision - random.choice((0, 3, 30, 300)))
        elif where == "future":
            request.start_revision = self.revision + random.choice((2, 10, 50))
        request.prev_kv = random.random() < 0.4
        request.progress_notify = random.random() < 0.5
        request.fragment = random.random() < 0.2
        if random.random() < 0.2:
            request.filters.append(random.choice((WatchCreateRequest.NOPUT, WatchCreateRequest.NODELETE)))
        return request

    def _build_resume_request(self, before: Watch) -> WatchCreateRequest:
        request = WatchCreateRequest()
        request.CopyFrom(before.request)
        request.start_revision = before.next_revision
        return request


class WatchStream:
    """
    A gRPC stream that carries one watch and records its responses.

    Args:
        watch_client: The watcher.
        machine: The machine whose member serves it.
        request: The request of the watch.
        previous_watch: The earlier watch that this one resumes, if any.

    Attributes:
        closed: Fires with the recorded watch when the stream ends.
    """

    def __init__(
        self,
        watch_client: WatchClient,
        machine: Machine,
        request: WatchCreateRequest,
        previous_watch: Watch | None,
    ) -> None:
        self._watch_client = watch_client
        self._caller = caller = watch_client.caller
        self._clock = caller.world.clock
        self._create_request = request
        self._previous_watch = previous_watch
        self._called_at = self._clock.seconds()
        self._timestamped_responses: list[tuple[float, WatchResponse]] = []
        self._machine = machine
        self.closed: Deferred[Watch] = Deferred()
        self._watch_call: ClientCall = caller.call(self._on_watch_response, self._on_final_status)
        self._watch_call.begin(machine, WATCH_METHOD_PATH, None)
        self._watch_call.send(WatchRequest(create_request=request).SerializeToString())
        self._idle_timer: TimedCall = self._clock.callLater(WATCH_CREATE_TIMEOUT_SECONDS, self._cancel_watch)
        self._progress_request_timer: TimedCall = self._clock.callLater(
            PROGRESS_REQUEST_INTERVAL_SECONDS, self._send_progress_request
        )

    def _send_progress_request(self) -> None:
        self._progress_request_timer = self._clock.callLater(
            PROGRESS_REQUEST_INTERVAL_SECONDS, self._send_progress_request
        )
        self._watch_call.send(WatchRequest(progress_request=WatchProgressRequest()).SerializeToString())

    def _on_watch_response(self, message: bytes) -> None:
        if self.closed.called:
            return  # The recording has ended, and the simulation runs on for other checks.
        response = WatchResponse.FromString(message)
        self._timestamped_responses.append((self._clock.seconds(), response))
        self._idle_timer.reset(WATCH_IDLE_TIMEOUT_SECONDS)
        self._watch_client.revision = max(self._watch_client.revision, response.header.revision)
        if response.canceled:
            self._caller.refused(self._machine, response.cancel_reason.rpartition("desc = ")[2])
            self._cancel_watch()

    def _on_final_status(self, code: Code, text: str) -> None:
        self._record_watch_and_close(self._clock.seconds())

    def _cancel_watch(self) -> None:
        self._watch_call.cancel()
        self._record_watch_and_close(self._clock.seconds())

    def stop_recording(self) -> None:
        """End the recording at the end of a run, when the stream is still open."""
        if not self.closed.called:
            self._watch_call.cancel()
            self._record_watch_and_close(None)

    def _record_watch_and_close(self, ended_at: float | None) -> None:
        for timer in (self._idle_timer, self._progress_request_timer):
            if timer.active():
                timer.cancel()
        caller = self._caller
        watch = Watch(
            caller.name,
            self._create_request,
            self._called_at,
            self._timestamped_responses,
            ended_at,
            self._previous_watch,
            resumes_by_header=True,
        )
        if self._timestamped_responses or ended_at is None:
            caller.record.watches.append(watch)
        caller.world.note(caller.name, f"@{self._machine.name} {str(watch).removeprefix(caller.name)}")
        self.closed.callback(watch)
