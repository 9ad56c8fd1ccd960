"""A TLS client endpoint, shared by the peer transport, the client and the gateway."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import (
    IOpenSSLClientConnectionCreator,
    IProtocolFactory,
    IReactorTime,
    IStreamClientEndpoint,
)
from twisted.protocols.tls import TLSMemoryBIOFactory
from zope.interface import implementer

from twistedetcd.protocols.tls.handshakes import UnbufferedTLSTransport


@implementer(IStreamClientEndpoint)
class TLSClientEndpoint:
    """
    Adds TLS to the connections of another endpoint.

    This replaces `twisted.internet.endpoints.wrapClientTLS`, which in older Twisted versions schedules
    small writes on the global reactor.

    Args:
        creator: Creates the TLS connections.
        plaintext_endpoint: The wrapped endpoint.
        clock: Schedules buffered small writes.
    """

    def __init__(
        self,
        creator: IOpenSSLClientConnectionCreator,
        plaintext_endpoint: IStreamClientEndpoint,
        clock: IReactorTime,
    ) -> None:
        self._tls_connection_creator = creator
        self._plaintext_endpoint = plaintext_endpoint
        self._clock = clock

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[Any]:
        """Open a TLS connection and return a Deferred that fires with its protocol."""
        factory = TLSMemoryBIOFactory(self._tls_connection_creator, True, protocolFactory, self._clock)
        factory.protocol = UnbufferedTLSTransport
        connecting: Deferred[Any] = self._plaintext_endpoint.connect(factory)
        return connecting.addCallback(lambda protocol: protocol.wrappedProtocol)
