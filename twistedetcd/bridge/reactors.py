"""The reactors that run a client in a background thread or greenlet."""

import io
import os
import select
import threading
import time
import weakref
from collections.abc import Callable, Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Any

from twisted.internet.interfaces import IReadDescriptor
from twisted.internet.posixbase import PosixReactorBase
from twisted.internet.selectreactor import SelectReactor
from twisted.python.failure import Failure
from zope.interface import implementer
from zope.interface.ro import C3  # type: ignore[attr-defined]

from twistedetcd.util.green import green_thread_library
from twistedetcd.util.logger import Logger
from twistedetcd.util.twisted_private import skip_io_thread_registration

if TYPE_CHECKING or hasattr(select, "poll"):  # unlike epoll, poll shares no state with a forked child
    from twisted.internet.pollreactor import PollReactor as _Base
else:
    from twisted.internet.selectreactor import SelectReactor as _Base

_reactor_log = Logger()
_WAIT_SECONDS_MAX = 0.5
"""
Under eventlet, a forked child shares its parent's epoll object, and can remove a socket from it.

A fork can therefore delay one of the parent's calls by this time.
"""

# zope.interface loads this setting at the first TLS connection of a process, and raises RuntimeError if two
# threads do so at once, such as a client's and an embedded member's.  So load it before they exist.
getattr(C3, "WARN_BAD_IRO", None)


@implementer(IReadDescriptor)
class _WakeUpPipe:
    """
    A pipe that interrupts a reactor's wait, and never makes its reader or writer wait.

    Twisted's own uses ``os.read`` and ``os.write``, which eventlet replaces with functions that first wait
    in its hub, without a timeout.  The hub rejects a second greenlet that writes meanwhile.  A forked child
    can also take the byte, or remove the pipe from the shared epoll object, so that the wait never ends.
    ``FileIO`` is not patched, and returns ``None`` if the pipe is empty or full.
    """

    def __init__(self) -> None:
        self._owner_pid = os.getpid()
        read_end, write_end = os.pipe()
        for descriptor in read_end, write_end:
            os.set_blocking(descriptor, False)
            # The last reference closes the pipe, so no thread can write to a number that has been reused.
            weakref.finalize(self, os.close, descriptor).atexit = False
        # A file that owned its descriptor would close it with a ResourceWarning.
        self._reader = io.FileIO(read_end, "r", closefd=False)
        self._writer = io.FileIO(write_end, "w", closefd=False)

    def fileno(self) -> int:
        return self._reader.fileno()

    def logPrefix(self) -> str:
        return "-"

    def wakeUp(self) -> None:
        if os.getpid() == self._owner_pid:  # a forked child may have reused the descriptor's number
            self._writer.write(b"x")

    def doRead(self) -> None:
        self._reader.read(io.DEFAULT_BUFFER_SIZE)

    def connectionLost(self, reason: Failure) -> None:
        """Stay open when the reactor stops, because another thread may be about to write."""


class _IsolatedReactor(PosixReactorBase):
    """A reactor on the monotonic clock that leaves the process's global state alone."""

    seconds = staticmethod(time.monotonic)
    thread_id: int | None = None

    def __init__(self) -> None:
        super().__init__()
        skip_io_thread_registration(self)
        self.pending_callback_batches: dict[tuple[Callable[..., None], object], list[Any]] = {}

    def installWaker(self) -> None:
        if self.waker is None:
            self.waker = _WakeUpPipe()
            self.addReader(self.waker)

    def wakeUp(self) -> None:
        if (waker := self.waker) is not None:  # read once, because the reactor's thread drops it at the end
            waker.wakeUp()

    def runUntilCurrent(self) -> None:
        super().runUntilCurrent()
        self.run_batched_callbacks()

    def run_batched_callbacks(self) -> None:
        """
        Pass the items that ``ReactorThread.add_to_callback_batch`` batched in this iteration
        to their callbacks.

        Doing so just before the reactor sleeps avoids contention for the GIL.
        """
        while self.pending_callback_batches:
            (deliver, target), items = self.pending_callback_batches.popitem()
            deliver(target, items)


class NativeReactor(_IsolatedReactor, _Base):
    """The reactor of a real thread."""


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


class GreenReactor(_IsolatedReactor, SelectReactor):
    """
    The reactor of a greenlet.

    It must yield while it waits, although Twisted may have imported ``poll`` before the patch, and it
    survives a fork, after which it must leave the parent's sockets alone.
    """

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
