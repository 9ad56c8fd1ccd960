"""No timer closes an idle or slow HTTP/1.1 connection; its port does, at its limits."""

import itertools
import json
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from tests.protocols.http1.ports import (
    BODY_BYTES_MAX,
    CALL,
    HOUR_SECONDS,
    LARGE_BYTES,
    LAST_CALL,
    OVERSIZED,
    STALL_SECONDS,
    STREAM,
    WEBSOCKET,
    Client,
    PortCase,
)
from twistedetcd.peers import port as peer_port
from twistedetcd.protocols import linger
from twistedetcd.protocols.grpc import response_buffers
from twistedetcd.protocols.http1 import connections
from twistedetcd.protocols.http1.channel import HEADER_BYTES_MAX, HEADERS_MAX
from twistedetcd.protocols.http1.connections import DESCRIPTOR_CHECK_SECONDS, count_evictions
from twistedetcd.protocols.http1.lifecycle import REQUEST_STALL_SECONDS
from twistedetcd.protocols.http1.site import BodyLimitingSite
from twistedetcd.protocols.port import ClientPortFactory
from twistedetcd.protocols.port_memory import UNSENT_RESPONSE_SECONDS
from twistedetcd.protocols.turn import Turn
from twistedetcd.util.log_limit import LogLimiter


class TimeoutTests(PortCase):
    def test_call_may_take_an_hour(self) -> None:
        client = self.connect()
        for _ in ("general path", "fast path"):
            self.send(client, CALL)
            self.wait(HOUR_SECONDS, 10)
            self.respond()
            self.run_reactor()
            self.assertTrue(client.receive().endswith(b"ok"))

    def test_download_may_take_an_hour(self) -> None:
        for request in (CALL, CALL, LAST_CALL):
            client = self.start_download(request)
            for _ in range(60):
                client.socket.send_window = LARGE_BYTES // 100
                self.wait(60, 10)
            self.finish_download(client)

    def test_upload_may_take_an_hour(self) -> None:
        client, request = self.connect(), CALL.replace(b"2\r\n\r\n{}", b"40\r\n\r\n" + bytes(40))
        self.send(client, request[:15])  # The port must first recognize the protocol.
        for offset in range(15, len(request)):
            self.wait(REQUEST_STALL_SECONDS - 1, 1)
            self.send(client, request[offset : offset + 1])
        self.assertGreater(self.reactor.seconds(), HOUR_SECONDS)
        self.assertEqual(1, len(self.application.requests))

    def test_stream_may_be_silent_for_an_hour_and_unread_for_another(self) -> None:
        for request in (STREAM, WEBSOCKET):
            client = self.send(self.connect(), request)
            self.wait(HOUR_SECONDS, 10)
            client.socket.send_window = 0
            self.application.requests.pop().write(b"~" * LARGE_BYTES)
            self.wait(HOUR_SECONDS, 10)
            client.socket.send_window = 2 * LARGE_BYTES
            self.run_reactor()
            self.assertIn(b"~" * LARGE_BYTES, client.receive())
            self.assertTrue(client.is_open)

    def test_connection_that_stalls_within_a_request_is_closed(self) -> None:
        for part in (CALL[:1], CALL[:25], CALL[:-2], CALL[:-1], CALL + CALL[:25]):
            client = self.send(self.call(self.connect()), part)
            if self.application.requests:
                self.respond()
                self.run_reactor()
            self.wait(REQUEST_STALL_SECONDS - 1, 1)
            self.assertTrue(client.is_open, part)
            self.wait(1, 1)
            self.assertFalse(client.is_open, part)
            self.wait(linger.LINGER_SECONDS, 1)


class EvictionTests(PortCase):
    def test_new_connection_evicts_the_one_that_has_been_idle_longest(self) -> None:
        first, second = self.call(self.connect()), self.call(self.connect())
        self.call(first)
        self.assertIsNotNone(self.factory.buildProtocol(None))
        self.assertTrue(second.socket.is_closed, "its descriptor is free before the next is accepted")
        self.assertFalse(second.socket.was_reset)
        self.call(first)

    def test_idle_connection_is_evicted_before_an_older_busy_one(self) -> None:
        busy, idle = self.send(self.connect(), CALL), self.call(self.connect())
        self.connect()
        self.assertEqual((True, False), (busy.is_open, idle.is_open))

    def test_response_that_has_just_been_written_is_not_lost(self) -> None:
        self.send(self.connect(), STREAM)
        client = self.send(self.call(self.connect()), CALL)
        self.respond()
        self.factory.buildProtocol(None)
        self.run_reactor()
        self.assertTrue(client.receive().endswith(b"ok"))


class ClientPortTests(PortCase):
    def assert_refuses_connections(self) -> None:
        self.assertIsNone(self.factory.buildProtocol(None))

    def test_idle_connection_stays_open_for_an_hour(self) -> None:
        client = self.connect()
        for extra in (b"", b"", b"\r\n", b""):  # The second call takes the fast path.
            self.send(self.call(client), extra)
            self.wait(HOUR_SECONDS, 10)
            self.assertTrue(client.is_open)

    def test_silent_connection_stays_open_for_an_hour_but_may_be_evicted(self) -> None:
        """Pools and proxies connect long before their first request."""
        first, second = self.connect(), self.connect()
        self.wait(HOUR_SECONDS, 10)
        self.assertTrue(first.is_open)
        with captured_logs() as events:
            self.connect()
            self.call(second)
            self.connect()
        self.assertEqual((False, True), (first.is_open, second.is_open))
        self.assertEqual(1, len(list(events)))

    def test_port_that_shares_the_limit_evicts_idle_connections_of_the_other(self) -> None:
        grpc_port = ClientPortFactory(self.reactor, Turn(self.reactor), {}, None, connections_max=2)
        self.port.share_connection_limit(grpc_port)
        busy, idle = self.send(self.connect(), CALL), self.call(self.connect())
        self.assertIsNotNone(grpc_port.buildProtocol(None))
        self.assertEqual((True, False), (busy.is_open, idle.is_open))
        self.send(self.connect(), CALL)
        self.assertIsNone(grpc_port.buildProtocol(None))

    def test_connection_with_a_request_or_stream_in_progress_is_never_evicted(self) -> None:
        self.port.connections_max = 0
        for request in (CALL[:1], CALL[:-1], CALL, CALL + CALL, STREAM, WEBSOCKET):
            self.port.connections_max += 1
            self.send(self.call(self.connect()), request)
            self.assert_refuses_connections()

    def test_connection_whose_request_waits_in_its_socket_is_not_evicted(self) -> None:
        for client in (self.connect(), self.call(self.connect())):
            client.send(CALL)
        self.assert_refuses_connections()

    def test_connection_is_not_evicted_before_its_response_is_sent(self) -> None:
        self.start_download(size=1)
        large = self.start_download()
        self.assert_refuses_connections()
        self.finish_download(large)
        self.connect()
        self.assertFalse(large.is_open)

    def test_full_port_resets_a_connection_whose_response_is_unsent_after_a_minute(self) -> None:
        """Otherwise fifty frozen clients of the metrics port would fail the liveness probe forever."""
        self.port.connections_max = 1
        for request, size in itertools.product((CALL, CALL, CALL + CALL, LAST_CALL), (1, LARGE_BYTES)):
            if (request, size) == (CALL + CALL, 1):
                continue  # The second call would be in progress.
            client = self.start_download(request, size)
            self.wait(UNSENT_RESPONSE_SECONDS - 1, 1)
            self.assert_refuses_connections()
            self.wait(1, 1)
            self.assertIsNotNone(self.factory.buildProtocol(None))
            self.assertTrue(client.socket.was_reset, (request, size))

    def test_full_port_spares_old_connections_with_an_unread_stream_or_a_new_request(self) -> None:
        streaming, calling = self.send(self.call(self.connect()), STREAM), self.call(self.connect())
        streaming.socket.send_window = 0
        self.application.requests.pop().write(bytes(LARGE_BYTES))
        self.wait(HOUR_SECONDS, 10)
        calling.send(CALL)
        self.assert_refuses_connections()

    def test_response_that_has_stalled_longest_is_ended_beyond_the_limit_on_memory(self) -> None:
        # The largest response is not counted, so three fit.
        self.patch(response_buffers, "UNREAD_RESPONSE_BYTES_MAX", int(2.5 * LARGE_BYTES))
        self.port.connections_max = None
        slow, longest, other = [self.start_download(request) for request in (CALL, LAST_CALL, CALL)]
        self.wait(10 * STALL_SECONDS)
        other.socket.send_window = 1
        self.run_reactor()
        self.wait(2 * STALL_SECONDS)
        slow.socket.send_window = 1
        self.run_reactor()
        self.assertEqual([], self.refusals)
        newest = self.start_download()
        self.wait(10 * STALL_SECONDS)
        self.assertTrue(longest.socket.was_reset)
        self.assertEqual(["stalled_streams"], self.refusals)
        for client in (slow, other, newest):
            self.finish_download(client)
        self.wait(1)
        self.assertEqual(0, self.port.buffers.responses.budget.used_bytes)

    def test_response_that_is_being_read_is_not_ended_beyond_the_limit_on_memory(self) -> None:
        self.patch(response_buffers, "UNREAD_RESPONSE_BYTES_MAX", 1)
        clients = [self.start_download(), self.start_download()]
        for _ in range(10):
            self.wait(STALL_SECONDS - 1)
            for client in clients:
                client.socket.send_window = 1000
            self.run_reactor()
        for client in clients:
            self.finish_download(client)

    def test_response_that_is_being_read_from_the_kernels_buffer_has_not_stalled(self) -> None:
        self.patch(response_buffers, "UNREAD_RESPONSE_BYTES_MAX", 1)
        clients = [self.start_download(), self.start_download()]
        for undelivered_bytes in range(10_000, 0, -1000):
            for client in clients:
                client.socket.undelivered_bytes = undelivered_bytes
            self.wait(STALL_SECONDS - 1)
        for client in clients:
            self.finish_download(client)

    def test_response_that_trickles_for_over_a_minute_is_ended_only_beyond_the_limit_on_memory(self) -> None:
        def trickle(seconds: float) -> None:
            for _ in range(int(seconds)):
                for client in clients:
                    client.socket.send_window = 1
                self.wait(1)

        clients = [self.start_download(), self.start_download()]
        trickle(2 * UNSENT_RESPONSE_SECONDS)
        self.assertEqual([], self.refusals)
        self.patch(response_buffers, "UNREAD_RESPONSE_BYTES_MAX", LARGE_BYTES // 2)
        trickle(1)
        self.assertEqual([False, True], sorted(client.socket.was_reset for client in clients))

    def test_closed_port_has_no_timer_once_its_last_unread_response_is_gone(self) -> None:
        client = self.start_download(LAST_CALL)
        self.port.doStop()
        self.addCleanup(self.port.doStart)
        self.finish_download(client)
        self.wait(linger.LINGER_SECONDS, 1)
        self.assertEqual([], self.reactor.getDelayedCalls())


class RejectionTests(PortCase):
    def assert_rejected(self, client: Client, status: int, message: str) -> None:
        self.assertFalse(client.socket.is_closed, "the kernel would reset the connection")
        self.assertEqual(b"", client.socket.input)
        self.assertTrue(client.socket.is_output_closed)
        head, _, body = client.receive().partition(b"\r\n\r\n")
        self.assertTrue(head.startswith(b"HTTP/1.1 %d " % status), head)
        self.assertEqual({"code": 8, "message": message}, json.loads(body))
        self.assertEqual([], self.application.requests)

    def test_client_can_send_an_oversized_body_and_then_read_the_limit(self) -> None:
        chunked = STREAM.replace(b"/stream", b"/call") + b"%x\r\n" % LARGE_BYTES
        message = (
            f"request body is larger than the limit of {BODY_BYTES_MAX} bytes; send less, or raise --limit"
        )
        for head in (OVERSIZED, chunked):
            client = self.send(self.connect(), head + bytes(LARGE_BYTES) + b"\r\n0\r\n\r\n" + CALL)
            self.assert_rejected(client, 413, message)

    def test_client_can_send_oversized_headers_and_then_read_the_limit(self) -> None:
        message = f"request headers are larger than the limit of {HEADER_BYTES_MAX} bytes"
        for count in (1, 4):
            fields = b"\r\nA: %b" % (b"a" * (HEADER_BYTES_MAX // count)) * count
            client = self.send(self.connect(), CALL.replace(b"\r\nHost: x", fields) + CALL)
            self.assert_rejected(client, 431, message)

    def test_limits_on_headers_apply_to_each_request(self) -> None:
        client = self.connect()
        for letter in (b"a", b"b"):
            self.send(client, CALL.replace(b"\r\nHost: x", (b"\r\nA: " + letter * 25) * (HEADERS_MAX - 1)))
            self.respond()
        self.send(client, CALL.replace(b"\r\nHost: x", b"\r\nA: a" * (HEADERS_MAX + 1)))
        self.assertIn(b"HTTP/1.1 400 ", client.receive())

    def test_input_after_a_rejection_is_discarded_only_up_to_a_size_and_a_time(self) -> None:
        self.patch(linger, "LINGER_BYTES_MAX", LARGE_BYTES)
        fast, slow = [self.send(self.connect(), OVERSIZED) for _ in range(2)]
        self.send(fast, bytes(LARGE_BYTES + 1))
        self.wait(linger.LINGER_SECONDS - 1, 1)
        self.assertEqual((True, False), (fast.socket.is_closed, slow.socket.is_closed))
        self.wait(1, 1)
        self.assertTrue(slow.socket.is_closed)


class DescriptorPolicyTests(SynchronousTestCase):
    def test_idle_connections_leave_the_minimum_or_half_and_all_go_when_none_is_free(self) -> None:
        for free, idle, evictions in (
            (64, 1000, 0),
            (63, 1000, 1),
            (1, 1000, 63),
            (0, 1000, 1000),
            (10, 10, 0),
            (9, 10, 1),
            (1, 11, 5),
            (0, 1, 1),
            (0, 0, 0),
        ):
            self.assertEqual(evictions, count_evictions(free, idle), (free, idle))


class DescriptorTests(PortCase):
    """The port is below its own limit, but the process has other files open."""

    FREE_MIN = 3

    def setUp(self) -> None:
        super().setUp()
        self.port.connections_max = None
        self.patch(peer_port, "PEER_PORT_CONNECTIONS_MAX", 100)
        self.patch(connections, "FREE_DESCRIPTORS_MIN", self.FREE_MIN)

    def test_new_connections_evict_idle_ones_before_the_descriptors_run_out(self) -> None:
        self.descriptors_left = 10
        with captured_logs() as events:
            clients = [self.call(self.connect()) for _ in range(20)]
        # The newest connection is counted only at the next check.
        kept = self.descriptors_left - self.FREE_MIN + 1
        self.assertEqual(clients[-kept:], [client for client in clients if client.is_open])
        self.assertEqual(1, len(list(events)))

    def test_burst_counts_the_descriptors_rarely_and_still_leaves_most_of_the_minimum(self) -> None:
        free_min, counts = 8, []

        def count_free(transport: object, enough: int) -> int:
            counts.append(self.count_free())
            return min(enough, counts[-1])

        self.patch(connections, "FREE_DESCRIPTORS_MIN", free_min)
        self.patch(connections, "count_free_descriptors", count_free)
        self.descriptors_left = 30
        clients = [self.call(self.connect()) for _ in range(60)]
        self.assertLess(len(counts), len(clients) * 2 // 3)
        self.assertGreaterEqual(min(counts), free_min // 2)

    def test_idle_connections_make_way_for_files_that_are_opened_later(self) -> None:
        busy = self.send(self.connect(), STREAM)
        clients = [self.call(self.connect()) for _ in range(10)]
        self.descriptors_left = 1 + len(clients) + self.FREE_MIN
        self.wait(10)
        self.assertTrue(all(client.is_open for client in clients))
        opened = self.FREE_MIN - 1
        self.descriptors_left -= opened
        self.wait(DESCRIPTOR_CHECK_SECONDS)
        self.assertEqual(clients[opened:], [client for client in clients if client.is_open])
        self.assertTrue(busy.is_open)

    def test_client_that_never_reads_makes_way_after_a_minute(self) -> None:
        client = self.start_download()
        self.descriptors_left = 1
        self.wait(UNSENT_RESPONSE_SECONDS - 1, 1)
        self.assertTrue(client.is_open)
        self.wait(2, 1)
        self.assertTrue(client.socket.was_reset)


class PeerPort(PortCase):
    def build_port(self, site: BodyLimitingSite) -> Any:
        self.patch(peer_port, "PEER_PORT_CONNECTIONS_MAX", 2)
        no_owner: Any = None
        return peer_port.PeerPortFactory(self.reactor, no_owner, site, LogLimiter(self.reactor))


class PeerTimeoutTests(PeerPort, TimeoutTests):
    """The same rules on the peer port, whose idle connections must not keep the reserved file descriptors."""

    def test_connection_is_closed_once_it_has_been_idle_for_a_minute(self) -> None:
        client = self.connect()
        for _ in ("general path", "fast path", "again"):
            self.call(client)
            self.wait(REQUEST_STALL_SECONDS - 1, 1)
            self.assertTrue(client.is_open)
        self.wait(1, 1)
        self.assertFalse(client.is_open)


class PeerEvictionTests(PeerPort, EvictionTests):
    """The same rules on the peer port."""


class PeerDescriptorTests(PeerPort, DescriptorTests):
    """The same rules on the peer port."""


class TLSDescriptorTests(DescriptorTests):
    uses_tls = True


class TLSTimeoutTests(TimeoutTests):
    uses_tls = True


class TLSPeerTimeoutTests(PeerTimeoutTests):
    uses_tls = True


class TLSEvictionTests(EvictionTests):
    uses_tls = True


class TLSClientPortTests(ClientPortTests):
    uses_tls = True


class TLSRejectionTests(RejectionTests):
    uses_tls = True
