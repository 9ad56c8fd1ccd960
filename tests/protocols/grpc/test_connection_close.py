"""How gRPC connections close: connection loss, handler bugs, protocol errors and draining."""

from typing import Any

from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure

from tests.protocols.client import data, headers, message, request, reset
from tests.protocols.portcase import BUG, STREAM, WAIT, Case
from twistedetcd.errors import Code
from twistedetcd.protocols import connection
from twistedetcd.protocols.http2.control import DRAIN_PING_PAYLOAD
from twistedetcd.protocols.http2.framing import ACK, GOAWAY, PING, frame
from twistedetcd.protocols.port import (
    CHECK_INTERVAL_SECONDS,
)


class ConnectionCloseTests(Case):
    def test_lost_connection_cancels_calls_and_drops_late_responses(self) -> None:
        protocol, transport = self.connect()
        cancelled: list[int] = []
        protocol.dataReceived(self.call(1, WAIT) + self.call(3) + headers(5, request(STREAM)))
        self.waiting[0].on_cancelled = lambda: cancelled.append(1)
        protocol.connectionLost(Failure(ConnectionDone()))
        self.assertEqual(([1], ["cancelled"]), (cancelled, self.receivers[0].events))
        self.waiting[0].reply(b"late")
        self.end_turn()
        self.assertEqual((0, {}), (transport.writes, self.factory.connections))

    def test_error_in_one_cancellation_callback_does_not_skip_the_others(self) -> None:
        protocol, _ = self.connect()
        protocol.dataReceived(headers(1, request(STREAM)) + headers(3, request(STREAM)))
        self.receivers[0].fails = True
        protocol.connectionLost(Failure(ConnectionDone()))
        self.assert_errors_logged()
        self.assertEqual(["cancelled"], self.receivers[1].events)

    def test_unary_handler_exception_fails_only_its_own_call(self) -> None:
        protocol, transport = self.connect()
        split = headers(5, request(BUG)) + data(5, message(b""), end=False) + data(5, b"")
        protocol.dataReceived(self.call(1, WAIT) + self.call(3, BUG) + split + self.call(7))
        self.end_turn()
        self.assert_errors_logged(2)
        self.waiting[0].reply(b"fine")
        self.end_turn()
        responses = self.responses_on(transport)
        self.assertEqual([(Code.INTERNAL, "internal error")] * 2, [responses[3].status, responses[5].status])
        self.assertEqual(([b"fine"], [b"7"]), (responses[1].messages, responses[7].messages))
        self.assertFalse(transport.disconnecting or transport.disconnected)

    def test_stream_handler_exception_closes_only_its_own_connection(self) -> None:
        (broken, bad), (fine, good) = self.connect(), self.connect()
        broken.dataReceived(headers(1, request(STREAM)) + headers(3, request(STREAM)))
        fine.dataReceived(self.call(1, WAIT))
        self.receivers[1].fails = True
        unprocessed = headers(5, request(STREAM)) + self.call(7)
        broken.dataReceived(data(3, message(b""), end=False) + unprocessed)
        self.assert_errors_logged()
        self.receivers[1].fails = False
        self.assertTrue(bad.disconnected)
        broken.connectionLost(Failure(ConnectionDone()))
        self.assertEqual(["cancelled"], self.receivers[0].events)
        self.waiting[0].reply(b"fine")
        self.end_turn()
        self.assertEqual((False, [b"fine"]), (good.disconnecting, self.responses_on(good)[1].messages))

    def test_handler_exception_while_a_call_times_out_closes_only_its_own_connection(self) -> None:
        (broken, bad), (fine, good) = self.connect(), self.connect()
        timed = headers(1, request(STREAM, (b"grpc-timeout", b"1S")))
        broken.dataReceived(timed)
        fine.dataReceived(timed)
        self.receivers[0].fails = True
        self.clock.advance(1.0 + CHECK_INTERVAL_SECONDS)
        self.end_turn()
        self.assert_errors_logged()
        self.assertEqual((True, False), (bad.disconnected, good.disconnecting))
        self.assertEqual(Code.DEADLINE_EXCEEDED, self.responses_on(good)[1].status[0])

    def test_exception_in_writable_callback_closes_the_connection(self) -> None:
        self.patch(connection, "QUEUED_OUTPUT_BYTES_MAX", 10)
        protocol, transport = self.connect()
        protocol.dataReceived(headers(1, request(STREAM)))
        producer: Any = transport.producer
        producer.pauseProducing()
        [receiver] = self.receivers
        for _ in range(2):
            receiver.call.send(bytes(100))
            self.end_turn()
        receiver.fails = True
        producer.resumeProducing()
        self.assert_errors_logged()
        self.assertTrue(transport.disconnected)

    def test_protocol_error_sends_goaway_and_closes_the_connection(self) -> None:
        protocol, transport = self.connect()
        protocol.dataReceived(self.call(1, WAIT) + frame(PING, 0, 1, bytes(8)))
        self.end_turn()
        self.assertEqual(GOAWAY, self.responses_on(transport).others[-1].kind)
        self.assertEqual(
            (True, False, None), (transport.disconnecting, transport.disconnected, transport.producer)
        )
        self.waiting[0].reply(b"late")
        protocol.dataReceived(b"more")
        self.end_turn()
        self.assertEqual(1, transport.writes)

    def test_queued_output_is_written_before_closing_on_a_protocol_error(self) -> None:
        protocol, transport = self.connect()
        producer: Any = transport.producer
        producer.pauseProducing()
        protocol.dataReceived(self.call(1))
        protocol.dataReceived(frame(PING, 0, 1, bytes(8)))
        self.end_turn()
        responses = self.responses_on(transport)
        self.assertEqual(([b"1"], GOAWAY), (responses[1].messages, responses.others[-1].kind))
        self.assertTrue(transport.disconnecting)

    def test_drain_finishes_calls_in_flight_and_then_closes(self) -> None:
        """
        The first GOAWAY has the largest stream ID and is followed by a PING; calls are accepted until its
        acknowledgement.  The second GOAWAY has the last accepted ID, and later calls are refused.
        """
        (busy, one), (quiet, idle), (_, fresh) = self.connect(), self.connect(), self.connect(b"")
        busy.dataReceived(self.call(1, WAIT))
        self.end_turn()
        self.factory.drain()
        self.factory.drain()
        self.end_turn()
        self.assertEqual((False, False, True), tuple(t.disconnecting for t in (one, idle, fresh)))
        goaway, ping = self.responses_on(idle).others
        self.assertEqual((GOAWAY, (2**31 - 1).to_bytes(4, "big") + bytes(4)), (goaway.kind, goaway.payload))
        self.assertEqual((PING, 0), (ping.kind, ping.flags))
        ping_ack = frame(PING, ACK, 0, ping.payload)
        busy.dataReceived(self.call(3))
        quiet.dataReceived(ping_ack)
        busy.dataReceived(ping_ack + self.call(5))
        self.end_turn()
        self.assertEqual((False, True), (one.disconnecting, idle.disconnecting))
        self.waiting[0].reply(b"last")
        self.end_turn()
        responses = self.responses_on(one)
        self.assertEqual(
            ([b"last"], [b"3"], 7), (responses[1].messages, responses[3].messages, responses[5].reset)
        )
        self.assertEqual(b"\0\0\0\x03", responses.others[-1].payload[:4])
        self.assertTrue(one.disconnecting)

    def test_drain_closes_a_client_that_never_acknowledges_the_ping(self) -> None:
        _, transport = self.connect()
        self.factory.drain()
        self.end_turn()
        self.clock.pump([CHECK_INTERVAL_SECONDS] * 9)
        self.assertFalse(transport.disconnecting)
        self.clock.pump([CHECK_INTERVAL_SECONDS] * 4)
        self.assertTrue(transport.disconnecting)

    def test_deadlines_still_expire_after_the_port_is_closed(self) -> None:
        protocol, transport = self.connect()
        protocol.dataReceived(headers(1, request(WAIT, (b"grpc-timeout", b"3S"))) + data(1, message(b"")))
        self.factory.doStop()
        self.addCleanup(self.factory.doStart)
        self.factory.drain()
        self.clock.pump([CHECK_INTERVAL_SECONDS] * 32)
        self.assertEqual(4, self.responses_on(transport)[1].status[0])
        self.assertTrue(transport.disconnecting)
        protocol.connectionLost()
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_draining_connection_closes_when_its_last_call_is_reset(self) -> None:
        protocol, transport = self.connect()
        protocol.dataReceived(self.call(1, WAIT))
        self.factory.drain()
        protocol.dataReceived(frame(PING, ACK, 0, DRAIN_PING_PAYLOAD))
        self.end_turn()
        self.assertFalse(transport.disconnecting)
        protocol.dataReceived(reset(1))
        self.end_turn()
        self.assertTrue(transport.disconnecting)

    def test_drain_delivers_last_responses_despite_a_blocked_transport(self) -> None:
        protocol, transport = self.connect()
        protocol.dataReceived(self.call(1, WAIT))
        self.end_turn()
        producer: Any = transport.producer
        producer.pauseProducing()
        self.factory.drain()
        protocol.dataReceived(frame(PING, ACK, 0, DRAIN_PING_PAYLOAD))
        self.end_turn()
        self.waiting[0].reply(b"last")
        self.end_turn()
        self.assertEqual([b"last"], self.responses_on(transport)[1].messages)
        self.assertTrue(transport.disconnecting)
