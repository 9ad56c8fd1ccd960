"""The blocking client, on a socket whose server end the test controls."""

import socket

from twisted.trial.unittest import SynchronousTestCase

from benchmarks.client import blocking
from benchmarks.client.blocking import Client
from benchmarks.client.codec import CallError, ServerFaultError
from tests.tiers import if_long
from twistedetcd.protocols.http2.framing import (
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    WINDOW_UPDATE,
    frame,
)
from twistedetcd.protocols.http2.hpack import encode

RESPONSE_HEADERS = frame(HEADERS, END_HEADERS, 1, encode([(b":status", b"200")]))


def trailers(status: bytes, text: bytes = b"") -> bytes:
    """Return the trailers frame that ends a response."""
    return frame(
        HEADERS, END_HEADERS | END_STREAM, 1, encode([(b"grpc-status", status), (b"grpc-message", text)])
    )


def message(text: bytes) -> bytes:
    """Add the gRPC length prefix to a message."""
    return b"\0" + len(text).to_bytes(4, "big") + text


@if_long
class CallTests(SynchronousTestCase):
    """Several calls may be in flight on one connection."""

    def test_requests_beyond_the_connection_window_wait_for_a_window_update(self) -> None:
        ours, server = socket.socketpair()
        self.addCleanup(server.close)
        self.patch(blocking, "_open_socket", lambda port, seconds: ours)
        client = Client(2379)
        self.addCleanup(client.close)
        responses = client.call_each(b"/a/b", [b"x" * 40_000, b"y" * 40_000])
        server.sendall(RESPONSE_HEADERS + frame(DATA, 0, 1, message(b"one")) + trailers(b"0"))
        self.assertEqual(b"one", next(responses))
        self.assertNotIn(b"yyy", server.recv(1 << 17))
        server.sendall(frame(WINDOW_UPDATE, 0, 0, (40_000).to_bytes(4, "big")))
        server.shutdown(socket.SHUT_WR)
        self.assertRaises(ServerFaultError, next, responses)
        self.assertIn(b"yyy", server.recv(1 << 17))


@if_long
class StreamTests(SynchronousTestCase):
    """Streaming RPCs."""

    def setUp(self) -> None:
        ours, self.server = socket.socketpair()
        self.addCleanup(self.server.close)
        self.patch(blocking, "_open_socket", lambda port, seconds: ours)
        self.client = Client(2379)
        self.addCleanup(self.client.close)
        self.stream = self.client.stream(b"/a/b", b"request")

    def test_stream_reassembles_messages_split_across_frames(self) -> None:
        data = message(b"one") + message(b"") + message(b"three")
        self.server.sendall(
            RESPONSE_HEADERS + frame(DATA, 0, 1, data[:6]) + frame(DATA, 0, 1, data[6:]) + trailers(b"0")
        )
        self.assertEqual([b"one", b"", b"three"], list(self.stream))

    def test_error_status_and_closed_connection_raise_errors(self) -> None:
        self.server.sendall(RESPONSE_HEADERS + trailers(b"14", b"no%20leader"))
        self.assertIn("no leader", str(self.assertRaises(CallError, list, self.stream)))
        self.server.shutdown(socket.SHUT_WR)
        self.assertRaises(ServerFaultError, self.stream.receive)
