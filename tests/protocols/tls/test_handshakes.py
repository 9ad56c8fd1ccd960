"""Failed handshakes are reported and do not affect the port's other connections."""

from typing import Any
from unittest import mock

from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionAborted
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.testing import StringTransportWithDisconnection
from twisted.python.failure import Failure

from tests.protocols.tls.handshake import TLSHarness
from tests.protocols.tls.support import TLSCase
from twistedetcd.protocols.linger import LINGER_SECONDS
from twistedetcd.protocols.port import PROTOCOL_DETECTION_SECONDS, ClientPortFactory
from twistedetcd.protocols.tls.handshakes import SecureFactory
from twistedetcd.protocols.turn import Turn
from twistedetcd.util import log_limit
from twistedetcd.util.log_limit import SUPPRESS_REPEATS_SECONDS

PLAIN_TEXT = "tls: first record does not look like a TLS handshake"


class PlaintextClient(Protocol):
    """A client that sends some bytes without TLS."""

    def __init__(self, payload: bytes) -> None:
        self.payload = payload
        self.is_lost = False

    def connectionMade(self) -> None:
        transport: Any = self.transport
        transport.write(self.payload)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.is_lost = True


class FakeTCPTransport(StringTransportWithDisconnection):
    """A transport that resembles a TCP socket."""

    def setTcpKeepAlive(self, enabled: bool) -> None:
        """Do nothing."""

    def getHandle(self) -> Any:
        return mock.Mock()


class CloseTests(TLSCase):
    def test_socket_closes_after_the_output_without_waiting_for_the_peers_close_notify(self) -> None:
        for has_producer in (False, True):
            harness = TLSHarness(self.server())
            server, client = harness.connect_client(self.client())
            tls: Any = server.transport
            tls.transport.loseWriteConnection = tls.transport.loseConnection  # the fake's does nothing
            if has_producer:
                tls.registerProducer(mock.Mock(), True)
            tls.write(b"last words")
            tls.loseConnection()
            self.assertEqual(not has_producer, tls.transport.disconnecting)
            tls.unregisterProducer()
            self.assertTrue(tls.transport.disconnecting)
            harness.flush()
            self.assertEqual(b"last words", client.received)

    def test_half_closed_socket_discards_input_until_the_client_closes_or_the_time_is_up(self) -> None:
        for does_client_close in (False, True):
            harness = TLSHarness(self.server())
            server, _ = harness.connect_client(self.client())
            tls: Any = server.transport
            tcp = tls.transport = mock.Mock(disconnecting=False)
            tls.loseConnection()
            tls.dataReceived(b"not even a TLS record")
            tcp.loseWriteConnection.assert_called_once()
            tcp.resumeProducing.assert_called_once()
            tcp.loseConnection.assert_not_called()
            if does_client_close:
                tls.connectionLost()
                self.assertEqual([], harness.clock.getDelayedCalls())
            else:
                harness.clock.advance(LINGER_SECONDS)
                tcp.loseConnection.assert_called_once()


class PortTests(TLSCase):
    """A failed handshake closes only its own connection."""

    def test_plaintext_client_is_reported_and_disconnected(self) -> None:
        for payload in (b"GET /health HTTP/1.1\r\n\r\n", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", b"\xff" * 20):
            harness = TLSHarness(self.server())
            good = harness.connect_client(self.client())
            client = PlaintextClient(payload)
            harness.connect_protocol(client)
            self.assertEqual([PLAIN_TEXT], [reason for _, reason in harness.failures])
            self.assertTrue(client.is_lost)
            self.assert_connected(good)

    def test_disconnect_during_the_handshake_is_reported(self) -> None:
        harness = TLSHarness(self.server())
        client = PlaintextClient(b"")
        pump = harness.connect_protocol(client)
        transport: Any = client.transport
        transport.loseConnection()
        pump.flush()
        [(_, reason)] = harness.failures
        self.assertRegex(reason, "^the connection was lost before the handshake ended: ")

    def test_no_handshake_starts_when_the_wrapped_factory_refuses(self) -> None:
        harness = TLSHarness(self.server())
        self.patch(harness.port.wrappedFactory, "buildProtocol", lambda address: None)
        self.assertIsNone(harness.port.buildProtocol(None))

    def test_aborted_handshake_is_reported_as_a_timeout(self) -> None:
        harness = TLSHarness(self.server())
        harness.connect_protocol(PlaintextClient(b""))
        transport: Any = harness.last.transport
        transport.connectionLost(Failure(ConnectionAborted()))
        self.assertEqual(["the handshake did not end in time"], [reason for _, reason in harness.failures])


class UnbufferedWriteTests(TLSCase):
    """``write_now`` bypasses the buffering of ``write``."""

    def test_write_now_sends_immediately_while_write_is_buffered(self) -> None:
        harness = TLSHarness(self.server())
        server, client = harness.connect_client(self.client())
        transport: Any = server.transport
        sent: Any = transport.transport
        for write, word, is_sent in ((transport.write, b"one ", False), (transport.write_now, b"two", True)):
            write(word)
            self.assertEqual(is_sent, bool(sent.stream))
            harness.flush()
        transport.loseConnection()
        harness.flush()
        self.assertEqual(b"one two", client.received)
        self.assertIsNotNone(client.lost)


class ClientPortTests(TLSCase):
    """A client port limits the handshake with its protocol detection timeout."""

    def test_stalled_handshake_is_closed_after_the_timeout(self) -> None:
        harness = TLSHarness(self.server())
        listening = ClientPortFactory(harness.clock, Turn(harness.clock), {})
        failures: list[tuple[str, str]] = []
        port = SecureFactory(self.server(), listening, lambda *report: failures.append(report), harness.clock)
        protocol = port.buildProtocol(None)
        assert protocol is not None
        transport = FakeTCPTransport()
        transport.protocol = protocol
        protocol.makeConnection(transport)
        protocol.dataReceived(b"\x16\x03\x01\x02\x00\x01")
        harness.clock.advance(PROTOCOL_DETECTION_SECONDS - 0.01)
        self.assertTrue(transport.connected)
        harness.clock.advance(0.01)
        self.assertFalse(transport.connected)
        self.assertEqual((1, 0), (len(failures), listening.open_connections))


class FailureLogLimitTests(TLSCase):
    """A client that keeps retrying does not flood the log."""

    def setUp(self) -> None:
        super().setUp()
        self.harness = TLSHarness(self.server())

    def refuse(self, host: str, reason: str) -> None:
        """Report one failed handshake."""
        self.harness.port.refused(IPv4Address("TCP", host, 1), reason)

    def test_same_host_and_reason_is_reported_once_per_interval(self) -> None:
        for _ in range(2):
            self.refuse("a", "x")
        self.assertEqual([("a:1", "x")], self.harness.failures)
        self.harness.clock.advance(SUPPRESS_REPEATS_SECONDS - 1)
        self.refuse("a", "x")
        self.harness.clock.advance(1)
        self.assertEqual(1, len(self.harness.failures))
        self.refuse("a", "x")
        self.assertEqual(2, len(self.harness.failures))

    def test_different_hosts_and_reasons_are_reported_separately(self) -> None:
        failures = [("a", "x"), ("a", "y"), ("b", "x")]
        for host, reason in failures:
            self.refuse(host, reason)
        self.assertEqual([(f"{host}:1", reason) for host, reason in failures], self.harness.failures)

    def test_number_of_distinct_failures_reported_per_interval_is_bounded(self) -> None:
        self.patch(log_limit, "MESSAGES_PER_PERIOD_MAX", 2)
        for host in "abc":
            self.refuse(host, "x")
        self.assertEqual(["a:1", "b:1"], [host for host, _ in self.harness.failures])
        self.harness.clock.advance(SUPPRESS_REPEATS_SECONDS)
        self.refuse("c", "x")
        self.assertEqual(["a:1", "b:1", "c:1"], [host for host, _ in self.harness.failures])
