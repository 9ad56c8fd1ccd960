"""Runs a client in a background thread, and recreates it after a fork."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Sequence
from threading import RLock
from typing import Generic, NamedTuple, TypeVar

from twistedetcd.bridge.thread import ReactorThread
from twistedetcd.client.channel import connect
from twistedetcd.client.client import ConnectOptions, EtcdClient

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
        channel = connect(thread.reactor, endpoints, on_dropped=thread.stop, **options)
    except BaseException:
        thread.stop()
        raise
    return ClientSession(thread, EtcdClient(channel, thread.reactor), owns_reactor_thread=True)


def open_session_per_process(
    endpoints: str | Iterable[str], options: ConnectOptions
) -> PerProcessValue[ClientSession]:
    """Create a network client now, and again in each forked child."""
    reusable = endpoints if isinstance(endpoints, str) else list(endpoints)
    if tls := options.get("tls"):  # a child may have another working directory
        options = {**options, "tls": tls.with_absolute_paths()}
    return PerProcessValue(lambda: open_session(reusable, options))
