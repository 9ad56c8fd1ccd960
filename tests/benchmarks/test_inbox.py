"""The blocking client's response parser."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from benchmarks.inbox import Answer, Inbox, ServerFaultError, request_frames, request_headers
from twistedetcd.protocols.http2.framing import (
    ACK,
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME_BYTES_MAX,
    GOAWAY,
    HEADERS,
    PING,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    frame,
)
from twistedetcd.protocols.http2.hpack import encode
from twistedetcd.protocols.http2.server import ServerConnection


class InboxTests(SynchronousTestCase):
    """What a server sends, cut anywhere, becomes answers."""

    head = encode([(b":status", b"200")])
    trailers = encode([(b"grpc-status", b"0")])

    def setUp(self) -> None:
        self.inbox = Inbox()
        self.inbox.out.clear()

    def test_answer(self) -> None:
        """Head, data in pieces and trailers are one answer, byte by byte as well as at once."""
        data = frame(HEADERS, END_HEADERS, 1, self.head) + frame(DATA, 0, 1, b"ab") + frame(DATA, 0, 1, b"c")
        data += frame(HEADERS, END_HEADERS | END_STREAM, 1, self.trailers)
        expected = [Answer(1, b"0", b"", b"abc")]
        self.assertEqual(expected, self.inbox.receive(data))
        self.assertEqual(
            expected, [answer for octet in data for answer in self.inbox.receive(bytes([octet]))]
        )

    def test_error(self) -> None:
        """Another status than 0 is no success, though HTTP says 200."""
        block = encode([(b":status", b"200"), (b"grpc-status", b"14"), (b"grpc-message", b"no")])
        [answer] = self.inbox.receive(frame(HEADERS, END_HEADERS | END_STREAM, 3, block))
        self.assertEqual((3, b"14", b"no", False), (answer.stream_id, answer.status, answer.text, answer.ok))

    def test_control(self) -> None:
        """SETTINGS and PING are answered; only the connection's own window counts."""
        window = self.inbox.window
        data = frame(SETTINGS, 0, 0) + frame(PING, 0, 0, b"12345678") + frame(SETTINGS, ACK, 0)
        data += frame(WINDOW_UPDATE, 0, 0, b"\0\0\0\5") + frame(WINDOW_UPDATE, 0, 1, b"\0\0\1\0")
        self.assertEqual([], self.inbox.receive(data))
        self.assertEqual([frame(SETTINGS, ACK, 0), frame(PING, ACK, 0, b"12345678")], self.inbox.out)
        self.assertEqual(window + 5, self.inbox.window)

    def test_goaway(self) -> None:
        """GOAWAY raises an error that includes the server's reason."""
        data = frame(GOAWAY, 0, 0, bytes(8) + b"too_many_pings")
        self.assertIn("too_many_pings", str(self.assertRaises(ServerFaultError, self.inbox.receive, data)))

    def test_reset(self) -> None:
        """A stream that the server resets is one refused call; after a whole answer it means nothing."""
        head = frame(HEADERS, END_HEADERS, 1, self.head)
        [answer] = self.inbox.receive(head + frame(RST_STREAM, 0, 1, (7).to_bytes(4, "big")))
        self.assertEqual((1, b"14", False), (answer.stream_id, answer.status, answer.ok))
        self.assertEqual([], self.inbox.receive(frame(RST_STREAM, 0, 1, bytes(4))))

    def test_broken(self) -> None:
        """Headers that cannot be read end the connection; so does the head of a frame that is too long."""
        for data in (frame(HEADERS, END_HEADERS, 1, b"\x80"), b"\0\x40\x01" + bytes(6)):
            self.assertRaises(ServerFaultError, Inbox().receive, data)

    def test_large_request(self) -> None:
        """A body is cut into frames that every server must take; the last one ends the request."""
        server = ServerConnection(dict)
        block = encode(request_headers(b"/a", b"b"))
        message = bytes(3 * FRAME_BYTES_MAX)
        events = server.receive(b"".join(Inbox().out[:2]) + request_frames(1, block, message))
        self.assertEqual(message, b"".join(part for _, _, part in events if part)[5:])
        self.assertRaises(ValueError, request_frames, 3, block, bytes(65535))
