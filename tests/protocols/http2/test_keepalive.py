"""Keepalive: client ping rate enforcement, server pings, and limits on connection age and idle time."""

from typing import Any

from twisted.internet.interfaces import ISSLTransport
from twisted.internet.protocol import Factory
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from tests.protocols.client import data, headers, message, request, window
from tests.protocols.portcase import STREAM, WAIT, Case, Transport
from twistedetcd.protocols.http2.framing import (
    ACK,
    GOAWAY,
    PING,
    PREFACE,
    SETTINGS,
    ConnectionFaultError,
    ErrorCode,
    frame,
)
from twistedetcd.protocols.http2.keepalive import (
    IDLE_PING_INTERVAL_SECONDS_MIN,
    PING_FLOOD_LIMIT,
    ConnectionLifetime,
    KeepaliveAction,
    KeepalivePolicy,
    PingStrikes,
)
from twistedetcd.protocols.port import CHECK_INTERVAL_SECONDS, ClientPortFactory

CLIENT_PING = frame(PING, 0, 0, bytes(8))


class PingStrikesTests(SynchronousTestCase):
    """grpc-go's enforcement: two pings that come too early are forgiven, the third is not."""

    def setUp(self) -> None:
        self.pings = PingStrikes(5.0)

    def ping(self, *times: float, has_calls: bool = True, sent_since_ping: bool = False) -> None:
        for now in times:
            self.pings.record_ping(now, has_calls, sent_since_ping)

    def assert_too_many_pings(self, now: float, has_calls: bool = True) -> None:
        fault = self.assertRaises(ConnectionFaultError, self.ping, now, has_calls=has_calls)
        self.assertEqual((ErrorCode.ENHANCE_YOUR_CALM, "too_many_pings"), (fault.code, fault.reason))

    def test_third_early_ping_is_a_connection_error(self) -> None:
        self.ping(0, 1, 2)
        self.assert_too_many_pings(3)

    def test_pings_at_the_minimum_interval_are_always_allowed(self) -> None:
        self.ping(*range(0, 1000, 5))

    def test_timely_ping_does_not_clear_earlier_strikes(self) -> None:
        self.ping(0, 1, 2, 10, 20)
        self.assert_too_many_pings(21)

    def test_sending_a_response_resets_the_ping_strikes(self) -> None:
        """Go clients ping after responses to estimate bandwidth."""
        for start in range(0, 100, 3):
            self.ping(start, sent_since_ping=True)
            self.ping(start + 1, start + 2)

    def test_minimum_ping_interval_is_the_same_without_calls(self) -> None:
        self.ping(*range(0, 1000, 5), has_calls=False)
        self.ping(1000, 1001, 1002, has_calls=False)
        self.assert_too_many_pings(1003, has_calls=False)

    def test_ping_every_two_hours_without_calls_is_allowed_under_any_minimum(self) -> None:
        self.pings = PingStrikes(10 * IDLE_PING_INTERVAL_SECONDS_MIN)
        times = [number * IDLE_PING_INTERVAL_SECONDS_MIN for number in range(9)]
        self.ping(*times[:-3], has_calls=False)
        self.ping(*times[-3:-1])
        self.assert_too_many_pings(times[-1])


class LifetimeTests(SynchronousTestCase):
    """When a connection is pinged, drained or aborted."""

    def make_lifetime(self, **options: float) -> ConnectionLifetime:
        policy = KeepalivePolicy(**{"interval_seconds": 100.0, "timeout_seconds": 10.0} | options)
        return ConnectionLifetime(policy, 0.0)

    def test_silent_connection_is_pinged_once_and_then_aborted(self) -> None:
        lifetime = self.make_lifetime()
        self.assertIs(KeepaliveAction.KEEP_OPEN, lifetime.check(99.0, True))
        self.assertIs(KeepaliveAction.PING, lifetime.check(100.0, True))
        self.assertIs(KeepaliveAction.KEEP_OPEN, lifetime.check(109.0, True))
        self.assertIs(KeepaliveAction.ABORT, lifetime.check(110.0, True))

    def test_any_input_after_a_ping_restarts_the_interval(self) -> None:
        lifetime = self.make_lifetime()
        lifetime.check(100.0, True)
        lifetime.last_activity_at = 109.0
        self.assertIs(KeepaliveAction.KEEP_OPEN, lifetime.check(110.0, True))
        self.assertIs(KeepaliveAction.KEEP_OPEN, lifetime.check(208.0, True))
        self.assertIs(KeepaliveAction.PING, lifetime.check(209.0, True))

    def test_ping_interval_is_at_least_one_second(self) -> None:
        """This is grpc-go's rule."""
        lifetime = self.make_lifetime(interval_seconds=0.01)
        self.assertIs(KeepaliveAction.KEEP_OPEN, lifetime.check(0.5, True))
        self.assertIs(KeepaliveAction.PING, lifetime.check(1.0, True))

    def test_idle_connection_is_drained_once_and_calls_restart_the_timer(self) -> None:
        lifetime = self.make_lifetime(idle_seconds=20.0)
        self.assertIs(KeepaliveAction.KEEP_OPEN, lifetime.check(19.0, False))
        self.assertIs(KeepaliveAction.KEEP_OPEN, lifetime.check(25.0, True))
        self.assertIs(KeepaliveAction.KEEP_OPEN, lifetime.check(26.0, False))
        self.assertIs(KeepaliveAction.KEEP_OPEN, lifetime.check(45.0, False))
        self.assertIs(KeepaliveAction.DRAIN, lifetime.check(46.0, False))
        self.assertIs(KeepaliveAction.KEEP_OPEN, lifetime.check(99.0, False))

    def test_old_connection_is_drained_and_aborted_after_the_grace_period(self) -> None:
        lifetime = self.make_lifetime(age_seconds=50.0, age_grace_seconds=5.0)
        self.assertIs(KeepaliveAction.KEEP_OPEN, lifetime.check(44.9, True))
        self.assertIs(KeepaliveAction.DRAIN, lifetime.check(45.0, True))
        self.assertIs(KeepaliveAction.KEEP_OPEN, lifetime.check(49.9, True))
        self.assertIs(KeepaliveAction.ABORT, lifetime.check(50.0, True))

    def test_maximum_age_is_jittered_evenly_within_ten_percent(self) -> None:
        ages = []
        for number in range(100):
            lifetime = ConnectionLifetime(KeepalivePolicy(age_seconds=1000.0), 0.0, number)
            ages.append(
                next(age for age in range(2000) if lifetime.check(age, True) is KeepaliveAction.DRAIN)
            )
        self.assertTrue(all(900 <= age <= 1100 for age in ages), ages)
        tenths = [sum(20 * part <= age - 900 < 20 * part + 20 for age in ages) for part in range(10)]
        self.assertTrue(all(9 <= count <= 11 for count in tenths), tenths)


@implementer(ISSLTransport)
class TLSTransport(Transport):
    def getPeerCertificate(self) -> None:
        """The client presented none."""

    def setTcpNoDelay(self, *option: int) -> None:
        """Ignore a socket option."""

    setTcpKeepAlive = setsockopt = setTcpNoDelay

    def getHandle(self) -> TLSTransport:
        return self


class ConnectionTests(Case):
    """Keepalive on a client port."""

    policy = KeepalivePolicy(
        ping_min_seconds=5.0, interval_seconds=60.0, timeout_seconds=20.0, idle_seconds=1000.0
    )

    def setUp(self) -> None:
        super().setUp()
        self.factory.keepalive = self.policy

    def wait(self, seconds: float) -> None:
        """Advance the clock in steps of one timeout check."""
        self.clock.pump([CHECK_INTERVAL_SECONDS] * round(seconds / CHECK_INTERVAL_SECONDS))

    def count_pings(self, transport: Transport) -> int:
        """Count the pings sent to the client since the last call."""
        pings = [item for item in self.responses_on(transport).others if item[:2] == (PING, 0)]
        transport.clear()
        return len(pings)

    def test_client_that_pings_too_often_gets_goaway_and_is_closed(self) -> None:
        (client, transport), (_, other) = self.connect(), self.connect()
        client.dataReceived(headers(1, request(STREAM)))
        for _ in range(4):
            client.dataReceived(CLIENT_PING)
            self.wait(1)
        last = self.responses_on(transport).others[-1]
        self.assertEqual(GOAWAY, last.kind)
        self.assertEqual(b"\0\0\0\x01\0\0\0\x0btoo_many_pings", last.payload)
        self.assertEqual((True, False), (transport.disconnecting, other.disconnecting))

    def survives_pings(self, transport: Transport, has_http: bool, count: int, seconds: float) -> bool:
        self.factory.http = Factory() if has_http else None
        client: Any = self.factory.buildProtocol(None)
        client.makeConnection(transport)
        client.dataReceived(PREFACE + frame(SETTINGS, 0, 0) + frame(SETTINGS, ACK, 0))
        for _ in range(count):
            client.dataReceived(CLIENT_PING)
            self.clock.advance(seconds)
        return not transport.disconnecting

    def test_idle_client_may_ping_only_on_a_tls_port_that_also_serves_http(self) -> None:
        self.assertTrue(self.survives_pings(TLSTransport(), has_http=True, count=20, seconds=1))
        self.assertFalse(self.survives_pings(TLSTransport(), has_http=False, count=20, seconds=1))
        self.assertFalse(self.survives_pings(Transport(), has_http=True, count=20, seconds=1))

    def test_ping_flood_on_a_tls_port_is_stopped_even_if_the_client_reads(self) -> None:
        transport, count = TLSTransport(), 2 * PING_FLOOD_LIMIT.burst
        self.assertFalse(self.survives_pings(transport, has_http=True, count=count, seconds=0.001))
        self.assertIn(b"too many pings", transport.value())

    def test_client_may_ping_with_every_call(self) -> None:
        client, transport = self.connect()
        for number in range(50):
            client.dataReceived(CLIENT_PING + self.call(2 * number + 1))
            self.end_turn()
        self.assertFalse(transport.disconnecting)

    def test_dead_client_is_disconnected_and_its_calls_are_cancelled(self) -> None:
        client, transport = self.connect()
        client.dataReceived(headers(1, request(STREAM)))
        self.wait(60.5)
        self.assertEqual(1, self.count_pings(transport))
        self.wait(19)
        self.assertFalse(transport.disconnected)
        self.wait(1)
        self.assertTrue(transport.disconnected)
        client.connectionLost()
        self.assertEqual(["cancelled"], self.receivers[0].events)

    def test_client_that_acknowledges_pings_stays_connected(self) -> None:
        client, transport = self.connect()
        client.dataReceived(headers(1, request(STREAM)))
        for _ in range(3):
            self.wait(60.5)
            self.assertEqual(1, self.count_pings(transport))
            client.dataReceived(frame(PING, ACK, 0, b"anybody?"))
        self.assertFalse(transport.disconnected)

    def test_client_that_never_reads_is_disconnected(self) -> None:
        client, transport = self.connect()
        producer: Any = transport.producer
        producer.pauseProducing()
        client.dataReceived(self.call(1))
        self.wait(81)
        self.assertTrue(transport.disconnected)

    def test_client_that_reads_occasionally_stays_connected(self) -> None:
        client, transport = self.connect()
        producer: Any = transport.producer
        for _ in range(5):
            producer.pauseProducing()
            client.dataReceived(window(0, 1))
            self.wait(50)
            producer.resumeProducing()
        self.assertFalse(transport.disconnected)

    def test_client_is_not_pinged_while_the_server_pauses_reading(self) -> None:
        client, transport = self.connect()
        for number in range(1002):
            client.dataReceived(headers(2 * number + 1, request(WAIT)) + data(2 * number + 1, message(b"")))
        self.assertEqual("paused", transport.producerState)
        self.wait(100)
        self.assertEqual((0, False), (self.count_pings(transport), transport.disconnected))

    def test_connection_without_calls_is_closed_after_the_idle_timeout(self) -> None:
        client, transport = self.connect()
        for _ in range(20):
            self.wait(50)
            client.dataReceived(frame(PING, ACK, 0, b"anybody?"))
        self.wait(3)
        self.assertTrue(transport.disconnecting)

    def test_client_that_stalls_within_a_frame_gets_goaway_and_is_closed(self) -> None:
        client, transport = self.connect()
        client.dataReceived(headers(1, request(WAIT))[:-1])
        self.wait(31)
        self.assertEqual(b"frame not finished", self.responses_on(transport).others[-1].payload[8:])
        self.assertTrue(transport.disconnecting)

    def test_default_keepalive_policy_matches_grpc_go(self) -> None:
        factory = ClientPortFactory(self.clock, self.turn, {})
        policy = factory.keepalive
        self.assertEqual(
            (300.0, 7200.0, 20.0, None, None, None),
            (
                policy.ping_min_seconds,
                policy.interval_seconds,
                policy.timeout_seconds,
                policy.idle_seconds,
                policy.age_seconds,
                policy.age_grace_seconds,
            ),
        )
