"""Frees the stack frames of a handled error without the cyclic garbage collector."""

from __future__ import annotations

from twisted.internet.defer import CancelledError
from twisted.python.failure import Failure


def drop_traceback(handled: BaseException | Failure) -> None:
    """
    Remove the traceback from an error that needs no more reporting, and from the errors that led to it.

    Twisted's frames refer to the `Failure` that they pass on, so an error that crosses an ``await`` forms a
    cycle with its own traceback, which holds the local variables of every frame on the stack.
    """
    error: BaseException | None
    if isinstance(handled, Failure):
        handled.tb, error = None, handled.value
    else:
        error = handled
    while error is not None:
        error.__traceback__, error = None, error.__context__


def drop_traceback_if_cancelled(failure: Failure) -> Failure:
    """Pass on a coroutine's failure, without its traceback if it was cancelled; an errback."""
    if failure.check(CancelledError):
        drop_traceback(failure)
    return failure
