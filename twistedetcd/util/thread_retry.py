"""
Starts threads on a system that may refuse them.

The limit on threads is shared with the other processes of a container or user, so a shortage can come and go
at any time.  Work for which a running member needs a thread therefore waits, with `start_or_retry`.  A start
of a member, a client or a command fails with `ThreadRefusedError`.
"""

from collections.abc import Callable

from twistedetcd.util.logger import Logger
from twistedetcd.util.thread_refusal import ThreadRefusedError
from twistedetcd.util.timer import Timer

THREAD_RETRY_SECONDS = 0.5
"""An attempt costs one system call, and a request that waits for the thread has seven seconds by default."""

_log = Logger()


def start_or_retry(timer: Timer, start: Callable[[], object]) -> None:
    """Call ``start`` now, and again while it raises `ThreadRefusedError`, until ``timer`` is stopped."""
    try:
        start()
    except ThreadRefusedError as error:
        timer.start(THREAD_RETRY_SECONDS, _retry, timer, start)
        _log.warn("waiting for a thread: {reason}", reason=error.strerror)


def _retry(timer: Timer, start: Callable[[], object]) -> None:
    try:
        start()
    except ThreadRefusedError:
        timer.start(THREAD_RETRY_SECONDS, _retry, timer, start)
