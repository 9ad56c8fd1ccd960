"""One case, from the set-up of its phase to the checks after a restart."""

import fcntl
import gc
import json
import os
import shutil
import socket
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from typing import Any

from twisted.internet.defer import maybeDeferred
from twisted.internet.task import deferLater
from twisted.logger import LogEvent, globalLogPublisher
from twisted.python.failure import Failure

from tests.interop.lifecycle_steps.application import PLANTED, Application
from tests.interop.lifecycle_steps.cases import SCENARIOS, Case, Outcome, Setup
from tests.interop.lifecycle_steps.leftovers import Leftovers
from tests.interop.lifecycle_steps.points import SteppingReactor
from twistedetcd import Config, prefix
from twistedetcd.errors import EtcdError, StoppedError
from twistedetcd.member_data.volume import DirectoryChangedError

POLL_SECONDS = 0.002
RETRY_SECONDS = 0.05
PAUSE_SECONDS = 0.01
"""How long another program holds the directory, and how long the phase of a failure lasts at least."""


class CaseRun:
    """Runs a case on a new service.  If the outcome has problems, the process may be unfit for another."""

    def __init__(self, reactor: SteppingReactor, setup: Setup, case: Case) -> None:
        self._reactor = reactor
        self._setup = setup
        self._phase = case.phase
        self._scenario = SCENARIOS[setup.scenario]
        options = {**setup.options_of(0), "fsync_in": "thread", **self._scenario.options}
        self._data_directory = options["data_dir"]
        self._backup_directory = f"{setup.directory}/backups"
        if self._scenario.has_backups:
            options["backup_to"] = self._backup_directory
        self._application = Application(Config.from_options(**options), reactor, case)
        self._etcd = self._application.etcd
        self._leftovers = Leftovers(reactor, self._data_directory)

    async def run(self) -> Outcome:
        application, points = self._application, self._application.points
        self._reactor.after_step = points.after_step
        globalLogPublisher.addObserver(self._report_logged_failure)
        try:
            self._prepare_directories()
            await self._run_phase()
            await self._check_last_call()
            await self._stop()
            await self._check_restart()
            await self._stop()
        except Exception as error:
            application.problems.append(repr(error))
        gc.collect()  # A Deferred logs its unhandled error when it is collected.
        globalLogPublisher.removeObserver(self._report_logged_failure)
        return Outcome(application.problems, points.has_acted, points.step_count, points.callbacks)

    def _report_logged_failure(self, event: LogEvent) -> None:
        if event.get("log_failure") is not None:
            self._application.report("logged", event["log_failure"])

    # The phase.

    def _prepare_directories(self) -> None:
        for directory in (self._data_directory, self._backup_directory):
            if self._scenario.is_new and os.path.isdir(directory):
                shutil.rmtree(directory)
        os.makedirs(self._backup_directory, exist_ok=True)

    async def _run_phase(self) -> None:
        application = self._application
        with ExitStack() as phase:
            phase.callback(setattr, application.points, "is_in_phase", False)
            if self._phase == "failing-start":
                port = self._setup.client_ports[0]
                phase.enter_context(socket.create_server(("127.0.0.1", port)))
                application.expected_errors.append(f":{port}")
            if self._phase in ("start", "failing-start"):
                self._begin_start()
            else:
                await self._start_and_serve()
                self._begin_later_phase()
            application.points.after_step()
            await self._wait_for_pending(except_for="watch")  # If no put succeeds, only a stop ends it.

    def _begin_start(self) -> None:
        application = self._application
        if self._scenario.is_locked:
            holder = os.open(self._data_directory, os.O_RDONLY)
            fcntl.flock(holder, fcntl.LOCK_EX)
            application.track("unlocked", deferLater(self._reactor, PAUSE_SECONDS, os.close, holder))
        application.points.is_in_phase = True
        application.track("early ready", self._etcd.ready, StoppedError)
        application.start()
        application.begin_writes()

    async def _start_and_serve(self) -> None:
        application = self._application
        application.start()
        await self._wait("the first start", self._etcd.ready)
        if self._scenario.role is not None:
            await self._take_role()
        # A stop must release the lock, which is a write.
        await self._retry("a lock", lambda: self._etcd.client.lock(f"lock-{time.monotonic_ns()}").acquire())
        application.begin_watch()
        application.begin_writes()

    def _begin_later_phase(self) -> None:
        application = self._application
        application.points.is_in_phase = True
        if self._phase == "stop":
            application.stop()
        elif self._phase == "failure":
            application.fail_member()
            application.track("pause", deferLater(self._reactor, PAUSE_SECONDS))
        elif self._phase == "reopen":
            self._etcd.member.failed(Failure(DirectoryChangedError(PLANTED)))
            application.track_ready()

    async def _take_role(self) -> None:
        """Transfer the leadership to the member or away from it."""
        should_lead = self._scenario.role == "leader"
        ports = self._setup.client_ports
        deadline = time.monotonic() + self._setup.wait_seconds_max
        while self._etcd.member.node.is_leader != should_lead:
            assert time.monotonic() < deadline, f"the member did not become a {self._scenario.role}"
            status = await self._post(ports[0 if should_lead else 1], "maintenance/status")
            # Only the leader accepts the call.  The loop notices if none did.
            for port in ports[1:] if should_lead else ports[:1]:
                await self._post(
                    port, "maintenance/transfer-leadership", targetID=status["header"]["member_id"]
                )

    async def _post(self, port: int, route: str, **fields: str) -> Any:
        def post() -> Any:
            with closing(HTTPConnection("127.0.0.1", port, timeout=self._setup.wait_seconds_max)) as http:
                http.request("POST", f"/v3/{route}", json.dumps(fields))
                return json.load(http.getresponse())

        with ThreadPoolExecutor(1) as thread:
            response = thread.submit(post)
            while not response.done():
                await deferLater(self._reactor, POLL_SECONDS)
        return response.result()

    # The checks.

    async def _check_last_call(self) -> None:
        application = self._application
        if not application.wants_member:
            assert not self._etcd.running, "the service runs after its stop"
            self._check_leftovers()
        elif not application.has_failed:
            assert self._etcd.running, "the service does not run after its start"
            await self._wait("ready after the action", self._etcd.ready)
            await self._retry("a put after the action", lambda: application.put(self._etcd.client))

    async def _stop(self) -> None:
        self._application.stop()
        await self._wait_for_pending()
        self._check_leftovers()

    def _check_leftovers(self) -> None:
        leftovers = self._leftovers.find()
        assert not leftovers, f"left after the stop: {', '.join(leftovers)}"

    async def _check_restart(self) -> None:
        application = self._application
        application.start()
        await self._wait("the restart", self._etcd.ready)
        keys = prefix(application.key_prefix)
        response = await self._retry("a read after the restart", lambda: self._etcd.client.range(*keys))
        lost = application.acknowledged - {record.key for record in response.kvs}
        assert not lost, f"{len(lost)} acknowledged writes are lost"

    # Waiting.

    async def _until(self, condition: Callable[[], bool]) -> bool:
        deadline = time.monotonic() + self._setup.wait_seconds_max
        while not condition() and time.monotonic() < deadline:
            await deferLater(self._reactor, POLL_SECONDS)
        return condition()

    async def _wait_for_pending(self, except_for: str = "") -> None:
        def pending() -> set[str]:
            return set(self._application.pending) - {except_for}

        have_fired = await self._until(lambda: not pending())
        assert have_fired, f"never fired: {', '.join(sorted(pending()))}"

    async def _wait(self, name: str, awaitable: Awaitable[Any]) -> Any:
        """Return a result.  Unlike ``addTimeout``, this cancels nothing, and resumes on its own stack."""
        results: list[Any] = []
        maybeDeferred(lambda: awaitable).addBoth(results.append)
        has_fired = await self._until(lambda: bool(results))
        assert has_fired, f"never fired: {name}"
        if isinstance(results[0], Failure):
            results[0].raiseException()
        return results[0]

    async def _retry(self, name: str, call: Callable[[], Awaitable[Any]]) -> Any:
        """Repeat a call until it succeeds, because a busy machine causes elections and timeouts."""
        deadline = time.monotonic() + self._setup.wait_seconds_max
        while True:
            try:
                return await self._wait(name, call())
            except EtcdError as error:
                if isinstance(error, StoppedError) or time.monotonic() > deadline:
                    raise AssertionError(f"{name} failed: {error!r}") from error
            await deferLater(self._reactor, RETRY_SECONDS)
