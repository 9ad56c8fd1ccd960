"""Runs a client in a background thread, and recreates it after a fork."""

import os
from collections.abc import Callable, Iterable, Sequence
from threading import RLock
from typing import Any, NamedTuple

from twistedetcd.bridge.thread import ReactorThread
from twistedetcd.client.channel import connect
from twistedetcd.client.client import ConnectOptions, EtcdClient
from twistedetcd.client.waiting import refuse_pickling


class PerProcessValue[ValueT]:
    """
    A value that is created now, and again on first use in each forked child or after `reset`.

    Args:
        value_factory: Returns a new value.
        source: What the value is made from.  Resetting that also resets this.
    """

    __reduce__ = refuse_pickling

    def __init__(
        self, value_factory: Callable[[], ValueT], source: PerProcessValue[Any] | None = None
    ) -> None:
        self._value_factory = value_factory
        self._source = source
        self._reset_count = 0
        # A child keeps its parent's value, so that no finalizer touches their shared connections.
        self._values_by_pid_and_generation = {(os.getpid(), self._generation): value_factory()}
        # A lock that is held during a fork is never released in the child.
        self._locks_by_pid: dict[int, RLock] = {}

    @property
    def _generation(self) -> int:
        return self._reset_count + (0 if self._source is None else self._source._generation)

    def __call__(self) -> ValueT:
        values, pid = self._values_by_pid_and_generation, os.getpid()
        key = pid, self._generation
        if key not in values:
            with self._locks_by_pid.setdefault(pid, RLock()):
                if key not in values:
                    values[key] = self._value_factory()
        return values[key]

    def reset(self) -> None:
        """Create the value again on its next use."""
        self._reset_count += 1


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
