"""Helpers for waiting on the reactor: Deferreds, finalizers and the thread check."""

import weakref
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from threading import get_ident
from typing import Any, NoReturn

from twisted.internet.defer import Deferred, DeferredList, FirstError
from twisted.python import threadable

from twistedetcd.errors import ClientClosedError, StoppedError, WrongThreadError
from twistedetcd.failures import stopped_error

current_thread_id = get_ident
"""The source of a reactor's ``thread_id``.  gevent replaces `threading.get_ident`, so it is bound once."""


class EnterableDeferred[ManagerT: AbstractAsyncContextManager[Any, None]](Deferred[ManagerT]):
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


def keep_alive_until_fired[ResultT](owner: object, waiting: Deferred[ResultT]) -> Deferred[ResultT]:
    """Keep ``owner`` from being garbage-collected until ``waiting`` fires."""
    return waiting.addBoth(lambda result, _: result, owner)


def when_garbage_collected(owner: object, clock: Any, release: Callable[[], object]) -> Any:
    """Return a finalizer that runs ``release`` in the reactor, whichever thread collects ``owner``."""
    schedule = getattr(clock, "callFromThread", None) or partial(clock.callLater, 0)
    finalizer = weakref.finalize(owner, schedule, release)
    finalizer.atexit = False
    return finalizer


def refuse_pickling(_: object) -> NoReturn:
    """Serve as ``__reduce__``, so that the error gives the remedy instead of naming an internal object."""
    raise TypeError(
        "a twistedetcd client, or a lock, mirror or other object of a client, cannot be deep-copied or sent "
        "to another process: pass the endpoints instead, and connect in the child"
    )


def copy_attributes[OwnerT](owner: OwnerT) -> OwnerT:
    """Serve as ``__copy__`` beside `refuse_pickling`, which `copy.copy` would otherwise call."""
    duplicate = object.__new__(type(owner))
    vars(duplicate).update(vars(owner))
    return duplicate


def require_reactor_thread(clock: Any) -> None:
    """Raise `WrongThreadError` if ``clock`` is a reactor that is running in another thread."""
    owner = getattr(clock, "thread_id", threadable.ioThread)
    if owner != current_thread_id() and owner is not None and getattr(clock, "running", False) is True:
        raise WrongThreadError(
            "the Twisted etcd client was called from outside the reactor thread: "
            "use reactor.callFromThread, or the thread-safe client in twistedetcd.sync"
        )
