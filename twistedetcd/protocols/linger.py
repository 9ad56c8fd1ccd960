"""Closes a connection so that a client that is still sending can read the response (RFC 9112, 9.6)."""

from typing import Any

from twisted.internet.interfaces import IReactorTime

from twistedetcd.util.timer import Timer

LINGER_SECONDS = 30.0
"""How long a client may take to close its side after ours; the default of nginx's ``lingering_time``."""
LINGER_BYTES_MAX = 64 << 20
"""How much it may send meanwhile: 16 times the default limit of a JSON body, and little work to discard."""


class LingeringClose:
    """
    Closes only the sending side of a TCP transport, and discards input until the client closes too.

    Input on a fully closed socket, such as the rest of an upload or a WINDOW_UPDATE, makes the kernel reset
    the connection and drop the part of the response that it has not delivered yet.
    """

    def __init__(self, tcp_transport: Any, clock: IReactorTime) -> None:
        self._tcp_transport = tcp_transport
        self._discarded_bytes = 0
        self._timer = Timer(clock)

    def start(self) -> None:
        """Close the sending side after the buffered output.  The transport must have no producer."""
        self._timer.start(LINGER_SECONDS, self._tcp_transport.loseConnection)
        self._tcp_transport.loseWriteConnection()
        self._tcp_transport.resumeProducing()

    def discard(self, data: bytes) -> None:
        """Discard input, and close the connection if there has been too much."""
        self._discarded_bytes += len(data)
        if self._discarded_bytes > LINGER_BYTES_MAX:
            self._tcp_transport.loseConnection()

    def stop(self) -> None:
        """Cancel the timeout, because the connection has closed."""
        self._timer.stop()
