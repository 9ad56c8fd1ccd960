"""Plaintext and TLS on one client address."""

from twisted.internet.protocol import Factory
from twisted.internet.testing import AccumulatingProtocol, MemoryReactor
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.protocols.wire import Echo
from twisted.trial.unittest import SynchronousTestCase

from tests.certificates import Authority
from tests.protocols.tls.handshake import TLSHarness
from twistedetcd.config import Address
from twistedetcd.protocols import port
from twistedetcd.protocols.port import PROTOCOL_DETECTION_SECONDS, ClientPortFactory
from twistedetcd.protocols.tls import ClientTLS, ServerTLS, TLSOptions
from twistedetcd.protocols.turn import Turn
from twistedetcd.sockets.listening import listen, wrap_in_tls


class BothSchemesTests(SynchronousTestCase):
    """One listener serves both."""

    def setUp(self):
        self.patch(port, "enable_tcp_keepalive", lambda transport: None)  # there is no socket
        ca = Authority(self.mktemp())
        cert, key = ca.issue("a", ["localhost"])
        self.options = TLSOptions(cert_file=cert, key_file=key, trusted_ca_file=ca.ca_file)
        self.harness = TLSHarness(ServerTLS(self.options))
        clock, reactor = self.harness.clock, MemoryReactor()
        self.plain = ClientPortFactory(clock, Turn(clock), {}, Factory.forProtocol(Echo), connections_max=1)
        secure = wrap_in_tls(clock, self.plain, self.options, lambda *_: None)
        listen(reactor, [Address("127.0.0.1", 1, tls) for tls in (True, False)], self.plain, secure, 1)
        [(_, self.harness.port, _, _)] = reactor.tcpServers

    def connect(self, options):
        client = AccumulatingProtocol()
        dialer = client
        if options is not None:
            creator, factory = ClientTLS(options).creator("localhost"), Factory.forProtocol(lambda: client)
            factory.protocolConnectionMade = None
            dialer = TLSMemoryBIOFactory(creator, True, factory, self.harness.clock).buildProtocol(None)
        self.harness.connect_protocol(dialer)
        return client

    def test_one_address_serves_both_plaintext_and_tls(self):
        """Either kind of connection may idle before its first request, and counts once toward the limit."""
        for options in (None, self.options):
            client = self.connect(options)
            self.harness.clock.advance(100 * PROTOCOL_DETECTION_SECONDS)
            client.transport.write(b"GET")
            self.harness.flush()
            self.assertEqual((b"GET", 1), (client.data, self.plain.open_connections))
            self.assertIsNone(self.harness.port.buildProtocol(None))
            client.transport.loseConnection()
            self.harness.flush()
            self.assertEqual((0, {}), (self.plain.open_connections, self.plain.sniffing_connections))

    def test_tls_client_without_a_certificate_is_rejected(self):
        self.assertIn(
            "certificate required", self.connect(TLSOptions(skip_verify=True)).closedReason.getErrorMessage()
        )
        self.assertEqual(0, self.plain.open_connections)
