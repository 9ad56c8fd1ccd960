"""HTTP/2 flow control in both directions (RFC 9113, 5.2 and 6.9)."""

from tests.protocols.client import (
    Frame,
    Responses,
    data,
    event_tuples,
    headers,
    request,
    window,
)
from tests.protocols.client import settings as setting
from tests.protocols.http2.http2case import ENDED, OK, OPENED, Case
from tests.tiers import extended
from twistedetcd.protocols.http2.framing import (
    CONNECTION_RECEIVE_WINDOW,
    DATA,
    DEFAULT_WINDOW_BYTES,
    END_HEADERS,
    END_STREAM,
    FRAME_BYTES_MAX,
    HEADERS,
    QUEUED_RESPONSE_BYTES_MAX,
    REQUEST_WINDOW_BYTES,
    WINDOW_MAX,
    WINDOW_UPDATE,
    ErrorCode,
)
from twistedetcd.protocols.http2.sending import BODY_BYTES_PER_TURN_MAX


class ReceivingWindowTests(Case):
    """Flow control of requests (5.2, 6.9)."""

    def test_stream_window_is_replenished_when_half_is_consumed(self) -> None:
        stream = self.open(1, ended=False)
        part = data(1, bytes(FRAME_BYTES_MAX), end=False)
        self.send_frames(part * (REQUEST_WINDOW_BYTES // FRAME_BYTES_MAX))
        self.assertEqual(0, stream.receive_window)
        self.server.acknowledge_data(stream, REQUEST_WINDOW_BYTES // 2 - 1)
        self.assertEqual([], self.out())
        self.server.acknowledge_data(stream, 1)
        self.assertEqual(
            [Frame(WINDOW_UPDATE, 0, 1, (REQUEST_WINDOW_BYTES // 2).to_bytes(4, "big"))], self.out()
        )
        self.assertEqual(REQUEST_WINDOW_BYTES // 2, stream.receive_window)

    def test_stream_window_overrun_is_a_stream_error(self) -> None:
        self.open(1, ended=False)
        self.send_frames(
            data(1, bytes(FRAME_BYTES_MAX), end=False) * (REQUEST_WINDOW_BYTES // FRAME_BYTES_MAX)
        )
        self.assert_stream_error(1, ErrorCode.FLOW_CONTROL_ERROR, data(1, b"x"))

    def test_connection_window_is_replenished_when_half_is_used(self) -> None:
        for end in (True, False):
            self.setUp()
            part = bytes(FRAME_BYTES_MAX)
            count = CONNECTION_RECEIVE_WINDOW // 2 // FRAME_BYTES_MAX + 1
            for number in range(count):
                self.send_frames(headers(2 * number + 1, request()), data(2 * number + 1, part, end))
            self.assertEqual(
                [Frame(WINDOW_UPDATE, 0, 0, (count * FRAME_BYTES_MAX).to_bytes(4, "big"))], self.out()
            )

    def test_connection_window_overrun_is_a_connection_error(self) -> None:
        for end in (True, False):
            self.setUp()
            count = CONNECTION_RECEIVE_WINDOW // FRAME_BYTES_MAX + 1
            piece = b"".join(
                headers(2 * number + 1, request()) + data(2 * number + 1, bytes(FRAME_BYTES_MAX), end)
                for number in range(count)
            )
            self.assert_connection_error(ErrorCode.FLOW_CONTROL_ERROR, piece)

    def test_last_frame_of_a_long_body_is_not_reported_as_the_whole_body(self) -> None:
        stream = self.open(1, ended=False)
        for _ in range(REQUEST_WINDOW_BYTES // 2 // FRAME_BYTES_MAX):
            self.send_frames(data(1, bytes(FRAME_BYTES_MAX), end=False))
            self.server.acknowledge_data(stream, FRAME_BYTES_MAX)
        self.assertEqual(REQUEST_WINDOW_BYTES, stream.receive_window)
        self.assertEqual([("DATA", 1, b"last"), (ENDED, 1, None)], self.send_frames(data(1, b"last")))


class SendingWindowTests(Case):
    """Flow control of responses (5.2, 6.9)."""

    def body(self) -> list[tuple[int, int]]:
        """Sizes of the DATA frames that were sent, with their streams."""
        return [(item.stream, len(item.payload)) for item in self.out() if item.kind == DATA]

    def test_small_response_is_headers_one_data_frame_and_trailers(self) -> None:
        for size in (0, 1, 1018, 1019, 1024, 5000, FRAME_BYTES_MAX - 5):
            self.setUp()
            self.server.respond(self.open(1), OK, b"12345", bytes(size))
            self.assertEqual(
                [
                    Frame(HEADERS, END_HEADERS, 1, OK.head),
                    Frame(DATA, 0, 1, b"12345" + bytes(size)),
                    Frame(HEADERS, END_HEADERS | END_STREAM, 1, OK.trailers),
                ],
                self.out(),
            )
            self.assertEqual(
                ({}, DEFAULT_WINDOW_BYTES - 5 - size), (self.server.streams, self.server.send_window)
            )

    def test_large_response_is_split_into_frames_before_its_trailers(self) -> None:
        self.server.respond(self.open(1), OK, b"12345", bytes(40_000))
        sent = self.out()
        self.assertEqual([HEADERS, DATA, DATA, DATA, HEADERS], [item.kind for item in sent])
        self.assertEqual(40_005, sum(len(item.payload) for item in sent if item.kind == DATA))
        self.assertEqual(0, self.server.queued_response_bytes)

    def test_response_parts_are_packed_into_full_frames(self) -> None:
        self.send_frames(setting((4, WINDOW_MAX)), window(0, WINDOW_MAX - DEFAULT_WINDOW_BYTES))
        parts = [bytes([number]) * size for number, size in enumerate((5, 15_000, 1379, 1, 40_000, 0, 9))]
        self.server.respond_in_parts(self.open(1), OK, *parts)
        out = self.out()
        self.assertEqual(b"".join(parts), b"".join(frame.payload for frame in out if frame.kind == DATA))
        sizes = [FRAME_BYTES_MAX, FRAME_BYTES_MAX, FRAME_BYTES_MAX, 56_394 - 3 * FRAME_BYTES_MAX]
        self.assertEqual(sizes, [len(frame.payload) for frame in out if frame.kind == DATA])
        self.assertEqual(WINDOW_MAX - 56_394, self.server.send_window)
        self.assertEqual({}, self.server.streams)

    def test_response_waits_for_both_stream_and_connection_windows(self) -> None:
        content = bytes(range(256)) * 400
        self.server.respond(self.open(1), OK, b"", content)
        responses = Responses().take(b"".join(self.server.out))
        self.server.out.clear()
        self.assertEqual(DEFAULT_WINDOW_BYTES, len(responses[1].body))
        self.assertEqual([], self.send_frames(window(1, 100_000)))
        self.assertEqual([], self.out())
        self.assertEqual([], self.send_frames(window(0, 1000)))
        self.assertEqual([], self.send_frames(window(0, 100_000)))
        responses.take(b"".join(self.server.out))
        self.assertEqual((content, True), (responses[1].body, responses[1].ended))
        self.assertEqual(({}, 0), (self.server.streams, self.server.queued_response_bytes))

    @extended
    def test_per_frame_window_updates_do_not_fragment_responses(self) -> None:
        parts = [bytes(5), bytes(29), *[bytes(15_000)] * 300, bytes(17)]
        for stream_id in range(1, 101, 2):
            self.server.respond_in_parts(self.open(stream_id), OK, *parts)
            sizes: list[int] = []
            while frames := [len(frame.payload) for frame in self.out() if frame.kind == DATA]:
                sizes += frames
                self.send_frames(*[window(target, size) for size in frames for target in (0, stream_id)])
            self.assertFalse(self.server.closed)
            self.assertEqual(sum(map(len, parts)), sum(sizes))
            self.assertLess(len(sizes), 1.1 * sum(sizes) / FRAME_BYTES_MAX)

    def test_writable_is_reported_once_when_the_send_queue_drains(self) -> None:
        stream = self.open(1)
        self.server.send_headers(stream, OK.head)
        self.assertEqual(0, self.server.send_data(stream, bytes(60_000)))
        self.assertEqual(14_465, self.server.send_data(stream, bytes(20_000)))
        self.assertEqual(14_475, self.server.send_data(stream, bytes(10)))
        self.assertEqual([], self.send_frames(window(0, 14_474), window(1, 14_475)))
        self.assertEqual([("WRITABLE", 1, None)], self.send_frames(window(0, 10)))
        self.assertEqual([], self.send_frames(window(0, 10), window(1, 10)))
        self.assertEqual(80_010, sum(size for _, size in self.body()))
        self.assertEqual(0, self.server.send_data(stream, b""))

    def test_trailers_are_sent_after_the_queued_body(self) -> None:
        stream = self.open(1)
        self.server.send_headers(stream, OK.head)
        self.server.send_data(stream, bytes(70_000))
        self.server.send_trailers(stream, OK.trailers)
        self.assertNotIn(Frame(HEADERS, END_HEADERS | END_STREAM, 1, OK.trailers), self.out())
        self.assertEqual([], self.send_frames(window(0, 70_000), window(1, 70_000)))
        self.assertEqual(Frame(HEADERS, END_HEADERS | END_STREAM, 1, OK.trailers), self.out()[-1])

    def test_initial_window_size_adjusts_open_streams_even_below_zero(self) -> None:
        """RFC 9113, 6.9.2."""
        stream = self.open(1)
        self.server.send_data(stream, bytes(1000))
        self.send_frames(setting((4, 500)))
        self.assertEqual(-500, stream.send_window)
        self.assertEqual(10, self.server.send_data(stream, bytes(10)))
        self.assertEqual(500, self.open(3).send_window)
        self.body()
        self.send_frames(window(1, 500))
        self.assertEqual([], self.body())
        self.assertEqual([("WRITABLE", 1, None)], self.send_frames(setting((4, 520))))
        self.assertEqual([(1, 10)], self.body())

    def test_last_value_of_a_repeated_setting_wins(self) -> None:
        stream = self.open(1)
        self.send_frames(setting((4, 0), (4, WINDOW_MAX), (4, 7)))
        self.assertEqual(7, stream.send_window)

    def test_stream_window_overflow_is_a_flow_control_error(self) -> None:
        """It is a stream error from WINDOW_UPDATE, and a connection error from SETTINGS."""
        self.open(1)
        self.assert_stream_error(1, ErrorCode.FLOW_CONTROL_ERROR, window(1, WINDOW_MAX))
        self.open(3)
        self.send_frames(window(3, 100))
        self.assert_connection_error(ErrorCode.FLOW_CONTROL_ERROR, setting((4, WINDOW_MAX)))

    def test_zero_window_increment_is_a_stream_error(self) -> None:
        """RFC 9113, 6.9."""
        self.open(1)
        self.assert_stream_error(1, ErrorCode.PROTOCOL_ERROR, window(1, 0))

    def test_connection_window_is_shared_round_robin_between_streams(self) -> None:
        for stream in (1, 3):
            self.server.send_data(self.open(stream), bytes(50_000))
        self.body()
        self.server.send_data(self.server.streams[1], bytes(10_000))
        self.send_frames(window(0, 12_000))
        self.assertEqual([(3, 12_000)], self.body())
        self.send_frames(window(0, 25_000))
        self.assertEqual([(1, 10_000), (3, 15_000)], self.body())

    def test_bytes_sent_per_reactor_turn_are_limited(self) -> None:
        self.send_frames(setting((4, WINDOW_MAX)), window(0, WINDOW_MAX - DEFAULT_WINDOW_BYTES))
        parts = [bytes(BODY_BYTES_PER_TURN_MAX // 2)] * 5
        stream = self.open(1)
        self.server.respond_in_parts(stream, OK, b"head", *parts)
        sent = []
        for _ in range(3):
            sent.append(sum(length for _, length in self.body()))
            self.server.reset_output_counters()
            self.assertEqual([], event_tuples(self.server.resume_output()))
        self.assertEqual(4 + 5 * (BODY_BYTES_PER_TURN_MAX // 2), sum(sent))
        self.assertLess(max(sent), BODY_BYTES_PER_TURN_MAX + FRAME_BYTES_MAX)
        self.assertFalse(self.server.ready)

    def test_data_queued_while_output_is_paused_is_sent_only_when_output_resumes(self) -> None:
        stream = self.open(1)
        self.server.pause_output()
        self.assertEqual(100, self.server.send_data(stream, bytes(100)))
        self.send_frames(window(0, 10))
        self.assertEqual([], self.body())
        self.assertEqual([("WRITABLE", 1, None)], event_tuples(self.server.resume_output()))
        self.assertEqual([(1, 100)], self.body())
        self.assertEqual([], self.server.resume_output())

    def test_new_streams_are_accepted_however_much_a_few_streams_have_queued(self) -> None:
        stream = self.open(1)
        self.server.send_data(stream, bytes(QUEUED_RESPONSE_BYTES_MAX))
        self.assertEqual([(OPENED, 3, None)], self.send_frames(headers(3, request())))
        self.server.send_data(self.server.streams[3], bytes(DEFAULT_WINDOW_BYTES))
        self.assertEqual([(OPENED, 7, None)], self.send_frames(headers(7, request())))

    def test_many_small_writes_queue_behind_a_closed_window_and_all_arrive(self) -> None:
        stream = self.open(1)
        self.send_frames(setting((4, 0)))
        for number in range(20_000):
            self.assertEqual(number + 1, self.server.send_data(stream, b"x"))
        self.out()
        self.assertEqual([("WRITABLE", 1, None)], self.send_frames(window(1, 20_000)))
        self.assertEqual(20_000, sum(size for _, size in self.body()))


class FairnessTests(Case):
    """A small message does not wait for the large responses of other streams."""

    def test_small_message_waits_at_most_one_frame_per_large_response(self):
        for increment in (1, 1 << 29):
            for size in (BODY_BYTES_PER_TURN_MAX // 2, 2 * BODY_BYTES_PER_TURN_MAX):
                self.setUp()
                self.send_frames(setting((4, 1 << 24)), window(0, increment))
                watch, *ranges = [self.open(number) for number in range(1, 23, 2)]
                for stream in ranges:
                    self.server.respond_in_parts(stream, OK, bytes(size))
                self.server.send_data(watch, b"event")
                self.assertLess(sum(len(one.payload) for one in self.out()), 2 * BODY_BYTES_PER_TURN_MAX)
                order = []
                while watch.id not in order:
                    self.send_frames(window(0, FRAME_BYTES_MAX))
                    order += [one.stream for one in self.out() if one.kind == DATA]
                self.assertLessEqual(order.index(watch.id), len(ranges))
