"""Protocol detection on a client port, and its connection limit."""

from twisted.internet.error import ConnectionDone
from twisted.logger import formatEvent
from twisted.python.failure import Failure

from tests.logs import captured_logs
from tests.protocols.client import START
from tests.protocols.portcase import Case
from twistedetcd.protocols.http2.framing import PING, PREFACE, frame
from twistedetcd.protocols.port import PROTOCOL_DETECTION_SECONDS, TLS_ON_PLAINTEXT_RESPONSE


class ProtocolDetectionTests(Case):
    """A connection's first bytes select its protocol."""

    def test_http2_is_selected_only_after_the_complete_preface(self) -> None:
        protocol, transport = self.connect(b"")
        for octet in PREFACE[:-1]:
            protocol.dataReceived(bytes([octet]))
        self.end_turn()
        self.assertEqual(
            (0, {}, [protocol]),
            (transport.writes, self.factory.connections, list(self.factory.sniffing_connections)),
        )
        protocol.dataReceived(PREFACE[-1:])
        for octet in START[len(PREFACE) :] + self.call(1):
            protocol.dataReceived(bytes([octet]))
        self.end_turn()
        self.assertEqual([b"1"], self.responses_on(transport)[1].messages)
        self.assertEqual((1, {}), (len(self.factory.connections), self.factory.sniffing_connections))

    def test_non_preface_bytes_select_http1_which_receives_all_input(self) -> None:
        for line in (b"POST / HTTP/1.1\r\n\r\n", b"PRI * HTTP/1.1\r\n", b"GET / HTTP/1.1\r\n", b"\x15\x03"):
            protocol, _ = self.connect(b"")
            for octet in line:
                protocol.dataReceived(bytes([octet]))
            self.assertEqual(line, self.plains.built[-1].received)
        self.assertEqual(4, len(self.plains.built))

    def test_tls_client_on_plaintext_port_gets_an_error_and_is_closed(self) -> None:
        protocol, transport = self.connect(b"")
        for octet in b"\x16\x03\x01\x02\x00\x01\n":
            protocol.dataReceived(bytes([octet]))
        self.assertEqual((TLS_ON_PLAINTEXT_RESPONSE, True), (transport.value(), transport.disconnecting))
        self.assertEqual([], self.plains.built)
        protocol.connectionLost(Failure(ConnectionDone()))
        self.assertEqual({}, self.factory.sniffing_connections)

    def test_client_that_stalls_within_the_preface_is_disconnected(self) -> None:
        slow, slow_transport = self.connect(b"")
        slow.dataReceived(PREFACE[:10])
        _, quick_transport = self.connect(START)
        self.clock.advance(PROTOCOL_DETECTION_SECONDS - 0.01)
        self.assertFalse(slow_transport.disconnected)
        self.clock.advance(0.02)
        self.assertTrue(slow_transport.disconnected)
        self.assertFalse(quick_transport.disconnecting)

    def test_lost_connection_leaves_no_factory_state_or_timer(self) -> None:
        for first in (b"", b"PRI", START, b"GET /"):
            protocol, _ = self.connect(first)
            protocol.connectionLost(Failure(ConnectionDone()))
        self.assertEqual(({}, {}), (self.factory.sniffing_connections, self.factory.connections))
        self.assertEqual(1, self.plains.built[0].lost)
        self.end_turn()
        self.assertEqual(1, len(self.clock.getDelayedCalls()))


class PortTests(Case):
    """Connection limits and logging, whatever the protocol."""

    def test_connections_above_the_limit_are_refused_with_one_warning(self) -> None:
        self.factory.connections_max = 3
        opened = [self.connect(first)[0] for first in (START[:5], START, b"GET /")]
        with captured_logs() as events:
            self.assertEqual([None, None], [self.factory.buildProtocol(None) for _ in range(2)])
        self.assertEqual(1, len(list(events)))
        for protocol in opened:
            protocol.connectionLost(Failure(ConnectionDone()))
            self.connect()
            self.assertIsNone(self.factory.buildProtocol(None))
        self.assertEqual(3, self.factory.open_connections)

    def test_protocol_violation_is_logged_once_with_the_client_address(self) -> None:
        with captured_logs() as events:
            for _ in range(2):
                protocol, transport = self.connect()
                protocol.dataReceived(frame(PING, 0, 1, bytes(8)))
                self.end_turn()
                self.assertTrue(transport.disconnecting)
        [line] = map(formatEvent, events)
        self.assertEqual(
            "closed connection on client endpoint "
            "remote_addr=192.168.1.1:54321 error=PING frame must use stream 0 (PROTOCOL_ERROR)",
            line,
        )

    def test_all_connections_are_accepted_without_a_limit(self) -> None:
        for _ in range(10):
            self.connect()
        self.assertEqual(10, self.factory.open_connections)
