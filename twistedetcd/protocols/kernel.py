"""Asks the kernel what Twisted does not report.  Each function has an answer for a kernel that cannot say."""

import errno
import os
import sys
from typing import Any

from twistedetcd.protocols.writing import underlying_tcp_transport

if sys.platform != "win32":
    import fcntl
    import termios


def count_undelivered_bytes(transport: Any) -> int:
    """Return how much of a transport's output the kernel holds, unsent or unacknowledged; 0 if unknown."""
    tcp_transport = underlying_tcp_transport(transport)
    if tcp_transport is None or sys.platform != "linux":
        return 0
    try:
        # For a socket, this request is called SIOCOUTQ; see tcp(7).
        count = fcntl.ioctl(tcp_transport.fileno(), termios.TIOCOUTQ, bytes(4))
    except OSError:  # an emulator or a sandbox may lack it
        return 0
    return int.from_bytes(count, sys.byteorder)


def count_free_descriptors(transport: Any, enough: int) -> int:
    """
    Return how many more file descriptors the process may open, but at most ``enough``, also if unknown.

    The kernel finds each free number, so the cost does not grow with the number of open files, and no
    ``/proc`` is needed.  Only one descriptor is held at a time, because other threads may need the rest.

    Args:
        transport: Any transport.  Closing a copy of its socket has no effect, whereas closing a copy of
            a file would release the process's record locks on it.
        enough: Where to stop counting.
    """
    tcp_transport = underlying_tcp_transport(transport)
    if tcp_transport is None or tcp_transport.fileno() < 0 or sys.platform == "win32":
        return enough
    lowest = 0
    for count in range(enough):
        try:
            copy = fcntl.fcntl(tcp_transport.fileno(), fcntl.F_DUPFD_CLOEXEC, lowest)
        except OSError as error:
            # EINVAL says that `lowest` has reached the limit.
            is_exhausted = error.errno == errno.EMFILE or (error.errno == errno.EINVAL and lowest > 0)
            return count if is_exhausted else enough
        os.close(copy)
        lowest = copy + 1
    return enough
