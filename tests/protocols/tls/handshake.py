"""Fixtures that run both sides of a TLS connection in memory."""

from typing import Any

from twisted.internet.address import IPv4Address
from twisted.internet.interfaces import IHandshakeListener, IOpenSSLClientConnectionCreator
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.internet.task import Clock
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.python.failure import Failure
from twisted.test.iosim import FakeTransport, IOPump, connect
from zope.interface import implementer

from twistedetcd.protocols.tls.contexts import ClientTLS, ServerTLS
from twistedetcd.protocols.tls.handshakes import SecureFactory
from twistedetcd.protocols.tls.verification import VerifyingConnection, describe_tls_failure


@implementer(IHandshakeListener)
class Side(Protocol):
    """One side of a connection; records its input and how it was closed."""

    def __init__(self) -> None:
        self.received = b""
        self.handshake_completed = False
        self.lost: Failure | None = None
        self.refused = ""  # the failure reason according to the transport

    def handshakeCompleted(self) -> None:
        self.handshake_completed = True

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.lost = reason
        self.refused = describe_tls_failure(self.transport)

    @property
    def connection(self) -> VerifyingConnection:
        """The TLS connection."""
        transport: Any = self.transport
        handle = transport.getHandle()
        assert isinstance(handle, VerifyingConnection)
        return handle

    @property
    def reason(self) -> str:
        """The reason that the connection was lost."""
        assert self.lost is not None, "it is not lost"
        return describe_tls_failure(self.lost)


class TLSHarness:
    """An in-memory TLS port that clients can connect to; records the failed handshakes."""

    def __init__(self, server: ServerTLS) -> None:
        self.clock = Clock()
        self.client_host = "10.0.0.1"
        self.failures: list[tuple[str, str]] = []
        self._sides: list[Side] = []
        self._pump: IOPump
        self._factory = Factory.forProtocol(self._side)
        self.port = SecureFactory(
            server,
            self._factory,
            lambda host, reason: self.failures.append((host, reason)),
            self.clock,
        )

    def _side(self) -> Side:
        self._sides.append(Side())
        return self._sides[-1]

    @property
    def last(self) -> Side:
        """The most recently built protocol."""
        return self._sides[-1]

    def connect_client(self, client: ClientTLS, host: str = "localhost") -> tuple[Side, Side]:
        """Connect a client and run the handshake; return the server's side and the client's."""
        return self.connect_with_creator(client.creator(host))

    def connect_with_creator(self, creator: IOpenSSLClientConnectionCreator) -> tuple[Side, Side]:
        """Like `connect_client`, with a connection creator."""
        dialed = TLSMemoryBIOFactory(creator, True, self._factory, self.clock)
        self.connect_protocol(dialed.buildProtocol(None))
        client, server = self._sides[-2:]
        return server, client

    def connect_protocol(self, dialer: Any) -> IOPump:
        """Connect any client protocol, with or without TLS."""
        server: Any = self.port.buildProtocol(None)
        accepted = FakeTransport(server, True, peerAddress=IPv4Address("TCP", self.client_host, 1))
        self._pump = connect(server, accepted, dialer, FakeTransport(dialer, False), clock=self.clock)
        self.flush()
        return self._pump

    def flush(self) -> None:
        """Deliver all data in flight on the last connection."""
        self._pump.flush(advanceClock=True)
