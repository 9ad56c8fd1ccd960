"""Runs a client or an embedded member in a background thread, and recreates the client after a fork."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Sequence
from threading import RLock
from typing import Generic, NamedTuple, TypeVar

from twisted.python.failure import Failure

from twistedetcd.bridge.thread import ReactorJob, ReactorThread
from twistedetcd.client.client import ConnectOptions, EtcdClient, connect
from twistedetcd.config import Config
from twistedetcd.config.options import Options

ValueT = TypeVar("ValueT")


class PerProcessValue(Generic[ValueT]):
    """A value that is created now, and again on first use in each forked child."""

    def __init__(self, create: Callable[[], ValueT]) -> None:
        self._value_factory = create
        # A child keeps its parent's value, so that no finalizer touches their shared connections.
        self._values_by_pid = {os.getpid(): create()}
        self._locks_by_pid: dict[
            int, RLock
        ] = {}  # a lock that is held during a fork is never released in the child

    def __call__(self) -> ValueT:
        pid = os.getpid()
        if pid not in self._values_by_pid:
            with self._locks_by_pid.setdefault(pid, RLock()):
                if pid not in self._values_by_pid:
                    self._values_by_pid[pid] = self._value_factory()
        return self._values_by_pid[pid]


class ClientSession(NamedTuple):
    """A Twisted client, the thread that it runs in, and whether closing the client stops that thread."""

    thread: ReactorThread
    client: EtcdClient
    owns_reactor_thread: bool = False


def open_session(endpoints: str | Sequence[str], options: ConnectOptions) -> ClientSession:
    """Create a network client with a thread of its own."""
    thread = ReactorThread()
    try:
        return ClientSession(
            thread, connect(endpoints, reactor=thread.reactor, **options), owns_reactor_thread=True
        )
    except BaseException:
        thread.stop()
        raise


def open_session_per_process(
    endpoints: str | Iterable[str], options: ConnectOptions
) -> PerProcessValue[ClientSession]:
    """Create a network client now, and again in each forked child."""
    reusable = endpoints if isinstance(endpoints, str) else list(endpoints)
    return PerProcessValue(lambda: open_session(reusable, options))


class EmbeddedMember:
    """A member with a thread of its own.  ``urls`` are its client URLs, once it is ready."""

    def __init__(self, config: Config | None, options: Options) -> None:
        from twistedetcd.service import EtcdService  # programs that only connect do not load the server

        if config is not None and options:
            raise TypeError("pass either a Config or options, not both")
        config = config or Config.from_options(**options)
        self.urls: tuple[str, ...] = ()
        self.thread = ReactorThread()
        self._fatal_failure: Failure | None = None
        self._etcd_service = EtcdService(config, self.thread.reactor, on_fatal=self._on_fatal_failure)

    def _on_fatal_failure(self, failure: Failure) -> None:
        if self.urls:  # a failure to start is raised by the start itself
            self._fatal_failure = failure

    def start(self) -> ReactorJob[PerProcessValue[ClientSession]]:
        """Return a job that starts the embedded member. Forked children connect to it over the network."""
        return ReactorJob(self.thread, self._start_etcd_service)

    async def _start_etcd_service(self) -> PerProcessValue[ClientSession]:
        self._etcd_service.startService()
        await self._etcd_service.ready
        self.urls = self._etcd_service.client_urls
        local = ClientSession(self.thread, self._etcd_service.client)
        return PerProcessValue(
            lambda: open_session(self.urls, {}) if self.thread.is_in_forked_child else local
        )

    def stop(self) -> None:
        """Begin stopping the member and its thread; ``thread.join()`` raises the member's fatal error."""
        self.thread.stop(self._stop_etcd_service)

    async def _stop_etcd_service(self) -> None:
        if self._etcd_service.running:
            await self._etcd_service.stopService()
        if self._fatal_failure is not None:
            self._fatal_failure.raiseException()
