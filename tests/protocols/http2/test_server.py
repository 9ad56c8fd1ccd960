"""The HTTP/2 server connection: settings, requests, streams and shutdown."""

import struct

import hpack

from tests.protocols.client import (
    START,
    Frame,
    data,
    headers,
    request,
    reset,
    window,
)
from tests.protocols.client import settings as setting
from tests.protocols.http2.http2case import ENDED, OK, OPENED, Case
from twistedetcd.protocols.http2.framing import (
    ACK,
    CONNECTION_RECEIVE_WINDOW,
    CONTINUATION,
    CONTINUATIONS_MAX,
    DATA,
    DEFAULT_WINDOW_BYTES,
    END_HEADERS,
    END_STREAM,
    FRAME_BYTES_MAX,
    GOAWAY,
    HEADER_BLOCK_BYTES_MAX,
    HEADERS,
    PADDED,
    PING,
    REQUEST_WINDOW_BYTES,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    ErrorCode,
    frame,
)
from twistedetcd.protocols.http2.hpack import encode
from twistedetcd.protocols.http2.server import ServerConnection


class StartTests(Case):
    """Prefaces and SETTINGS (3.4, 6.5)."""

    def setUp(self) -> None:
        self.server = ServerConnection(tuple, max_concurrent_streams=7)

    def test_server_sends_settings_and_a_window_update_first(self) -> None:
        first, second = self.out()
        self.assertEqual((SETTINGS, 0, 0), first[:3])
        announced = dict(struct.iter_unpack(">HL", first.payload))
        self.assertEqual({4: REQUEST_WINDOW_BYTES, 6: 65536, 3: 7}, announced)
        self.assertEqual((WINDOW_UPDATE, 0, 0), second[:3])
        self.assertEqual(
            CONNECTION_RECEIVE_WINDOW - DEFAULT_WINDOW_BYTES, int.from_bytes(second.payload, "big")
        )

    def test_each_settings_frame_is_acknowledged_but_an_ack_is_not(self) -> None:
        self.out()
        self.send_frames(START, setting((4, 100), (0x99, 1)))
        self.assertEqual([Frame(SETTINGS, ACK, 0, b"")] * 2, self.out())
        self.send_frames(frame(SETTINGS, ACK, 0))
        self.assertEqual([], self.out())

    def test_smaller_header_table_size_is_confirmed_in_the_next_block(self) -> None:
        """RFC 9113, 4.3.1."""
        for whole in (True, False):
            self.server = ServerConnection(tuple)
            self.send_frames(START, setting((1, 0)), headers(1, request(), True), headers(3, request(), True))
            self.out()
            for stream in list(self.server.streams.values()):
                if whole:
                    self.server.respond(stream, OK, b"", b"body")
                else:
                    self.server.send_headers(stream, OK.trailers, end=True)
            blocks = [item.payload for item in self.out() if item.kind == HEADERS]
            self.assertEqual([b"\x20"] + [b""] * (len(blocks) - 1), [b[: b[:1] == b"\x20"] for b in blocks])
            decoder = hpack.Decoder()
            decoder.max_allowed_table_size = 0
            for block in blocks:
                decoder.decode(block)


class FrameTests(Case):
    """Frames that have their own rules (4, 6)."""

    def test_padding_is_stripped_but_counts_for_flow_control(self) -> None:
        """RFC 9113, 6.1."""
        self.open(1, ended=False)
        self.assertEqual([("DATA", 1, b"body")], self.send_frames(frame(DATA, PADDED, 1, b"\x02body\0\0")))
        self.assertEqual([], self.send_frames(frame(DATA, PADDED, 1, b"\x02\0\0")))
        stream = self.server.streams[1]
        self.assertEqual(
            (REQUEST_WINDOW_BYTES - 10, 6), (stream.receive_window, stream.consumed_since_window_update)
        )
        self.assertEqual([(ENDED, 1, None)], self.send_frames(frame(DATA, PADDED | END_STREAM, 1, b"\0")))
        self.assertEqual(11, self.server._bytes_since_window_update)


class HeaderTests(Case):
    """Header blocks, whole and in parts (4.3, 6.10, 8)."""

    def test_end_stream_counts_on_headers_but_not_on_continuation(self) -> None:
        block = encode(request())
        self.assertEqual([], self.send_frames(frame(HEADERS, END_STREAM, 1, block[:5])))
        self.assertEqual(
            [(OPENED, 1, None), (ENDED, 1, None)],
            self.send_frames(frame(CONTINUATION, END_HEADERS, 1, block[5:])),
        )
        events = self.send_frames(
            frame(HEADERS, 0, 3, block[:5]), frame(CONTINUATION, END_HEADERS | END_STREAM, 3, block[5:])
        )
        self.assertEqual([(OPENED, 3, None)], events)

    def test_too_many_or_too_large_continuations_close_the_connection(self) -> None:
        """CVE-2024-27316."""
        self.assert_connection_error(
            ErrorCode.ENHANCE_YOUR_CALM,
            frame(HEADERS, 0, 1),
            frame(CONTINUATION, 0, 1) * CONTINUATIONS_MAX,
        )
        self.setUp()
        part = bytes(FRAME_BYTES_MAX)
        count = HEADER_BLOCK_BYTES_MAX // FRAME_BYTES_MAX
        self.assert_connection_error(
            ErrorCode.ENHANCE_YOUR_CALM, frame(HEADERS, 0, 1, part), frame(CONTINUATION, 0, 1, part) * count
        )

    def test_oversized_header_list_resets_its_stream_and_updates_the_table(self) -> None:
        encoder = hpack.Encoder()
        block = encoder.encode([(b"name", b"x" * 3000)])
        block += b"\xbe" * 30
        self.assert_stream_error(1, ErrorCode.ENHANCE_YOUR_CALM, frame(HEADERS, END_HEADERS, 1, block))
        self.send_frames(frame(HEADERS, END_HEADERS, 3, encode(request()) + b"\xbe"))
        self.assertEqual((b"name", b"x" * 3000), self.server.streams[3].request[-1])

    def test_trailers_on_a_reset_stream_still_update_the_hpack_table(self) -> None:
        encoder = hpack.Encoder()
        self.server.reset(self.open(1, ended=False), ErrorCode.CANCEL)
        self.out()
        self.send_frames(frame(HEADERS, END_HEADERS | END_STREAM, 1, encoder.encode([(b"late", b"one")])))
        self.assertEqual([], self.out())
        self.send_frames(frame(HEADERS, END_HEADERS, 3, encoder.encode([*request(), (b"late", b"one")])))
        self.assertEqual((b"late", b"one"), self.server.streams[3].request[-1])


class StreamTests(Case):
    """The stream lifecycle (5)."""

    def test_reserved_bit_of_the_stream_id_is_ignored(self) -> None:
        """RFC 9113, 4.1; on the fast path too."""
        high = 1 << 31
        self.open(1)
        self.assertEqual(
            [(OPENED, 3, None), ("DATA", 3, b"a"), (ENDED, 3, None), (OPENED, 5, None), ("WHOLE", 5, b"b")],
            self.send_frames(
                headers(high | 3, request()),
                data(high | 3, b"a"),
                headers(high | 5, request(b"/new")),
                data(5, b"b"),
            ),
        )
        self.assertEqual([1, 3, 5], list(self.server.streams))

    def test_late_frames_on_a_reset_stream_only_count_for_flow_control(self) -> None:
        self.server.reset(self.open(1, ended=False), ErrorCode.CANCEL)
        self.out()
        self.assertEqual([], self.send_frames(data(1, b"late"), window(1, 5), window(1, 0), reset(1)))
        self.assertEqual(([], 4), (self.out(), self.server._bytes_since_window_update))

    def test_client_reset_is_reported_and_discards_queued_data(self) -> None:
        stream = self.open(1)
        self.server.send_data(stream, bytes(100_000))
        self.assertEqual([("RESET", 1, 8)], self.send_frames(reset(1)))
        self.assertEqual(({}, 0), (self.server.streams, self.server.queued_response_bytes))

    def test_sending_on_a_reset_stream_does_nothing(self) -> None:
        for send in (
            lambda stream: self.server.respond(stream, OK, b"", b"body"),
            lambda stream: self.server.respond(stream, OK, b"", bytes(100_000)),
            lambda stream: self.server.send_headers(stream, OK.head),
            lambda stream: self.server.send_data(stream, b"data"),
            lambda stream: self.server.send_trailers(stream, OK.trailers),
            lambda stream: self.server.reset(stream, ErrorCode.CANCEL),
            lambda stream: self.server.acknowledge_data(stream, REQUEST_WINDOW_BYTES),
        ):
            self.setUp()
            stream = self.open(1, ended=False)
            self.send_frames(reset(1))
            send(stream)
            self.assertEqual([], self.out())
            self.assertEqual(0, self.server.queued_response_bytes)

    def test_stream_above_the_concurrency_limit_is_refused_until_one_ends(self) -> None:
        self.server = ServerConnection(tuple, max_concurrent_streams=2)
        self.send_frames(START)
        for stream in (1, 3):
            self.open(stream)
        for refused in (headers(5, request()), headers(7, request(b"/other"))):
            [stream] = struct.unpack(">L", refused[5:9])
            self.assertEqual([], self.assert_stream_error(stream, ErrorCode.REFUSED_STREAM, refused))
        self.assertEqual([], self.send_frames(data(5, b"its body")))
        self.send_frames(reset(1))
        self.assertEqual([(OPENED, 9, None)], self.send_frames(headers(9, request())))

    def test_early_response_is_followed_by_rst_stream_no_error(self) -> None:
        """RFC 9113, 8.1."""
        for whole in (True, False):
            self.setUp()
            stream = self.open(1, ended=False)
            if whole:
                self.server.respond(stream, OK, b"", b"x")
            else:
                self.server.send_headers(stream, OK.trailers, end=True)
            self.assertEqual(Frame(RST_STREAM, 0, 1, bytes(4)), self.out()[-1])
            self.assertEqual({}, self.server.streams)

    def test_connection_error_resets_every_stream_before_terminating(self) -> None:
        self.open(1)
        self.open(3)
        events = self.send_frames(headers(5, request()), frame(PING, 0, 1, bytes(8)))
        code = ErrorCode.PROTOCOL_ERROR
        self.assertEqual(
            [
                (OPENED, 5, None),
                *(("RESET", stream, code) for stream in (1, 3, 5)),
                ("TERMINATED", None, code),
            ],
            events,
        )

    def test_second_goaway_refuses_new_streams_and_lets_open_ones_finish(self) -> None:
        stream = self.open(1)
        self.server.drain()
        self.server.drain()
        first, ping = self.out()
        self.assertEqual((GOAWAY, b"\x7f\xff\xff\xff\0\0\0\0"), (first.kind, first.payload))
        self.send_frames(frame(PING, ACK, 0, ping.payload), frame(PING, ACK, 0, ping.payload))
        [goaway] = self.out()
        self.assertEqual((GOAWAY, b"\0\0\0\x01\0\0\0\0"), (goaway.kind, goaway.payload))
        self.assert_stream_error(3, ErrorCode.REFUSED_STREAM, headers(3, request()))
        self.assert_stream_error(5, ErrorCode.REFUSED_STREAM, headers(5, request(b"/new")))
        self.server.respond(stream, OK, b"", b"answer")
        self.assertEqual([HEADERS, DATA, HEADERS], [item.kind for item in self.out()])
        self.send_frames(window(0, 0))
        self.assertEqual(b"\0\0\0\x01", self.out()[-1].payload[:4], "a last id that rose")

    def test_draining_a_terminated_connection_sends_nothing(self) -> None:
        self.assert_connection_error(ErrorCode.PROTOCOL_ERROR, window(0, 0))
        self.server.drain()
        self.assertEqual([], self.out())
