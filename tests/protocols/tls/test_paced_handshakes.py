"""Handshakes on a client port begin within a share of each turn."""

import ssl

from twisted.internet.task import Clock

from tests.protocols.tls.support import TLSCase
from tests.protocols.tls.test_handshakes import FakeTCPTransport
from twistedetcd.protocols.port import PROTOCOL_DETECTION_SECONDS, ClientPortFactory
from twistedetcd.protocols.tls.paced_handshakes import FIRST_INPUT_BYTES_MAX, PacedSecureFactory
from twistedetcd.protocols.tls.verification import VerifyingConnection
from twistedetcd.protocols.turn import Turn
from twistedetcd.util.turn_share import SHARE_SECONDS, TurnShare


class PacedHandshakeTests(TLSCase):
    def setUp(self):
        super().setUp()
        self.clock, self.turns = Clock(), Clock()
        self.port = ClientPortFactory(self.clock, Turn(self.clock), {})
        factory = PacedSecureFactory(
            self.server(client_cert_auth=False, trusted_ca_file=""),
            self.port,
            lambda *report: None,
            self.clock,
        )
        self.share = factory.handshake_share = TurnShare(self.turns)
        self.share.spend(SHARE_SECONDS)
        self.transport = FakeTCPTransport()
        self.protocol = self.transport.protocol = factory.buildProtocol(None)
        self.protocol.makeConnection(self.transport)

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.dialer = context.wrap_bio(self.incoming, self.outgoing)
        self.assertRaises(ssl.SSLWantReadError, self.dialer.do_handshake)
        self.protocol.dataReceived(self.outgoing.read(10))
        self.protocol.dataReceived(self.outgoing.read())

    def test_only_the_beginning_of_a_handshake_waits(self):
        self.assertEqual(b"", self.transport.value())
        self.turns.advance(0)
        self.incoming.write(self.transport.value())
        self.dialer.do_handshake()
        self.share.spend(SHARE_SECONDS)
        self.protocol.dataReceived(self.outgoing.read())
        self.assertTrue(self.protocol.getHandle().handshake_completed)

    def test_handshake_spends_its_time(self):
        do_handshake, spent = VerifyingConnection.do_handshake, []
        self.patch(
            VerifyingConnection, "do_handshake", lambda one: self.clock.advance(1) or do_handshake(one)
        )
        self.patch(self.share, "spend", spent.append)
        self.turns.advance(0)
        self.assertEqual([1], spent)

    def test_timeout_leaves_out_the_wait_and_still_closes_a_client_that_stalls(self):
        self.clock.advance(3 * PROTOCOL_DETECTION_SECONDS)
        self.turns.advance(0)
        self.clock.advance(PROTOCOL_DETECTION_SECONDS - 1)
        self.assertTrue(self.transport.connected)
        self.clock.advance(1)
        self.assertFalse(self.transport.connected)

    def test_client_that_gives_up_is_noticed_and_dropped(self):
        self.assertEqual("producing", self.transport.producerState)
        self.transport.loseConnection()
        self.assertFalse(self.share.has_waiting_jobs)
        self.assertEqual(0, self.port.open_connections)

    def test_client_that_keeps_sending_is_not_read_until_its_turn(self):
        self.protocol.dataReceived(bytes(FIRST_INPUT_BYTES_MAX))
        self.assertEqual("paused", self.transport.producerState)
        self.turns.advance(0)
        self.assertEqual("producing", self.transport.producerState)

    def test_connection_that_a_stop_is_closing_begins_no_handshake(self):
        self.transport.abortConnection = lambda: None  # A real transport closes in a later turn.
        self.port.drain()
        self.turns.advance(0)
        self.assertEqual(b"", self.transport.value())
        self.assertEqual([], self.clock.getDelayedCalls())
