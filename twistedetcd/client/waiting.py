"""Helpers for waiting on the reactor: notifications, Deferreds, finalizers and the thread check."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from threading import get_ident
from typing import Any, Generic, TypeVar

from twisted.internet.defer import Deferred, DeferredList, FirstError
from twisted.python import threadable
from twisted.python.failure import Failure

from twistedetcd.errors import ClientClosedError, StoppedError, WrongThreadError
from twistedetcd.failures import stopped_error

ResultT = TypeVar("ResultT")
ManagerT = TypeVar("ManagerT", bound=AbstractAsyncContextManager[Any, None])
current_thread_id = get_ident
"""The source of a reactor's ``thread_id``.  gevent replaces `threading.get_ident`, so it is bound once."""


class Waiters(Generic[ResultT]):
    """A set of Deferreds waiting for the same event, each of which can be cancelled independently."""

    def __init__(self) -> None:
        self._waiter_deferreds: list[Deferred[ResultT]] = []

    def __bool__(self) -> bool:
        return bool(self._waiter_deferreds)

    def wait(self) -> Deferred[ResultT]:
        """Return a Deferred that fires with the next result passed to `notify`."""
        waiter: Deferred[ResultT] = Deferred(self._remove_waiter)
        self._waiter_deferreds.append(waiter)
        return waiter

    def _remove_waiter(self, waiter: Deferred[ResultT]) -> None:
        if waiter in self._waiter_deferreds:
            self._waiter_deferreds.remove(waiter)

    def notify(self, result: ResultT | Failure) -> None:
        """Fire all currently waiting Deferreds with ``result``."""
        waiters, self._waiter_deferreds = self._waiter_deferreds, []
        for waiter in waiters:
            if not waiter.called:  # an earlier waiter's callback may have cancelled it
                waiter.callback(result)  # a Failure runs the errbacks


class OneShotSignal(Waiters[None]):
    """An event that happens once.  Each waiter has its own Deferred, so none can affect another."""

    has_fired = False
    _fired_with_failure: Failure | None = None

    def wait(self) -> Deferred[None]:
        """Return a Deferred that fires with the event, immediately if it has already happened."""
        self._drop_unreferenced_waiter()
        waiter = super().wait()
        if self.has_fired:
            self.notify(self._fired_with_failure)
        return waiter

    def _drop_unreferenced_waiter(self) -> None:
        """
        Discard the newest waiter's Deferred if it has no callbacks and no other references.

        Otherwise a caller that polls ``wait().called`` would leak one Deferred per poll.
        """
        if self._waiter_deferreds:
            # Twisted has renamed the list; under an unknown name, keep it.
            fields = vars(self._waiter_deferreds[-1])
            if not fields.get("_callbacks", fields.get("callbacks", True)):
                reference = weakref.ref(self._waiter_deferreds.pop())
                if (waiter := reference()) is not None:
                    self._waiter_deferreds.append(waiter)

    def fire(self, failure: Failure | None = None) -> None:
        """Notify present and future waiters.  Only the first call has an effect."""
        if not self.has_fired:
            self._drop_unreferenced_waiter()  # it would log the failure as unhandled
            self.has_fired, self._fired_with_failure = True, failure
            self.notify(failure)


class EnterableDeferred(Deferred[ManagerT]):
    """A Deferred of a context manager, which ``async with`` accepts with or without ``await``."""

    def __init__(self, source: Deferred[ManagerT]) -> None:
        super().__init__(lambda _: source.cancel())
        source.chainDeferred(self)

    async def __aenter__(self) -> ManagerT:
        self._entered_manager = await self
        await self._entered_manager.__aenter__()
        return self._entered_manager

    async def __aexit__(self, *exception: Any) -> None:
        await self._entered_manager.__aexit__(*exception)


async def wait_for_first(*deferreds: Deferred[Any]) -> None:
    """Wait until one of the Deferreds fires, cancel the others, and raise its error if it failed."""
    first = DeferredList(deferreds, fireOnOneCallback=True, fireOnOneErrback=True, consumeErrors=True)
    try:
        await first
        return
    except FirstError as error:
        failure = error.subFailure
    finally:
        for deferred in deferreds:
            deferred.cancel()
    failure.raiseException()


def member_failure(channel: object) -> BaseException | None:
    """Return the error that stopped the embedded member behind a channel, if any."""
    return getattr(channel, "failure", None)


def closed_channel_error(channel: object) -> StoppedError:
    """Return the error that ends the watches and mirrors of a closed channel."""
    failure = member_failure(channel)
    return ClientClosedError() if failure is None else stopped_error(failure)


def keep_alive_until_fired(owner: object, waiting: Deferred[ResultT]) -> Deferred[ResultT]:
    """Keep ``owner`` from being garbage-collected until ``waiting`` fires."""
    return waiting.addBoth(lambda result, _: result, owner)


def when_garbage_collected(owner: object, clock: Any, release: Callable[[], object]) -> Any:
    """Schedule ``release`` once ``owner`` is collected, which any thread may do.  Returns the finalizer."""
    schedule = getattr(clock, "callFromThread", None) or partial(clock.callLater, 0)
    finalizer = weakref.finalize(owner, schedule, release)
    finalizer.atexit = False
    return finalizer


def require_reactor_thread(clock: Any) -> None:
    """Raise `WrongThreadError` if ``clock`` is a reactor that is running in another thread."""
    owner = getattr(clock, "thread_id", threadable.ioThread)
    if owner != current_thread_id() and owner is not None and getattr(clock, "running", False) is True:
        raise WrongThreadError(
            "the Twisted etcd client was called from outside the reactor thread: "
            "use reactor.callFromThread, or the thread-safe client in twistedetcd.sync"
        )
