"""Deferreds that wait for one event and can be cancelled independently, and other ways to wait."""

import weakref
from collections.abc import Callable, Sequence
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, FirstError, gatherResults
from twisted.python.failure import Failure

from twistedetcd.util.twisted_private import has_no_callbacks


class Waiters[ResultT]:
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
        if self._waiter_deferreds and has_no_callbacks(self._waiter_deferreds[-1]):
            reference = weakref.ref(self._waiter_deferreds.pop())
            if (waiter := reference()) is not None:
                self._waiter_deferreds.append(waiter)

    def fire(self, failure: Failure | None = None) -> None:
        """Notify present and future waiters.  Only the first call has an effect."""
        if not self.has_fired:
            self._drop_unreferenced_waiter()  # it would log the failure as unhandled
            self.has_fired, self._fired_with_failure = True, failure
            self.notify(failure)


async def run_to_end(step: Deferred[Any], on_cancel: Callable[[], None] = lambda: None) -> None:
    """Wait for a step of a stop, and raise its error.  A cancellation only calls ``on_cancel``."""
    ended = OneShotSignal()
    step.addCallbacks(lambda _: ended.fire(), ended.fire)
    while not ended.has_fired:
        try:
            await ended.wait()
        except CancelledError:
            on_cancel()
    await ended.wait()


async def gather[ResultT](calls: Sequence[Deferred[ResultT]]) -> list[ResultT]:
    """Return the results of concurrent calls, or raise the first error."""
    if not calls:
        return []
    return await gatherResults(calls, consumeErrors=True).addErrback(_unwrap_first_error)


def _unwrap_first_error(failure: Failure) -> Failure:
    assert isinstance(failure.value, FirstError), "gatherResults wraps every error"
    return failure.value.subFailure


def timeout_error(error_type: Callable[[str], Exception], problem: str) -> Callable[[object, float], Failure]:
    """Return a callback for ``addTimeout`` whose error reads, for example, ``no response within 5 s``."""
    return lambda result, seconds: Failure(error_type(f"{problem} within {seconds:g} s"))
