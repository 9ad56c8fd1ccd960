"""The channel behind a proxy, which limits the streams of a connection and replaces connections."""

from typing import Any

from twisted.internet.defer import CancelledError
from twisted.logger import formatEvent

from tests.client.channelcase import AUTHENTICATE, CALL_SECONDS, ChannelCase, never_respond
from tests.logs import captured_logs
from twistedetcd.client.balancer import LEASE_KEEPALIVE_PATH, WATCH_PATH
from twistedetcd.client.pool import (
    OUTAGE_WARNING_SECONDS,
    REDIAL_INTERVAL_SECONDS,
    UNUSED_CHECK_INTERVAL_SECONDS,
)
from twistedetcd.errors import ClientClosedError, UnsentTimeoutError
from twistedetcd.interfaces import IOpenCall
from twistedetcd.pb.rpc_pb2 import AuthenticateResponse
from twistedetcd.pb.services import METHODS
from twistedetcd.protocols.http2.framing import GOAWAY, SETTINGS, SETTINGS_ENTRY_STRUCT, ErrorCode, frame
from twistedetcd.testing.channel import PUT_PATH
from twistedetcd.util.log_events import ROUTINE_EVENT_KEY

STREAMS_MAX = 10
WATCHES_MAX = 9


class ProxyCase(ChannelCase):
    """One endpoint that allows `STREAMS_MAX` streams on a connection."""

    def setUp(self) -> None:
        super().setUp()
        self.port = self.servers.ports[1]
        self.port.max_concurrent_streams = STREAMS_MAX
        self.handlers[WATCH_PATH] = self.handlers[LEASE_KEEPALIVE_PATH] = never_respond
        self.channel = self.open(1)

    def streams(self, count: int, path: str = WATCH_PATH) -> list[IOpenCall]:
        calls: list[IOpenCall] = [self.channel.open(path, self.fail) for _ in range(count)]
        for call in calls:
            call.send(METHODS[path].request())
            call.ended.addErrback(lambda failure: failure.trap(CancelledError, ClientClosedError))
        return calls

    def received_paths(self) -> list[str]:
        return [path for _, path in self.received_calls]

    def allow_one_connection(self) -> None:
        self.response_of(self.call())
        self.received_calls.clear()
        self.servers.network.stop_listening(1)

    def allow_more_connections(self) -> None:
        self.servers.network.listen(1, self.port)


class OutageTests(ChannelCase):
    def warnings_during_outage(self, seconds: float) -> list[str]:
        self.servers.stop(1)
        self.channel = self.open(1)
        with captured_logs() as events:
            self.error_of(self.call(seconds=seconds), UnsentTimeoutError, seconds + 1)
        self.assertIn("is unavailable", formatEvent(events[0]))
        return [formatEvent(event) for event in events if ROUTINE_EVENT_KEY not in event]

    def test_outage_as_short_as_a_restart_is_routine(self) -> None:
        self.assertEqual([], self.warnings_during_outage(5))

    def test_long_outage_is_one_warning_with_the_cause(self) -> None:
        [warning] = self.warnings_during_outage(3 * OUTAGE_WARNING_SECONDS)
        self.assertIn("cannot connect", warning)


class StreamLimitTests(ProxyCase):
    def test_connections_are_opened_when_full_and_closed_when_unused(self) -> None:
        watches = self.streams(4 * WATCHES_MAX)
        self.response_of(self.call())
        self.assertEqual(len(watches), self.received_paths().count(WATCH_PATH))
        self.assertEqual(4, len(self.port.connections))
        for ending, connection_count in ((watches[1:-1], 2), (watches, 1)):
            for watch in ending:
                watch.ended.cancel()
            self.clock.advance(UNUSED_CHECK_INTERVAL_SECONDS + 1)
            self.assertEqual(connection_count, len(self.port.connections))
        self.assertEqual(4, self.port.connections_made)

    def test_successive_calls_beside_a_full_connection_share_another(self) -> None:
        self.streams(STREAMS_MAX, LEASE_KEEPALIVE_PATH)
        for _ in range(5):
            self.response_of(self.call())
        self.assertEqual(2, self.port.connections_made)

    def test_renewals_start_first_and_other_calls_in_order(self) -> None:
        self.streams(1)
        put = self.call()
        self.streams(50)
        self.streams(2, LEASE_KEEPALIVE_PATH)
        self.response_of(put)
        expected = [LEASE_KEEPALIVE_PATH] * 2 + [WATCH_PATH, PUT_PATH] + [WATCH_PATH] * 50
        self.assertEqual(expected, self.received_paths())

    def test_watches_leave_a_stream_for_a_renewal_and_wait_for_another_connection(self) -> None:
        self.allow_one_connection()
        self.streams(30)
        self.clock.advance(1)
        self.streams(1, LEASE_KEEPALIVE_PATH)
        self.clock.advance(1)
        self.assertEqual([WATCH_PATH] * WATCHES_MAX + [LEASE_KEEPALIVE_PATH], self.received_paths())
        self.allow_more_connections()
        self.clock.advance(2 * REDIAL_INTERVAL_SECONDS)
        self.assertEqual(30, self.received_paths().count(WATCH_PATH))

    def test_watches_that_shared_a_login_leave_streams_free_too(self) -> None:
        token = AuthenticateResponse(token="token").SerializeToString()
        self.handlers[AUTHENTICATE] = lambda call, _: call.reply(token)
        self.channel = self.open(1, user="root", password="secret")
        self.streams(STREAMS_MAX)
        self.clock.advance(1)
        self.assertEqual([b"token"] * STREAMS_MAX, self.tokens)
        self.assertEqual(2, len(self.port.connections))

    def test_waiting_calls_take_the_streams_that_others_free(self) -> None:
        self.allow_one_connection()
        calls = [self.call() for _ in range(20 * STREAMS_MAX)]
        self.clock.advance(CALL_SECONDS / 2)
        for call in calls:
            self.successResultOf(call)
        self.allow_more_connections()

    def test_call_that_gets_no_stream_fails_with_the_cause(self) -> None:
        self.allow_one_connection()
        self.streams(STREAMS_MAX, LEASE_KEEPALIVE_PATH)
        with captured_logs() as events:
            error = self.error_of(self.call(seconds=5), UnsentTimeoutError, 6)
        self.assertRegex(str(error), "no more concurrent streams.*cannot connect")
        [event] = events
        self.assertIn("accepts no additional connection", formatEvent(event))
        self.allow_more_connections()

    def test_limit_of_zero_opens_no_more_connections(self) -> None:
        self.response_of(self.call())
        [connection] = self.port.connections
        connection.transport.write(frame(SETTINGS, 0, 0, SETTINGS_ENTRY_STRUCT.pack(3, 0)))
        self.clock.advance(1)
        self.error_of(self.call(seconds=1), UnsentTimeoutError, 2)
        self.assertEqual(1, self.port.connections_made)


class GoawayTests(ProxyCase):
    def serve_one_call_per_connection(self, last_stream_id: int = 1, code: int = ErrorCode.NO_ERROR) -> None:
        """Like nginx, send GOAWAY together with the last response, and ignore later streams."""
        goaway = frame(GOAWAY, 0, 0, last_stream_id.to_bytes(4, "big") + code.to_bytes(4, "big"))

        def handler(call: Any, _: object) -> None:
            if call.id == 1:
                list(self.port.connections)[-1].grpc.http2.out.append(goaway)
                call.reply(b"")

        self.handlers[PUT_PATH] = handler

    def test_write_that_starts_on_the_last_response_uses_a_new_connection_without_a_warning(self) -> None:
        self.serve_one_call_per_connection()
        with captured_logs() as events:
            calls = self.call()
            for _ in range(5):
                calls.addCallback(lambda _: self.call())
            self.response_of(calls, REDIAL_INTERVAL_SECONDS / 2)
        self.assertEqual([PUT_PATH] * 6, self.received_paths())
        self.assertEqual([], list(events))

    def test_writes_that_cross_a_goaway_are_sent_again_without_backoff(self) -> None:
        self.serve_one_call_per_connection()
        calls = [self.call() for _ in range(STREAMS_MAX)]
        self.clock.advance(REDIAL_INTERVAL_SECONDS / 2)
        for call in calls:
            self.successResultOf(call)

    def test_server_that_accepts_no_call_is_redialed_only_at_the_interval(self) -> None:
        self.serve_one_call_per_connection(last_stream_id=0)
        self.error_of(self.call(seconds=2), UnsentTimeoutError, 2.5 * REDIAL_INTERVAL_SECONDS)
        self.assertEqual(3, self.port.connections_made)

    def test_goaway_with_an_error_is_an_outage(self) -> None:
        self.serve_one_call_per_connection(code=ErrorCode.ENHANCE_YOUR_CALM)
        with captured_logs() as events:
            self.response_of(self.call(), REDIAL_INTERVAL_SECONDS / 2)
        self.assertEqual(1, self.port.connections_made)
        self.assertIn("is unavailable", formatEvent(events[0]))
