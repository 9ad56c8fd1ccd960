"""An idle connection costs nothing: it is checked only when one of its deadlines arrives."""

from collections import Counter
from typing import Any

from twisted.internet.error import ConnectionAborted
from twisted.python.failure import Failure

from tests.protocols.client import data, headers, message, request
from tests.protocols.portcase import STREAM, WAIT, Case
from twistedetcd.errors import Code
from twistedetcd.protocols.connection import GRPCProtocol
from twistedetcd.protocols.http2.framing import PING, frame
from twistedetcd.protocols.http2.keepalive import KeepalivePolicy
from twistedetcd.protocols.timeouts import CHECK_INTERVAL_SECONDS

SETTLED_SECONDS = 3 * CHECK_INTERVAL_SECONDS
"""How long a connection is still checked after its last activity."""


class TimeoutSchedulerTests(Case):
    """Counts the timeout checks of each connection."""

    def setUp(self) -> None:
        super().setUp()
        self.factory.keepalive = KeepalivePolicy(interval_seconds=1000.0, timeout_seconds=20.0)
        self.checks = checks = Counter[GRPCProtocol]()
        expire = GRPCProtocol.check_timeouts

        def counted(connection: GRPCProtocol, now: float) -> float | None:
            checks[connection] += 1
            return expire(connection, now)

        self.patch(GRPCProtocol, "check_timeouts", counted)

    def wait(self, seconds: float) -> int:
        """Advance the clock; return the number of timeout checks that ran."""
        before = self.checks.total()
        self.clock.pump([CHECK_INTERVAL_SECONDS] * round(seconds / CHECK_INTERVAL_SECONDS))
        return self.checks.total() - before

    def test_idle_connections_are_not_checked_until_a_ping_is_due(self) -> None:
        clients = [self.connect() for _ in range(20)]
        self.wait(SETTLED_SECONDS)
        self.assertEqual(0, self.wait(990.0))
        self.assertGreaterEqual(self.wait(11.0), 20)
        for _, transport in clients:
            self.assertEqual([PING], [one.kind for one in self.responses_on(transport).others])

    def test_port_whose_connections_are_all_idle_has_no_timer_before_the_first_deadline(self) -> None:
        for _ in range(2):  # without a connection, and with one
            self.wait(SETTLED_SECONDS)
            self.assertEqual(0, self.wait(10.0))
            due = min(call.getTime() for call in self.clock.getDelayedCalls())
            self.assertGreater(due, self.clock.seconds() + 900)
            self.connect()

    def test_connection_with_an_idle_stream_is_not_polled_for_timeouts(self) -> None:
        client, _ = self.connect()
        client.dataReceived(headers(1, request(STREAM)) + data(1, message(b"watch"), end=False))
        self.wait(SETTLED_SECONDS)
        self.assertEqual(0, self.wait(500.0))

    def test_pending_call_is_not_polled_for_timeouts_before_its_deadline(self) -> None:
        client, transport = self.connect()
        client.dataReceived(headers(1, request(WAIT, (b"grpc-timeout", b"100S"))) + data(1, message(b"")))
        self.wait(SETTLED_SECONDS)
        self.assertEqual(0, self.wait(99.0))
        self.wait(1.0)
        self.assertEqual(Code.DEADLINE_EXCEEDED, self.responses_on(transport)[1].status[0])

    def test_new_call_with_an_earlier_deadline_expires_on_time(self) -> None:
        client, transport = self.connect()
        self.wait(500.0)
        client.dataReceived(headers(1, request(WAIT, (b"grpc-timeout", b"2S"))) + data(1, message(b"")))
        self.wait(2.0 + CHECK_INTERVAL_SECONDS)
        self.assertEqual(Code.DEADLINE_EXCEEDED, self.responses_on(transport)[1].status[0])

    def test_connection_with_unread_output_is_checked_for_timeouts_on_every_timer_tick(self) -> None:
        client, transport = self.connect()
        client.dataReceived(headers(1, request(STREAM)))
        self.wait(SETTLED_SECONDS)
        producer: Any = transport.producer
        producer.pauseProducing()
        self.assertEqual(0, self.wait(5.0))
        self.receivers[0].call.send(bytes(1000))
        self.assertEqual(50, self.wait(5.0))
        producer.resumeProducing()
        self.wait(SETTLED_SECONDS)
        self.assertEqual(0, self.wait(5.0))

    def test_unfinished_frame_on_an_idle_connection_times_out(self) -> None:
        client, transport = self.connect()
        self.wait(100.0)
        client.dataReceived(frame(PING, 0, 0, bytes(8))[:-1])
        self.wait(60.0)
        self.assertTrue(transport.disconnecting)

    def test_overdue_connections_are_checked_after_a_clock_jump(self) -> None:
        client, transport = self.connect()
        self.wait(SETTLED_SECONDS)
        self.clock.advance(1e7)
        self.assertEqual([PING], [one.kind for one in self.responses_on(transport).others])
        client.connectionLost()
        self.assertEqual({}, self.factory._timeout_scheduler._idle_connections_by_due_round)

    def test_connection_lost_during_a_timeout_check_is_removed_from_the_scheduler(self) -> None:
        client, transport = self.connect()
        transport.abortConnection = lambda: client.connectionLost(Failure(ConnectionAborted()))
        self.wait(1021.0)
        self.assertEqual({}, self.factory.connections)
        self.assertEqual(
            ({}, {}),
            (
                self.factory._timeout_scheduler.connections_to_check,
                self.factory._timeout_scheduler._idle_connections_by_due_round,
            ),
        )
        self.assertEqual(0, self.wait(10.0))
