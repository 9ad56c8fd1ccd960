"""
TCP socket options; the functions ignore Unix sockets.

If a client's host vanishes, the kernel closes the connection, on Linux after 5 to 30 minutes.  Nothing else
notices that on an HTTP/1.1 connection: a client port has no idle timeout, and sends no WebSocket pings.
"""

import errno
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from twisted.internet.interfaces import ITCPTransport, IUNIXTransport

TCP_KEEPALIVE_INTERVAL_SECONDS = 30  # idle time before the first probe, and the interval between probes
_RESET_ERRORS = (errno.EINVAL, errno.ECONNRESET)
"""How ``setsockopt`` fails on a connection that was reset: on macOS, and on the other BSDs."""


def _is_tcp(transport: Any) -> bool:
    # Twisted's Unix sockets also claim to be TCP.
    return ITCPTransport.providedBy(transport) and not IUNIXTransport.providedBy(transport)


@contextmanager
def _unless_reset() -> Iterator[None]:
    """Skip the options of a connection that the other side has reset.  The next read reports its loss."""
    try:
        yield
    except OSError as error:
        if error.errno not in _RESET_ERRORS:
            raise


@_unless_reset()
def disable_nagle(transport: Any) -> None:
    """Disable Nagle's algorithm, since writes are already batched."""
    if _is_tcp(transport):
        transport.setTcpNoDelay(True)


@_unless_reset()
def enable_tcp_keepalive(transport: Any) -> None:
    """
    Enable TCP keepalive so that a dead host is detected in minutes instead of two hours.

    When the other host vanishes, Linux closes the connection:

    - after 5 minutes, if this side has nothing to send;
    - after about 16 minutes, if this side has data to send, as for a busy watch;
    - after up to 30 minutes, if this side has data to send, and the other side had already stopped reading.

    The sysctl ``net.ipv4.tcp_retries2`` changes the delays of 16 and 30 minutes.
    """
    if not _is_tcp(transport):
        return
    transport.setTcpKeepAlive(True)
    while hasattr(transport, "transport"):  # of a wrapper, such as TLS
        transport = transport.transport
    for name in ("TCP_KEEPIDLE", "TCP_KEEPALIVE", "TCP_KEEPINTVL"):  # macOS has the second for the first
        if hasattr(socket, name):
            option = getattr(socket, name)
            transport.getHandle().setsockopt(socket.IPPROTO_TCP, option, TCP_KEEPALIVE_INTERVAL_SECONDS)
