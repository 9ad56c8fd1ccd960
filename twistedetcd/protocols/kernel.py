"""Asks the kernel what Twisted does not report.  Each function has an answer for a kernel that cannot say."""

from __future__ import annotations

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
