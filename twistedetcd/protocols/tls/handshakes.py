"""A TLS wrapper for server factories that reports failed handshakes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.interfaces import (
    IAddress,
    IDelayedCall,
    IOpenSSLServerConnectionCreator,
    IProtocolFactory,
    IReactorTime,
)
from twisted.internet.protocol import connectionDone
from twisted.protocols.tls import BufferingTLSTransport, TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from twisted.python.failure import Failure

from twistedetcd.protocols.log_limit import LogLimiter
from twistedetcd.protocols.tls.verification import VerifyingConnection, describe_tls_failure
from twistedetcd.protocols.writing import write_and_flush
from twistedetcd.util.log_events import format_address
from twistedetcd.util.twisted_private import AcyclicTLSMixin, PromptCloseTLSMixin

__all__ = ["SecureFactory", "UnbufferedTLSTransport"]

LINGER_SECONDS = 30.0
"""How long a client may take to close its side after ours; the default of nginx's ``lingering_time``."""


class SecureFactory(TLSMemoryBIOFactory):
    """
    Wraps a server factory in TLS.

    Args:
        creator: Creates `VerifyingConnection` connections, as `ServerTLS` does.
        wrapped: The application's factory.
        refused: Called with the client's address and the reason when a handshake fails, with rate limiting.
        clock: The reactor.
    """

    def __init__(
        self,
        creator: IOpenSSLServerConnectionCreator,
        wrapped: IProtocolFactory,
        refused: Callable[[str, str], None],
        clock: IReactorTime,
    ) -> None:
        super().__init__(creator, False, wrapped, clock)
        self.protocol = _TLSServerProtocol
        self.clock = clock
        self._on_handshake_failure = refused
        self._log_limiter = LogLimiter(clock)

    def buildProtocol(  # type: ignore[override]
        self, addr: IAddress | None
    ) -> TLSMemoryBIOProtocol | None:
        protocol = super().buildProtocol(addr)
        # The other factory may refuse a connection, and its wrapper does not check that.
        return None if protocol.wrappedProtocol is None else protocol

    def refused(self, address: Any = None, reason: str = "", *, host: str | None = None) -> None:
        """
        Report a failed handshake, unless the same failure was recently reported for the same host.

        Args:
            address: The client's ``IAddress``, or its host as a string.
            reason: Why the handshake failed.
            host: The client's host, instead of ``address``.
        """
        host = address if isinstance(address, str) else host
        if self._log_limiter.should_log(getattr(address, "host", host or ""), reason):
            self._on_handshake_failure(format_address(address) if host is None else host, reason)


class UnbufferedTLSTransport(PromptCloseTLSMixin, AcyclicTLSMixin, BufferingTLSTransport):
    """A TLS transport with an unbuffered write; ``write`` takes two reactor iterations to send."""

    def write_now(self, data: bytes) -> bool:
        """
        Encrypt and send ``data`` immediately; return whether all of it was sent.

        Do not call this while ``write`` has buffered data, which would be sent out of order.
        """
        return write_and_flush(self.transport, lambda: TLSMemoryBIOProtocol.write(self, data))


class _TLSServerProtocol(UnbufferedTLSTransport):
    factory: SecureFactory
    _linger_timer: IDelayedCall | None = None

    def _close_socket(self) -> None:
        """
        Close only the sending side, and discard input until the client closes too (RFC 9112, 9.6).

        Input on a fully closed socket, such as the rest of an upload or a WINDOW_UPDATE, makes the kernel
        reset the connection and drop the part of the response that it has not delivered yet.
        """
        tcp = self.transport
        if tcp.disconnecting or not hasattr(tcp, "loseWriteConnection"):
            tcp.loseConnection()
        elif self._linger_timer is None:
            self._linger_timer = self.factory.clock.callLater(LINGER_SECONDS, tcp.loseConnection)
            self.dataReceived = lambda data: None  # type: ignore[method-assign]
            tcp.loseWriteConnection()
            tcp.resumeProducing()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        connection = self.getHandle()
        super().connectionLost(reason)
        timer, self._linger_timer = self._linger_timer, None
        if timer is not None and timer.active():
            timer.cancel()
        if isinstance(connection, VerifyingConnection) and not connection.handshake_completed:
            self.factory.refused(self.getPeer(), connection.refusal_reason or describe_tls_failure(reason))
