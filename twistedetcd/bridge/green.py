"""
Support for processes in which gevent or eventlet has replaced threads with greenlets.

There the reactor's "thread" is a greenlet.  It must yield while it waits, although Twisted may have imported
``poll`` before the patch, and it survives a fork, after which it must leave the parent's sockets alone.
"""

from __future__ import annotations

import os
import select
import sys
import threading
from collections.abc import Sequence
from importlib import import_module
from typing import Any

from twisted.internet.selectreactor import SelectReactor
from twisted.logger import Logger
from twisted.python.failure import Failure

NEEDS_REAL_THREADS_MESSAGE = (
    "an embedded member needs real threads, which gevent or eventlet has replaced: "
    "run it in another process, and use connect()"
)
_reactor_log = Logger()
_WAIT_SECONDS_MAX = 0.5
"""Under eventlet, a forked child shares its parent's epoll object, and can remove a socket from it."""


def green_thread_library() -> str | None:
    """Return ``"gevent"`` or ``"eventlet"`` if that library has patched threads."""
    # A module that is still being imported lacks the function, and has patched nothing.
    is_patched = getattr(sys.modules.get("gevent.monkey"), "is_module_patched", None)
    if is_patched and is_patched("threading"):
        return "gevent"
    is_patched = getattr(sys.modules.get("eventlet.patcher"), "is_monkey_patched", None)
    return "eventlet" if is_patched and is_patched("thread") else None


def _wait_until_ready(
    readers: Sequence[Any], writers: Sequence[Any], seconds: float
) -> tuple[Sequence[Any], Sequence[Any]]:
    """Let other greenlets run until one of the files is ready, and return the readable and writable ones."""
    if green_thread_library() == "eventlet":
        readable, writable, _ = import_module("eventlet.green.select").select(readers, writers, [], seconds)
        return readable, writable
    poller = import_module("gevent.select").poll()  # gevent's select rejects descriptors above 1023
    for file in {*readers, *writers}:
        poller.register(
            file, (select.POLLIN if file in readers else 0) | (select.POLLOUT if file in writers else 0)
        )
    events = dict.fromkeys((file.fileno() for file in (*readers, *writers)), 0)
    for descriptor, event in poller.poll(seconds * 1000):
        events[descriptor] |= event
    return (
        [file for file in readers if events[file.fileno()] & ~select.POLLOUT],
        [file for file in writers if events[file.fileno()] & ~select.POLLIN],
    )


class GreenReactor(SelectReactor):
    """A reactor for a client that runs in a greenlet."""

    def __init__(self) -> None:
        super().__init__()
        self._owner_pid = os.getpid()

    def doIteration(self, delay: float | None) -> None:
        seconds = _WAIT_SECONDS_MAX if delay is None else min(delay, _WAIT_SECONDS_MAX)
        readable, writable = _wait_until_ready(self.getReaders(), self.getWriters(), seconds)
        if os.getpid() != self._owner_pid:
            threading.Event().wait()  # for ever, because the reactor's loop catches every exception
        for file in readable:
            if file in self.getReaders():  # an earlier callback may have removed it
                self._handle_ready_file(file, file.doRead)
        for file in writable:
            if file in self.getWriters():
                self._handle_ready_file(file, file.doWrite)

    def _handle_ready_file(self, file: Any, handle: Any) -> None:
        try:
            error = handle()
        except Exception as unexpected:
            _reactor_log.failure("unexpected error on a connection of the etcd client")
            error = unexpected
        if error:
            self.removeReader(file)
            self.removeWriter(file)
            file.connectionLost(Failure(error))
