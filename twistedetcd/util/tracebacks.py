"""Frees the stack frames of a handled error without the cyclic garbage collector."""

from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR
from traceback import walk_tb
from types import FrameType, TracebackType

from twisted.internet.defer import CancelledError
from twisted.python.failure import Failure

_RESUMABLE_FLAGS = CO_GENERATOR | CO_COROUTINE | CO_ASYNC_GENERATOR


def drop_traceback(handled: BaseException | Failure) -> None:
    """
    Remove the traceback from an error that needs no more reporting, and from the errors that led to it.

    Twisted's frames refer to the `Failure` that they pass on, so an error that crosses an ``await`` forms a
    cycle with its own traceback, which holds the local variables of every frame on the stack.
    """
    error: BaseException | None
    if isinstance(handled, Failure):
        # A log observer may format the failure later, and Twisted lists the frames only on first use.
        handled.frames = handled.frames
        handled.tb, error = None, handled.value
    else:
        error = handled
    while error is not None:
        _clear_finished_frames(error.__traceback__)
        error.__traceback__, error = None, error.__context__
        if error is not None and _is_applications_error(error):
            return


def _is_applications_error(error: BaseException) -> bool:
    """A program that calls us from an ``except`` or ``finally`` block still needs its own traceback."""
    for frame, _ in walk_tb(error.__traceback__):
        module = frame.f_globals.get("__name__", "")
        # Twisted catches the error of any coroutine, and runs the errbacks within its ``except`` block.
        if not module.startswith("twisted."):
            return not module.startswith("twistedetcd.")
    return False


def _clear_finished_frames(traceback: TracebackType | None) -> None:
    """
    Delete the local variables of the functions that have returned, and of their callers.

    Each thread or coroutine that the error has left made another `Failure`, with its own reference to the
    traceback.  Only these frames lead to it.  `traceback.clear_frames` would also close a waiting coroutine.
    """
    seen: set[FrameType] = set()
    while traceback is not None:
        frame: FrameType | None = traceback.tb_frame
        while frame is not None and frame not in seen and not frame.f_code.co_flags & _RESUMABLE_FLAGS:
            seen.add(frame)
            try:
                frame.clear()
            except RuntimeError:
                break  # It is still running, and so are its callers.
            frame = frame.f_back
        traceback = traceback.tb_next


def drop_traceback_if_cancelled(failure: Failure) -> Failure:
    """Pass on a coroutine's failure, without its traceback if it was cancelled; an errback."""
    if failure.check(CancelledError):
        drop_traceback(failure)
    return failure
