"""The blocking client's response parser."""

from twisted.trial.unittest import SynchronousTestCase

from benchmarks.client.codec import (
    Response,
    ResponseParser,
    ServerFaultError,
    request_frames,
    request_headers,
)
from tests.tiers import if_long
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


@if_long
class ResponseParserTests(SynchronousTestCase):
    """Server frames are parsed into responses, however they are split."""

    headers = encode([(b":status", b"200")])
    trailers = encode([(b"grpc-status", b"0")])

    def setUp(self) -> None:
        self.parser = ResponseParser()
        self.parser.out.clear()

    def test_response_is_parsed_whole_or_byte_by_byte(self) -> None:
        data = (
            frame(HEADERS, END_HEADERS, 1, self.headers) + frame(DATA, 0, 1, b"ab") + frame(DATA, 0, 1, b"c")
        )
        data += frame(HEADERS, END_HEADERS | END_STREAM, 1, self.trailers)
        expected = [Response(1, b"0", b"", b"abc")]
        self.assertEqual(expected, self.parser.receive(data))
        self.assertEqual(
            expected, [response for octet in data for response in self.parser.receive(bytes([octet]))]
        )

    def test_nonzero_grpc_status_is_a_failure_despite_http_200(self) -> None:
        block = encode([(b":status", b"200"), (b"grpc-status", b"14"), (b"grpc-message", b"no")])
        [response] = self.parser.receive(frame(HEADERS, END_HEADERS | END_STREAM, 3, block))
        self.assertEqual(
            (3, b"14", b"no", False), (response.stream_id, response.status, response.text, response.ok)
        )

    def test_settings_and_ping_are_acknowledged_and_window_is_tracked(self) -> None:
        window = self.parser.window
        data = frame(SETTINGS, 0, 0) + frame(PING, 0, 0, b"12345678") + frame(SETTINGS, ACK, 0)
        data += frame(WINDOW_UPDATE, 0, 0, b"\0\0\0\5") + frame(WINDOW_UPDATE, 0, 1, b"\0\0\1\0")
        self.assertEqual([], self.parser.receive(data))
        self.assertEqual([frame(SETTINGS, ACK, 0), frame(PING, ACK, 0, b"12345678")], self.parser.out)
        self.assertEqual(window + 5, self.parser.window)

    def test_goaway_raises_an_error_with_the_servers_reason(self) -> None:
        data = frame(GOAWAY, 0, 0, bytes(8) + b"too_many_pings")
        self.assertIn("too_many_pings", str(self.assertRaises(ServerFaultError, self.parser.receive, data)))

    def test_stream_reset_fails_the_call_unless_it_is_no_error(self) -> None:
        headers = frame(HEADERS, END_HEADERS, 1, self.headers)
        [response] = self.parser.receive(headers + frame(RST_STREAM, 0, 1, (7).to_bytes(4, "big")))
        self.assertEqual((1, b"14", False), (response.stream_id, response.status, response.ok))
        self.assertEqual([], self.parser.receive(frame(RST_STREAM, 0, 1, bytes(4))))

    def test_undecodable_headers_or_oversized_frame_raise_server_fault(self) -> None:
        for data in (frame(HEADERS, END_HEADERS, 1, b"\x80"), b"\0\x40\x01" + bytes(6)):
            self.assertRaises(ServerFaultError, ResponseParser().receive, data)

    def test_large_request_is_split_into_frames_that_a_server_accepts(self) -> None:
        server = ServerConnection(dict)
        block = encode(request_headers(b"/a", b"b"))
        message = bytes(3 * FRAME_BYTES_MAX)
        events = server.receive(b"".join(ResponseParser().out[:2]) + request_frames(1, block, message))
        self.assertEqual(message, b"".join(part for _, _, part in events if part)[5:])
        self.assertRaises(ValueError, request_frames, 3, block, bytes(65535))
