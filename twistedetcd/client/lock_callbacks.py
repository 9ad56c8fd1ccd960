"""
Identifies the caller of a shared lock's ``release()`` among plain Deferred callbacks.

Such callbacks all share one context, so `twistedetcd.client.ownership` takes them for one caller.  The
Deferred of each attempt therefore wraps its callbacks, and ``release()`` looks for that wrapper on the stack.
"""

import sys
import weakref
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from functools import partial
from itertools import count
from traceback import walk_stack
from typing import TYPE_CHECKING, Any, cast

from twisted.internet import defer
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedetcd.client.queue import Holder
from twistedetcd.client.waiting import EnterableDeferred

if TYPE_CHECKING:
    from twistedetcd.client.lock import HeldLock


@dataclass(eq=False)
class _Chain:
    """
    The callbacks of one attempt.

    Attributes:
        lock_id: Identifies the lock.
        caller: Identifies the caller.  Attempts that these callbacks start or wait for get the same object.
        deferred: The attempt's Deferred.  Weak, as Twisted logs an unhandled error only on collection.
        began_at: When the attempt began, in the lock's logical time.
        active_until: The latest logical time at which this attempt is known to have waited or held the lock.
        held: The acquisition; ``None`` while the attempt is pending, and if it failed.
        has_raised: Whether the attempt ended with an error.  A refused ``try_acquire`` is no error.
    """

    lock_id: object
    caller: object
    deferred: weakref.ref[Deferred[Any]]
    began_at: int
    active_until: int = 0
    held: HeldLock | None = None
    has_raised: bool = False

    @property
    def is_holding(self) -> bool:
        return self.held is not None and not (self.held.is_lost or self.held.is_released)

    def waits_for(self, other: _Chain) -> bool:
        result, target = self.deferred(), other.deferred()
        while isinstance(result, Deferred) and result is not target:
            result = getattr(result, "result", None)
        return target is not None and result is target

    def is_another_caller_than(self, other: _Chain) -> bool:
        """Return whether this acquisition cannot be a retry of ``other``, which failed or lost the lock."""
        if self.caller is other.caller or self.waits_for(other):
            return False
        # A retry begins only after `other` has ended.  A retry also finishes its callbacks before those of
        # `other` resume, so an attempt whose callbacks are still paused is no retry.
        return self.began_at < other.active_until or bool(getattr(self.deferred(), "paused", False))


def _run_callback(chain: _Chain, callback: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
    """Run a callback.  This frame marks the stack, so that ``release()`` can find ``chain`` there."""
    return callback(*arguments, **keywords)


class AttemptDeferred[ResultT](Deferred[ResultT]):
    """The application's Deferred for an attempt, whose callbacks the lock can recognize."""

    _chain: _Chain

    def __init__(self, acquiring: Deferred[Any]) -> None:
        Deferred.__init__(self, lambda _: acquiring.cancel())

    def _wrap(self, callback: Callable[..., Any] | None) -> Any:
        return None if callback is None else partial(_run_callback, self._chain, callback)

    if not TYPE_CHECKING:  # type checkers keep the overloads of Deferred

        def addCallbacks(self, callback, errback=None, *arguments, **keywords):
            return super().addCallbacks(self._wrap(callback), self._wrap(errback), *arguments, **keywords)

        def addCallback(self, callback, *arguments, **keywords):
            return super().addCallback(self._wrap(callback), *arguments, **keywords)

        def addErrback(self, errback, *arguments, **keywords):
            return super().addErrback(self._wrap(errback), *arguments, **keywords)

        def addBoth(self, callback, *arguments, **keywords):
            return super().addBoth(self._wrap(callback), *arguments, **keywords)


class EnterableAttemptDeferred[ManagerT: AbstractAsyncContextManager[Any, None]](
    AttemptDeferred[ManagerT], EnterableDeferred[ManagerT]
):
    """An `AttemptDeferred` that ``async with`` accepts."""


class LockCallbacks:
    """The callback chains of one `Lock`."""

    def __init__(self) -> None:
        self._lock_id = object()
        self._logical_time = count(1)
        self._latest_holder: _Chain | None = None

    def track[AttemptDeferredT: AttemptDeferred[Any]](
        self, acquiring: Deferred[Any], kind: type[AttemptDeferredT]
    ) -> AttemptDeferredT:
        """Return the application's Deferred for an attempt, as an instance of ``kind``."""
        running, previous = self._running_chain(), self._latest_holder
        outcome = kind(acquiring)
        caller = object() if running is None else running.caller
        chain = outcome._chain = _Chain(self._lock_id, caller, weakref.ref(outcome), next(self._logical_time))
        if previous is not None and previous.is_holding:
            previous.active_until = next(self._logical_time)

        def record_result(result: object) -> object:
            chain.active_until, chain.has_raised = next(self._logical_time), isinstance(result, Failure)
            if previous is not None and previous.waits_for(chain):
                chain.caller = previous.caller
            if isinstance(result, Holder):
                chain.held, self._latest_holder = cast("HeldLock", result), chain
            return result

        acquiring.addBoth(record_result).chainDeferred(outcome)
        return outcome

    def _running_chain(self) -> _Chain | None:
        """Return the chain of the callback that is calling this lock, or ``None`` if there is none."""
        for frame, _ in walk_stack(sys._getframe()):
            if frame.f_code is _run_callback.__code__:
                chain: _Chain = frame.f_locals["chain"]
                return chain if chain.lock_id is self._lock_id else None
            if frame.f_globals is vars(defer) and frame.f_code is not defer.maybeDeferred.__code__:
                break  # A callback beyond Twisted's frame has only started or resumed the caller.
        return None

    def own_acquisition(self) -> tuple[bool, HeldLock | None]:
        """Return whether the running callback identifies the caller, and the caller's acquisition if any."""
        chain, holder = self._running_chain(), self._latest_holder
        if chain is None or holder is None:
            return False, None
        if chain.is_holding:
            return True, chain.held
        # A refused try_acquire does not count as a failure, because the holder's own try is refused too.
        has_failed_or_lost = chain.has_raised or (chain.held is not None and chain.held.is_lost)
        if has_failed_or_lost and holder.is_another_caller_than(chain):
            return True, None if chain.held is None or chain.held.is_released else chain.held
        return False, None
