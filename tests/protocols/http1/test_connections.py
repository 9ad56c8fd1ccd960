"""
No timer closes an idle or slow HTTP/1.1 connection; its port does, at its limits.

The transports are Twisted's own, on fake sockets, because the rules depend on what they buffer.
"""

from __future__ import annotations

import contextlib
import errno
import itertools
import json
import socket
import ssl
from typing import Any

from twisted.internet import tcp
from twisted.internet.error import ConnectionDone
from twisted.internet.testing import MemoryReactorClock
from twisted.protocols.policies import WrappingFactory
from twisted.python.failure import Failure
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET

from tests.logs import captured_logs
from tests.protocols.tls.support import TLSCase
from twistedetcd.peers import port as peer_port
from twistedetcd.protocols import linger
from twistedetcd.protocols.grpc import response_buffers
from twistedetcd.protocols.grpc.counting import CallCounters
from twistedetcd.protocols.grpc.response_buffers import UNSENT_RESPONSE_SECONDS
from twistedetcd.protocols.http1.site import (
    HEADER_BYTES_MAX,
    HEADERS_MAX,
    REQUEST_STALL_SECONDS,
    BodyLimitingSite,
    RequestBodyPolicy,
)
from twistedetcd.protocols.http1.websocket import WebSocket, is_websocket_upgrade
from twistedetcd.protocols.port import ClientPortFactory
from twistedetcd.protocols.tls.handshakes import SecureFactory
from twistedetcd.protocols.turn import Turn
from twistedetcd.util.log_limit import LogLimiter

HOUR_SECONDS = 3600
BODY_BYTES_MAX = 100_000
LARGE_BYTES = 1_000_000
STALL_SECONDS = response_buffers.STALLED_CHECKS_MIN * response_buffers.STALL_CHECK_SECONDS
CALL = b"POST /call HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}"
LAST_CALL = CALL.replace(b"Host: x", b"Connection: close")
STREAM = b"POST /stream HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
WEBSOCKET = (
    b"GET /stream HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)


class FakeSocket:
    """The server's socket.  It accepts `send_window` more bytes."""

    def __init__(self) -> None:
        self.input, self.output = bytearray(), bytearray()
        self.send_window = 1 << 40
        self.is_closed = self.is_output_closed = self.was_reset = False

    def recv(self, size: int, flags: int = 0) -> bytes:
        if not self.input:
            raise OSError(errno.EWOULDBLOCK, "no input")
        data = bytes(self.input[:size])
        if not flags & socket.MSG_PEEK:
            del self.input[:size]
        return data

    def send(self, data: bytes) -> int:
        if not self.send_window:
            raise OSError(errno.EWOULDBLOCK, "no space")
        size = min(len(data), self.send_window)
        self.send_window -= size
        self.output += data[:size]
        return size

    def setsockopt(self, level: int, option: int, value: object) -> None:
        self.was_reset |= (level, option) == (socket.SOL_SOCKET, socket.SO_LINGER)

    def shutdown(self, how: int) -> None:
        self.is_output_closed = True

    def close(self) -> None:
        self.is_closed = True

    def setblocking(self, flag: bool) -> None:
        """Do nothing: it never blocks."""

    def fileno(self) -> int:
        return 0


class Client:
    """The client's side of a `FakeSocket`."""

    def __init__(self, uses_tls: bool) -> None:
        self.socket = FakeSocket()
        self.tls: ssl.SSLObject | None = None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        if uses_tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            self.tls = context.wrap_bio(self._incoming, self._outgoing)

    def send(self, data: bytes) -> None:
        if self.tls is not None:
            self.tls.write(data)
            data = self._outgoing.read()
        self.socket.input += data

    def receive(self) -> bytes:
        """Return what has arrived, and continue the TLS handshake."""
        data = bytes(self.socket.output)
        self.socket.output.clear()
        if self.tls is None:
            return data
        self._incoming.write(data)
        pieces = []
        with contextlib.suppress(ssl.SSLWantReadError):
            while piece := self.tls.read(1 << 16):
                pieces.append(piece)
        self.socket.input += self._outgoing.read()
        return b"".join(pieces)

    @property
    def is_open(self) -> bool:
        return not (self.socket.is_closed or self.socket.is_output_closed)


class Application(Resource):
    """Leaves each request for the test to answer.  Repeated calls take the fast path."""

    isLeaf = True

    def __init__(self) -> None:
        super().__init__()
        self.requests: list[Any] = []

    def render(self, request: Any) -> int:
        request.cache_headers(lambda cached, body: self.requests.append(cached))
        self.requests.append(WebSocket(request) if is_websocket_upgrade(request) else request)
        return NOT_DONE_YET


class PortCase(TLSCase):
    """A client port for two connections.  The metrics port differs only in its site."""

    uses_tls = False

    def setUp(self) -> None:
        super().setUp()
        self.reactor, self.application = MemoryReactorClock(), Application()
        self.refusals: list[str] = []
        policy = RequestBodyPolicy((b"/",), BODY_BYTES_MAX, lambda path: path == b"/stream", "--limit")
        self.port = self.build_port(BodyLimitingSite(self.application, self.reactor, policy))
        self.factory: Any = self.port
        if self.uses_tls:
            self.factory = SecureFactory(
                self.server(trusted_ca_file=""), self.port, lambda *_: None, self.reactor
            )
        self.port.doStart()
        self.addCleanup(self.port.doStop)

    def build_port(self, site: BodyLimitingSite) -> Any:
        counters = CallCounters(record_refusal=self.refusals.append)
        return ClientPortFactory(
            self.reactor, Turn(self.reactor), {}, WrappingFactory(site), connections_max=2, counters=counters
        )

    def run_reactor(self) -> None:
        for _ in range(50):
            self.reactor.advance(0)
            for transport in self.reactor.getReaders():
                transport.doRead()
            for transport in self.reactor.getWriters():
                if transport.doWrite() is not None:
                    transport.connectionLost(Failure(ConnectionDone()))

    def wait(self, seconds: float, step_seconds: float = 0.1) -> None:
        self.reactor.pump([step_seconds] * round(seconds / step_seconds))
        self.run_reactor()

    def connect(self) -> Client:
        protocol = self.factory.buildProtocol(None)
        self.assertIsNotNone(protocol, "the port refused the connection")
        client = Client(self.uses_tls)
        listener: Any = tcp.Port(0, self.factory, reactor=self.reactor)
        fake: Any = client.socket
        fake.getsockname = lambda: ("10.0.0.2", 2)
        protocol.makeConnection(tcp.Server(fake, protocol, ("10.0.0.1", 1), listener, 0, self.reactor))
        for _ in range(2):  # for the TLS handshake
            client.receive()
            self.run_reactor()
        return client

    def send(self, client: Client, data: bytes) -> Client:
        client.send(data)
        self.run_reactor()
        return client

    def respond(self, body: bytes = b"ok") -> None:
        request = self.application.requests.pop()
        request.setHeader(b"Content-Length", b"%d" % len(body))
        request.write(body)
        request.finish()

    def call(self, client: Client) -> Client:
        self.send(client, CALL)
        self.respond()
        self.run_reactor()
        self.assertTrue(client.receive().endswith(b"\r\n\r\nok"))
        return client

    def start_download(self, request: bytes = CALL, size: int = LARGE_BYTES) -> Client:
        client = self.send(self.connect(), request)
        client.socket.send_window = 0
        self.respond(bytes(size))
        self.run_reactor()
        return client

    def finish_download(self, client: Client) -> None:
        client.socket.send_window = 2 * LARGE_BYTES
        self.run_reactor()
        self.assertEqual(LARGE_BYTES, client.receive().count(0))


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
    OVERSIZED = b"POST /call HTTP/1.1\r\nHost: x\r\nContent-Length: 999999999\r\n\r\n"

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
        for head in (self.OVERSIZED, chunked):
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
        fast, slow = [self.send(self.connect(), self.OVERSIZED) for _ in range(2)]
        self.send(fast, bytes(LARGE_BYTES + 1))
        self.wait(linger.LINGER_SECONDS - 1, 1)
        self.assertEqual((True, False), (fast.socket.is_closed, slow.socket.is_closed))
        self.wait(1, 1)
        self.assertTrue(slow.socket.is_closed)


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
