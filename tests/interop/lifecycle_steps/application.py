"""An application that embeds a member, and records what the service's public interface does to it."""

from collections.abc import Sequence
from itertools import count
from typing import Any
from uuid import uuid4

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from tests.interop.lifecycle_steps.cases import Case
from tests.interop.lifecycle_steps.points import Points
from twistedetcd import Config, EtcdService, prefix
from twistedetcd.client.client import EtcdClient
from twistedetcd.errors import EtcdError, MemberError, StoppedError
from twistedetcd.server.member import EtcdServer

PLANTED = "planted by the test"
"""The message of each failure that the test causes."""
WRITER_COUNT = 3
PUTS_PER_WRITER = 4


class Application:
    """
    Owns a service, and takes the action of a case at its point.

    Attributes:
        problems: The rules that were broken so far.
        pending: A name for each Deferred that has yet to fire.
        acknowledged: The keys whose put has succeeded.
        expected_errors: Parts of the messages of errors that the test has caused.
        wants_member: Whether the last call was ``startService``, and not ``stopService``.
    """

    def __init__(self, config: Config, reactor: Any, case: Case) -> None:
        self._reactor = reactor
        self._key_numbers = count()
        self._last_stop: Deferred[Any] | None = None
        self._failed_members: list[EtcdServer | None] = []
        self.points = Points(case.point, lambda: self.act(case.action.split()))
        self.problems: list[str] = []
        self.pending: list[str] = []
        self.key_prefix = f"{uuid4().hex}/"
        self.acknowledged: set[bytes] = set()
        self.expected_errors = [PLANTED]
        self.wants_member = False
        self.etcd = EtcdService(config, reactor, on_fatal=self._on_fatal)
        self.etcd.on_waiting = lambda step: self.points.in_callback(f"on_waiting:{step}")
        self.etcd.on_reopening = lambda: self.points.in_callback("on_reopening")
        _Child(self).setServiceParent(self.etcd)

    def act(self, words: Sequence[str]) -> None:
        """Make the calls that an action names."""
        calls = {
            "start": self.start,
            "stop": self.stop,
            "cancel": self._cancel_stop,
            "cancel-ready": self._cancel_ready,
            "fail": self.fail_member,
        }
        for index, word in enumerate(words):
            if word == "/":
                self.track("next turn", deferLater(self._reactor, 0, self.act, words[index + 1 :]))
                return
            try:
                calls[word]()
            except Exception:  # The member may be on the stack, and must not see the error.
                self.report(word, Failure())

    def start(self) -> None:
        self.wants_member = True
        self.etcd.startService()
        self.track_ready()

    def stop(self) -> None:
        self.wants_member = False
        self._last_stop = None  # A callback within `stopService` has nothing to cancel yet.
        self._last_stop = self.track("stopped", self.etcd.stopService(), CancelledError)

    def _cancel_stop(self) -> None:
        if self._last_stop is not None:
            self._last_stop.cancel()

    def _cancel_ready(self) -> None:
        self.track("cancelled ready", self.etcd.ready, CancelledError, StoppedError).cancel()

    def fail_member(self) -> None:
        """Make the member fail for good, if one is open."""
        member = self._open_member()
        if member is not None:
            self._failed_members.append(member)
            member.failed(Failure(MemberError(PLANTED)))

    @property
    def has_failed(self) -> bool:
        """Whether the service's member has failed, and no new member has replaced it."""
        member = self._open_member()
        return bool(self._failed_members) and (member is None or member in self._failed_members)

    def _open_member(self) -> EtcdServer | None:
        try:
            return self.etcd.member
        except AssertionError, StoppedError:  # The service has no member.
            return None

    def _on_fatal(self, failure: Failure) -> None:
        self._failed_members.append(self._open_member())
        self.report("on_fatal", failure)
        self.points.in_callback("on_fatal")

    def track_ready(self) -> None:
        self.track("ready", self.etcd.ready, StoppedError)

    def track(self, name: str, deferred: Deferred[Any], *allowed: type[Exception]) -> Deferred[Any]:
        """Require that a Deferred fires, with a result or an allowed error.  Its callback is a point."""

        def on_fired(result: Any) -> None:
            if isinstance(result, Failure) and not result.check(*allowed):
                self.report(name, result)
            self.points.in_callback(name)
            self.pending.remove(name)

        self.pending.append(name)
        return deferred.addBoth(on_fired)

    def report(self, source: str, failure: Failure) -> None:
        """Record an error as a problem, unless the test has caused it."""
        if not any(text in failure.getErrorMessage() for text in self.expected_errors):
            self.problems.append(f"{source}: {failure.value!r}")

    async def put(self, client: EtcdClient) -> None:
        """Put a new key, which the member must keep if the put succeeds."""
        key = f"{self.key_prefix}{next(self._key_numbers)}".encode()
        await client.put(key, "value")
        self.acknowledged.add(key)

    def begin_writes(self) -> None:
        """Start a few writers, if the service has a client yet."""

        async def write(client: EtcdClient) -> None:
            for _ in range(PUTS_PER_WRITER):
                await self.put(client)
                self.points.in_callback("put")

        try:
            client = self.etcd.client
        except StoppedError:
            return
        for _ in range(WRITER_COUNT):
            self.track("writer ended", Deferred.fromCoroutine(write(client)), EtcdError)

    def begin_watch(self) -> None:
        """Watch the writers' keys until the first event, or until the client closes."""
        watch = self.etcd.client.watch(*prefix(self.key_prefix))
        self.track("watch", watch.next(), EtcdError, StopAsyncIteration)


class _Child(Service):
    """A child service that writes while it stops, as one that withdraws its registration does."""

    def __init__(self, application: Application) -> None:
        self._application = application

    def startService(self) -> None:
        if self.running:
            self._application.problems.append("a running child was started")
        super().startService()
        self._application.points.in_callback("child starts")

    def stopService(self) -> Deferred[Any]:
        application = self._application
        if not self.running:
            application.problems.append("a child was stopped that was not running")
        super().stopService()
        application.points.in_callback("child stops")
        written = maybeDeferred(lambda: application.put(application.etcd.client))
        return application.track("child stopped", written, EtcdError, CancelledError)
