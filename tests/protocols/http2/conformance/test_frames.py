"""RFC 9113, 3 to 6: the preface, and each type of frame."""

from tests.protocols.client import data, headers, request, reset, window
from tests.protocols.client import settings as setting
from tests.protocols.http2.http2case import ENDED, OPENED, Case
from twistedetcd.protocols.http2.framing import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME_BYTES_MAX,
    GOAWAY,
    HEADERS,
    PADDED,
    PING,
    PREFACE,
    PRIORITY,
    PRIORITY_FLAG,
    PUSH_PROMISE,
    RST_STREAM,
    SETTINGS,
    WINDOW_MAX,
    WINDOW_UPDATE,
    ErrorCode,
    frame,
)
from twistedetcd.protocols.http2.hpack import encode
from twistedetcd.protocols.http2.server import ServerConnection

PROTOCOL, SIZE, FLOW = ErrorCode.PROTOCOL_ERROR, ErrorCode.FRAME_SIZE_ERROR, ErrorCode.FLOW_CONTROL_ERROR
OVERSIZED = (FRAME_BYTES_MAX + 1).to_bytes(3, "big")


class PrefaceTests(Case):
    """3.4: how a connection begins."""

    def setUp(self) -> None:
        self.server = ServerConnection(tuple)

    def test_server_sends_settings_without_waiting_for_the_client(self) -> None:
        self.assertEqual((SETTINGS, 0, 0), self.out()[0][:3])

    def test_settings_after_the_preface_are_acknowledged(self) -> None:
        self.out()
        self.assertEqual([], self.send_frames(PREFACE, frame(SETTINGS, 0, 0)))
        self.assertEqual([(SETTINGS, ACK)], [item[:2] for item in self.out()])

    def test_invalid_preface_is_a_protocol_error(self) -> None:
        self.assert_connection_error(PROTOCOL, b"INVALID CONNECTION PREFACE\r\n\r\n")

    def test_first_frame_must_be_settings_without_ack(self) -> None:
        for wrong in (frame(PING, 0, 0, bytes(8)), frame(SETTINGS, ACK, 0), headers(1, request())):
            self.setUp()
            self.assert_connection_error(PROTOCOL, PREFACE, wrong)


class FormatTests(Case):
    """4.1, 4.2 and 5.5: rules for all frames."""

    def test_4_1_frames_of_unknown_type_are_ignored(self) -> None:
        self.assertEqual([], self.send_frames(frame(0x16, 0xFF, 0, b"?"), frame(0xFF, 0, 7, bytes(100))))
        self.assertEqual([], self.out())

    def test_4_1_undefined_flags_are_ignored(self) -> None:
        self.send_frames(frame(PING, 0x16, 0, bytes(8)))
        self.assertEqual([(PING, ACK)], [item[:2] for item in self.out()])

    def test_4_1_reserved_bit_of_the_stream_id_is_ignored(self) -> None:
        self.send_frames(frame(PING, 0, 1 << 31, bytes(8)))
        self.assertEqual([(PING, ACK)], [item[:2] for item in self.out()])

    def test_4_2_frame_of_the_maximum_size_is_accepted(self) -> None:
        self.open(1, ended=False)
        self.send_frames(data(1, bytes(FRAME_BYTES_MAX)))
        self.assertFalse(self.server.closed)

    def test_4_2_oversized_frame_is_rejected_from_its_header_alone(self) -> None:
        for kind in (DATA, HEADERS, CONTINUATION, 0x42):
            self.setUp()
            self.assert_connection_error(SIZE, OVERSIZED + bytes([kind, 0, 0, 0, 0, 1]))

    def test_5_5_unknown_frame_inside_a_header_block_is_a_protocol_error(self) -> None:
        """See also 6.10."""
        self.assert_connection_error(PROTOCOL, frame(HEADERS, 0, 1, encode(request())), frame(0x16, 0, 1))


class DataTests(Case):
    """6.1: DATA."""

    def test_body_may_arrive_in_one_frame_several_frames_or_padded(self) -> None:
        self.send_frames(headers(1, request()), headers(3, request()), headers(5, request()))
        self.assertEqual([("WHOLE", 1, b"one")], self.send_frames(data(1, b"one")))
        self.assertEqual(
            [("DATA", 3, b"a"), ("DATA", 3, b"b"), (ENDED, 3, None)],
            self.send_frames(data(3, b"a", end=False), data(3, b"b")),
        )
        self.assertEqual(
            [("DATA", 5, b"c"), (ENDED, 5, None)],
            self.send_frames(frame(DATA, PADDED | END_STREAM, 5, b"\x02c\0\0")),
        )

    def test_data_on_stream_zero_is_a_protocol_error(self) -> None:
        self.assert_connection_error(PROTOCOL, data(0, b"x"))

    def test_data_padding_as_long_as_the_payload_is_a_protocol_error(self) -> None:
        for payload in (b"", b"\x01", b"\x05abcd"):
            self.setUp()
            self.open(1, ended=False)
            self.assert_connection_error(PROTOCOL, frame(DATA, PADDED, 1, payload))

    def test_padding_only_data_frame_counts_for_flow_control(self) -> None:
        stream = self.open(1, ended=False)
        before = stream.receive_window
        self.assertEqual([], self.send_frames(frame(DATA, PADDED, 1, b"\x03\0\0\0")))
        self.assertEqual(before - 4, stream.receive_window)


class HeadersTests(Case):
    """6.2: HEADERS."""

    def test_padding_and_priority_are_stripped_from_headers(self) -> None:
        block = b"\x04" + b"\x80\0\0\0\x10" + encode(request()) + bytes(4)
        self.assertEqual(
            [(OPENED, 1, None)],
            self.send_frames(frame(HEADERS, END_HEADERS | PADDED | PRIORITY_FLAG, 1, block)),
        )

    def test_headers_on_stream_zero_are_a_protocol_error(self) -> None:
        self.assert_connection_error(PROTOCOL, headers(0, request()))

    def test_headers_padding_longer_than_the_payload_is_a_protocol_error(self) -> None:
        for payload in (b"", b"\x05abc"):
            self.setUp()
            self.assert_connection_error(PROTOCOL, frame(HEADERS, END_HEADERS | PADDED, 1, payload))

    def test_truncated_priority_in_headers_is_a_frame_size_error(self) -> None:
        self.assert_connection_error(SIZE, frame(HEADERS, END_HEADERS | PRIORITY_FLAG, 1, b"1234"))

    def test_frame_that_interrupts_a_header_block_is_a_protocol_error(self) -> None:
        block = encode(request())
        for wrong in (
            frame(PRIORITY, 0, 1, bytes(5)),
            headers(3, request()),
            frame(CONTINUATION, END_HEADERS, 3, block),
            data(1, b"x"),
            frame(PING, 0, 0, bytes(8)),
            frame(SETTINGS, 0, 0),
            reset(1),
        ):
            self.setUp()
            self.assert_connection_error(PROTOCOL, frame(HEADERS, 0, 1, block[:3]), wrong)


class PriorityTests(Case):
    """6.3, and 5.3 of RFC 7540: PRIORITY is validated and otherwise ignored."""

    def test_priority_is_accepted_in_any_stream_state(self) -> None:
        self.open(1)
        self.open(3, ended=False)
        self.send_frames(headers(5, request()), reset(5))
        priority = b"\0\0\0\x09\xff"
        self.assertEqual(
            [], self.send_frames(*(frame(PRIORITY, 0, stream, priority) for stream in (1, 3, 5, 7, 8)))
        )
        self.assertEqual([], self.out())

    def test_exclusive_bit_is_not_part_of_the_stream_dependency(self) -> None:
        self.assertEqual([], self.send_frames(frame(PRIORITY, 0, 3, b"\x80\0\0\x01\x00")))

    def test_priority_does_not_consume_stream_ids(self) -> None:
        self.send_frames(frame(PRIORITY, 0, 7, bytes(5)))
        self.assertEqual([(OPENED, 5, None)], self.send_frames(headers(5, request())))

    def test_priority_on_stream_zero_is_a_protocol_error(self) -> None:
        self.assert_connection_error(PROTOCOL, frame(PRIORITY, 0, 0, bytes(5)))

    def test_priority_of_the_wrong_size_is_a_stream_error(self) -> None:
        """On an idle stream, which cannot be reset, it is a connection error."""
        for size in (4, 6):
            self.setUp()
            self.open(1)
            self.assert_stream_error(1, SIZE, frame(PRIORITY, 0, 1, bytes(size)))
            self.assert_connection_error(PROTOCOL, frame(PRIORITY, 0, 9, bytes(size)))

    def test_stream_that_depends_on_itself_is_a_protocol_error(self) -> None:
        for wrong in (
            frame(PRIORITY, 0, 3, b"\0\0\0\x03\0"),
            frame(PRIORITY, 0, 3, b"\x80\0\0\x03\0"),
            frame(HEADERS, END_HEADERS | PRIORITY_FLAG, 1, b"\0\0\0\x01\0" + encode(request())),
        ):
            self.setUp()
            self.assert_connection_error(PROTOCOL, wrong)


class ResetTests(Case):
    """6.4: RST_STREAM."""

    def test_rst_stream_is_reported_even_with_an_unknown_code(self) -> None:
        self.open(1)
        self.assertEqual([("RESET", 1, 0xFF)], self.send_frames(reset(1, 0xFF)))

    def test_rst_stream_on_stream_zero_is_a_protocol_error(self) -> None:
        self.assert_connection_error(PROTOCOL, reset(0))

    def test_rst_stream_on_an_idle_stream_is_a_protocol_error(self) -> None:
        self.assert_connection_error(PROTOCOL, reset(1))

    def test_rst_stream_of_the_wrong_size_is_a_frame_size_error(self) -> None:
        for size in (3, 5):
            self.setUp()
            self.open(1)
            self.assert_connection_error(SIZE, frame(RST_STREAM, 0, 1, bytes(size)))


class SettingsTests(Case):
    """6.5: SETTINGS."""

    def test_settings_are_acknowledged_even_with_unknown_parameters(self) -> None:
        """See 6.5.3."""
        self.send_frames(setting((4, 1), (0xFF, 7)), frame(SETTINGS, 0, 0))
        self.assertEqual([(SETTINGS, ACK, 0, b"")] * 2, self.out())

    def test_settings_ack_with_a_payload_is_a_frame_size_error(self) -> None:
        self.assert_connection_error(SIZE, frame(SETTINGS, ACK, 0, bytes(6)))

    def test_settings_on_a_stream_are_a_protocol_error(self) -> None:
        self.assert_connection_error(PROTOCOL, frame(SETTINGS, 0, 1))

    def test_settings_of_the_wrong_size_are_a_frame_size_error(self) -> None:
        self.assert_connection_error(SIZE, frame(SETTINGS, 0, 0, bytes(3)))

    def test_enable_push_must_be_zero_or_one(self) -> None:
        """See 6.5.2."""
        self.send_frames(setting((2, 0)), setting((2, 1)))
        self.assert_connection_error(PROTOCOL, setting((2, 2)))

    def test_oversized_initial_window_is_a_flow_control_error(self) -> None:
        self.send_frames(setting((4, WINDOW_MAX)))
        self.assert_connection_error(FLOW, setting((4, WINDOW_MAX + 1)))

    def test_max_frame_size_outside_its_range_is_a_protocol_error(self) -> None:
        self.send_frames(setting((5, 1 << 14)), setting((5, (1 << 24) - 1)))
        for wrong in ((1 << 14) - 1, 1 << 24):
            self.setUp()
            self.assert_connection_error(PROTOCOL, setting((5, wrong)))

    def test_last_value_of_a_repeated_setting_wins(self) -> None:
        """See 6.5.3."""
        stream = self.open(1)
        self.send_frames(setting((4, 100), (4, 1)))
        self.assertEqual(1, stream.send_window)


class PushPromiseTests(Case):
    """6.6 and 8.4: PUSH_PROMISE."""

    def test_push_promise_from_a_client_is_a_protocol_error(self) -> None:
        self.assert_connection_error(
            PROTOCOL, frame(PUSH_PROMISE, END_HEADERS, 1, b"\0\0\0\x02" + encode(request()))
        )


class PingTests(Case):
    """6.7: PING."""

    def test_ping_is_acknowledged_with_the_same_payload(self) -> None:
        self.send_frames(frame(PING, 0, 0, b"octets!!"))
        self.assertEqual([(PING, ACK, 0, b"octets!!")], self.out())

    def test_ping_ack_gets_no_reply(self) -> None:
        self.send_frames(frame(PING, ACK, 0, bytes(8)))
        self.assertEqual([], self.out())

    def test_ping_on_a_stream_is_a_protocol_error(self) -> None:
        self.assert_connection_error(PROTOCOL, frame(PING, 0, 1, bytes(8)))

    def test_ping_of_the_wrong_size_is_a_frame_size_error(self) -> None:
        for size in (6, 9):
            self.setUp()
            self.assert_connection_error(SIZE, frame(PING, 0, 0, bytes(size)))


class GoAwayTests(Case):
    """6.8 and 7: GOAWAY."""

    def test_goaway_from_a_client_is_ignored(self) -> None:
        self.send_frames(frame(GOAWAY, 0, 0, bytes(4) + b"\0\0\0\xff" + b"bye"))
        self.assertEqual([(OPENED, 1, None)], self.send_frames(headers(1, request())))

    def test_goaway_on_a_stream_is_a_protocol_error(self) -> None:
        self.assert_connection_error(PROTOCOL, frame(GOAWAY, 0, 1, bytes(8)))

    def test_truncated_goaway_is_a_frame_size_error(self) -> None:
        self.assert_connection_error(SIZE, frame(GOAWAY, 0, 0, bytes(7)))

    def test_server_goaway_names_the_last_opened_stream(self) -> None:
        self.open(7)
        self.send_frames(window(0, 0))
        self.assertEqual(b"\0\0\0\x07", self.out()[-1].payload[:4])


class WindowUpdateTests(Case):
    """6.9: the WINDOW_UPDATE frame; flow control itself is in ``test_streams``."""

    def test_zero_window_increment_is_a_protocol_error(self) -> None:
        self.open(1)
        self.assert_stream_error(1, PROTOCOL, window(1, 0))
        self.assert_connection_error(PROTOCOL, window(0, 0))

    def test_window_update_of_the_wrong_size_is_a_frame_size_error(self) -> None:
        for size in (3, 5):
            self.setUp()
            self.assert_connection_error(SIZE, frame(WINDOW_UPDATE, 0, 0, bytes(size)))

    def test_reserved_bit_of_the_window_increment_is_ignored(self) -> None:
        before = self.server.send_window
        self.send_frames(frame(WINDOW_UPDATE, 0, 0, b"\x80\0\0\x05"))
        self.assertEqual(before + 5, self.server.send_window)


class ContinuationTests(Case):
    """6.10: CONTINUATION."""

    block = encode(request())

    def test_several_continuation_frames_form_one_header_block(self) -> None:
        events = self.send_frames(
            frame(HEADERS, END_STREAM, 1, self.block[:1]),
            frame(CONTINUATION, 0, 1, self.block[1:5]),
            frame(CONTINUATION, 0, 1),
            frame(CONTINUATION, END_HEADERS, 1, self.block[5:]),
        )
        self.assertEqual([(OPENED, 1, None), (ENDED, 1, None)], events)

    def test_continuation_on_stream_zero_is_a_protocol_error(self) -> None:
        self.assert_connection_error(
            PROTOCOL, frame(HEADERS, 0, 1), frame(CONTINUATION, END_HEADERS, 0, self.block)
        )

    def test_continuation_after_end_headers_is_a_protocol_error(self) -> None:
        late = frame(CONTINUATION, END_HEADERS, 1)
        for first in (
            headers(1, request()),
            frame(HEADERS, 0, 1) + frame(CONTINUATION, END_HEADERS, 1, self.block),
            headers(1, request()) + data(1, b"x", end=False),
        ):
            self.setUp()
            self.assert_connection_error(PROTOCOL, first, late)
