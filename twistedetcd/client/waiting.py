"""A broadcast notification that fires many Deferreds on one event."""

from __future__ import annotations

from typing import Generic, TypeVar

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

T = TypeVar("T")


class Waiting(Generic[T]):
    """A set of Deferreds waiting for the same event, each of which can be cancelled independently."""

    def __init__(self) -> None:
        self._all: list[Deferred[T]] = []

    def wait(self) -> Deferred[T]:
        """Return a Deferred that fires with the next result passed to `tell`."""
        waiter: Deferred[T] = Deferred(self._cancel)
        self._all.append(waiter)
        return waiter

    def _cancel(self, waiter: Deferred[T]) -> None:
        if waiter in self._all:
            self._all.remove(waiter)

    def tell(self, result: T | Failure) -> None:
        """Fire all currently waiting Deferreds with ``result``."""
        waiters, self._all = self._all, []
        for waiter in waiters:
            if not waiter.called:  # an earlier waiter's callback may have cancelled it
                waiter.callback(result)  # a Failure runs the errbacks
