"""Plaintext and TLS on one client address."""

from twisted.internet.protocol import Factory
from twisted.internet.testing import AccumulatingProtocol, MemoryReactor
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.protocols.wire import Echo
from twisted.trial.unittest import SynchronousTestCase

from tests.certificates import Authority
from tests.protocols.tls.handshake import Room
from twistedetcd.config import Address
from twistedetcd.protocols import port
from twistedetcd.protocols.port import SNIFF_SECONDS, ClientPortFactory
from twistedetcd.protocols.tls import ClientTLS, ServerTLS, TLSOptions
from twistedetcd.protocols.turn import Turn
from twistedetcd.sockets.listening import listen, secured


class BothSchemesTests(SynchronousTestCase):
    """One listener serves both."""

    def setUp(self):
        self.patch(port, "keep_alive", lambda transport: None)  # there is no socket
        ca = Authority(self.mktemp())
        cert, key = ca.issue("a", ["localhost"])
        self.options = TLSOptions(cert_file=cert, key_file=key, trusted_ca_file=ca.ca_file)
        self.room = Room(ServerTLS(self.options))
        clock, reactor = self.room.clock, MemoryReactor()
        self.plain = ClientPortFactory(clock, Turn(clock), {}, Factory.forProtocol(Echo), connections_max=1)
        secure = secured(clock, self.plain, self.options, lambda *_: None)
        listen(reactor, [Address("127.0.0.1", 1, tls) for tls in (True, False)], self.plain, secure, 1)
        [(_, self.room.port, _, _)] = reactor.tcpServers

    def connect(self, options):
        side = AccumulatingProtocol()
        dialer = side
        if options is not None:
            creator, factory = ClientTLS(options).creator("localhost"), Factory.forProtocol(lambda: side)
            factory.protocolConnectionMade = None
            dialer = TLSMemoryBIOFactory(creator, True, factory, self.room.clock).buildProtocol(None)
        self.room.plug(dialer)
        return side

    def test_served(self):
        """Either kind of connection may idle before its first request, and counts once toward the limit."""
        for options in (None, self.options):
            side = self.connect(options)
            self.room.clock.advance(100 * SNIFF_SECONDS)
            side.transport.write(b"GET")
            self.room.flush()
            self.assertEqual((b"GET", 1), (side.data, self.plain.open_connections))
            self.assertIsNone(self.room.port.buildProtocol(None))
            side.transport.loseConnection()
            self.room.flush()
            self.assertEqual((0, {}), (self.plain.open_connections, self.plain.undecided))

    def test_certificate_required(self):
        """A TLS client still needs its certificate."""
        self.assertIn(
            "certificate required", self.connect(TLSOptions(skip_verify=True)).closedReason.getErrorMessage()
        )
        self.assertEqual(0, self.plain.open_connections)
