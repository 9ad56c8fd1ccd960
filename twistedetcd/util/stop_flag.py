"""
A flag that stops a periodic thread, and whose timeout ignores the wall clock.

The timeouts of `threading` follow the wall clock if Python was built for a glibc before 2.30, as
conda-forge's is.  The timeout of a socket never does.
"""

import os
from _socket import SHUT_WR, socketpair  # gevent replaces those of `socket`, even if it leaves threads real
from contextlib import suppress


class StopFlag:
    """The ``set`` and ``wait`` of `threading.Event`, for one waiting thread, which must not be a greenlet."""

    def __init__(self) -> None:
        self._owner_pid = os.getpid()
        self._reader, self._writer = socketpair()

    def set(self) -> None:
        """End the waits.  May be called more than once."""
        if os.getpid() == self._owner_pid:  # A forked child shares the sockets, but not the thread.
            with suppress(OSError):  # The flag was set before.
                self._writer.shutdown(SHUT_WR)
        else:
            self._reader.close()
        self._writer.close()

    def wait(self, seconds: float | None) -> bool:
        """Return true once the flag is set, or false after the timeout.  Do not call this after true."""
        self._reader.settimeout(seconds)
        try:
            self._reader.recv(1)
        except TimeoutError:
            return False
        self._reader.close()
        return True
