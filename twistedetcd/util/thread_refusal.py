"""The error for a thread that the system refuses.  The command-line tools import this without Twisted."""

import errno
from threading import Thread


class ThreadRefusedError(OSError, RuntimeError):
    """A thread cannot start.  It is a `RuntimeError` too, because programs expect that from `threading`."""


def start_thread(thread: Thread) -> None:
    """Start a new thread, or raise `ThreadRefusedError`."""
    try:
        thread.start()
    except RuntimeError as error:
        advice = "check the limit on threads (ulimit -u, TasksMax= or the container's PID limit)"
        raise ThreadRefusedError(errno.EAGAIN, f"{error} ({thread.name}); {advice}") from None
