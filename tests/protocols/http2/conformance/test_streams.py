"""RFC 9113, 5: the states of a stream, identifiers, concurrency, and flow control."""

from tests.protocols.client import START, data, headers, request, reset, window
from tests.protocols.client import settings as setting
from tests.protocols.http2.http2case import ENDED, OK, OPENED, Case
from twistedetcd.protocols.http2.framing import (
    CONTINUATION,
    DATA,
    END_HEADERS,
    HEADERS,
    PING,
    PRIORITY,
    WINDOW_MAX,
    ErrorCode,
    frame,
)
from twistedetcd.protocols.http2.server import ServerConnection

PROTOCOL, CLOSED, FLOW = ErrorCode.PROTOCOL_ERROR, ErrorCode.STREAM_CLOSED, ErrorCode.FLOW_CONTROL_ERROR


class IdleTests(Case):
    """5.1, idle: nothing but HEADERS and PRIORITY."""

    def test_data_on_an_idle_stream_is_a_connection_error(self) -> None:
        self.assert_connection_error(PROTOCOL, data(1, b"x"))

    def test_rst_stream_on_an_idle_stream_is_a_connection_error(self) -> None:
        self.assert_connection_error(PROTOCOL, reset(1))

    def test_window_update_on_an_idle_stream_is_a_connection_error(self) -> None:
        self.assert_connection_error(PROTOCOL, window(1, 100))

    def test_continuation_on_an_idle_stream_is_a_connection_error(self) -> None:
        self.assert_connection_error(PROTOCOL, frame(CONTINUATION, END_HEADERS, 1))

    def test_even_numbered_streams_are_always_idle(self) -> None:
        """The server never pushes."""
        for wrong in (data(2, b"x"), reset(2), window(2, 1)):
            self.setUp()
            self.open(5)
            self.assert_connection_error(PROTOCOL, wrong)


class HalfClosedTests(Case):
    """5.1, half-closed (remote): WINDOW_UPDATE, PRIORITY and RST_STREAM may come."""

    def test_window_update_on_a_half_closed_stream_unblocks_the_response(self) -> None:
        stream = self.open(1)
        self.send_frames(setting((4, 0)))
        self.server.respond(stream, OK, b"", b"body")
        self.out()
        self.send_frames(window(1, 4))
        self.assertEqual([DATA, HEADERS], [item.kind for item in self.out()])

    def test_priority_on_a_half_closed_stream_is_ignored(self) -> None:
        self.open(1)
        self.assertEqual([], self.send_frames(frame(PRIORITY, 0, 1, bytes(5))))

    def test_rst_stream_ends_a_half_closed_stream(self) -> None:
        self.open(1)
        self.assertEqual([("RESET", 1, 8)], self.send_frames(reset(1)))

    def test_data_on_a_half_closed_stream_is_a_stream_error(self) -> None:
        self.open(1)
        self.assert_stream_error(1, CLOSED, data(1, b"x"))

    def test_headers_on_a_half_closed_stream_are_a_stream_error(self) -> None:
        self.open(1)
        self.assert_stream_error(1, CLOSED, headers(1, [(b"a", b"b")], end=True))

    def test_continuation_on_a_half_closed_stream_is_a_connection_error(self) -> None:
        """See 6.10."""
        self.open(1)
        self.assert_connection_error(PROTOCOL, frame(CONTINUATION, END_HEADERS, 1))


class ClosedTests(Case):
    """5.1, closed: it matters who closed it."""

    def close(self, by_reset: bool) -> None:
        stream = self.open(1, ended=not by_reset)
        if by_reset:
            self.send_frames(reset(1))
        else:
            self.server.respond(stream, OK, b"", b"")
        self.out()

    def test_data_on_a_stream_closed_by_the_client_is_a_stream_error(self) -> None:
        for by_reset in (True, False):
            self.setUp()
            self.close(by_reset)
            self.assert_stream_error(1, CLOSED, data(1, b"x"))

    def test_trailers_on_a_closed_stream_are_a_connection_error(self) -> None:
        for by_reset in (True, False):
            self.setUp()
            self.close(by_reset)
            self.assert_connection_error(CLOSED, headers(1, [(b"a", b"b")], end=True))

    def test_continuation_on_a_closed_stream_is_a_connection_error(self) -> None:
        for by_reset in (True, False):
            self.setUp()
            self.close(by_reset)
            self.assert_connection_error(PROTOCOL, frame(CONTINUATION, END_HEADERS, 1))

    def test_late_control_frames_on_a_closed_stream_are_ignored(self) -> None:
        self.close(by_reset=False)
        self.assertEqual([], self.send_frames(window(1, 1), reset(1), frame(PRIORITY, 0, 1, bytes(5))))
        self.assertEqual([], self.out())

    def test_late_frames_on_a_stream_closed_by_the_server_are_ignored(self) -> None:
        """DATA still counts against the connection's window."""
        for close in ("reset", "respond"):
            self.setUp()
            stream = self.open(1, ended=False)
            if close == "reset":
                self.server.reset(stream, ErrorCode.CANCEL)
            else:
                self.server.respond(stream, OK, b"", b"early")
            self.out()
            late = data(1, b"late", end=False), window(1, 1), headers(1, [(b"a", b"b")], end=True), reset(1)
            self.assertEqual([], self.send_frames(*late))
            self.assertEqual(([], 4), (self.out(), self.server._bytes_since_window_update))


class IdentifierTests(Case):
    """5.1.1: identifiers."""

    def test_even_stream_id_is_a_protocol_error(self) -> None:
        self.assert_connection_error(PROTOCOL, headers(2, request()))

    def test_decreasing_stream_id_is_a_protocol_error(self) -> None:
        self.open(5)
        self.assert_connection_error(PROTOCOL, headers(3, request()))

    def test_stream_ids_may_be_skipped_up_to_the_maximum(self) -> None:
        self.assertEqual(
            [(OPENED, 5, None), (OPENED, WINDOW_MAX, None)],
            self.send_frames(headers(5, request()), headers(WINDOW_MAX, request())),
        )


class ConcurrencyTests(Case):
    """5.1.2: concurrency."""

    def test_stream_above_the_concurrency_limit_is_refused(self) -> None:
        """Half-closed streams count toward the limit."""
        self.server = ServerConnection(tuple, max_concurrent_streams=2)
        self.send_frames(START)
        self.open(1, ended=False)
        self.open(3)
        self.assert_stream_error(5, ErrorCode.REFUSED_STREAM, headers(5, request()))
        self.server.respond(self.server.streams[3], OK, b"", b"")
        self.assertEqual([(OPENED, 7, None)], self.send_frames(headers(7, request())))


class ErrorTests(Case):
    """5.4: errors."""

    def test_5_4_1_connection_error_sends_goaway_and_ignores_further_input(self) -> None:
        self.assert_connection_error(ErrorCode.FRAME_SIZE_ERROR, frame(PING, 0, 0, bytes(6)))

    def test_5_4_2_stream_error_does_not_affect_other_streams(self) -> None:
        self.open(1)
        self.open(3, ended=False)
        self.assert_stream_error(1, PROTOCOL, window(1, 0))
        self.assertEqual(
            [("DATA", 3, b"x"), (ENDED, 3, None)], self.send_frames(data(3, b"x", False), data(3, b""))
        )


class FlowTests(Case):
    """6.9.1 and 6.9.2: windows."""

    def sent(self) -> int:
        """Octets of DATA that were sent."""
        return sum(len(item.payload) for item in self.out() if item.kind == DATA)

    def test_window_of_one_octet_sends_one_octet(self) -> None:
        self.send_frames(setting((4, 1)))
        self.server.respond(self.open(1), OK, b"", b"hello")
        self.assertEqual(1, self.sent())

    def test_initial_window_size_adjusts_open_streams(self) -> None:
        self.send_frames(setting((4, 0)))
        self.server.respond(self.open(1), OK, b"", b"hello")
        self.assertEqual(0, self.sent())
        self.send_frames(setting((4, 3)))
        self.assertEqual(3, self.sent())

    def test_nothing_is_sent_while_the_window_is_negative(self) -> None:
        stream = self.open(1)
        self.send_frames(setting((4, 3)))
        self.server.send_data(stream, b"hello")
        self.assertEqual(3, self.sent())
        self.send_frames(setting((4, 2)))
        self.assertEqual(-1, stream.send_window)
        self.send_frames(window(1, 1))
        self.assertEqual(0, self.sent())
        self.send_frames(window(1, 1))
        self.assertEqual(1, self.sent())

    def test_initial_window_size_does_not_affect_the_connection_window(self) -> None:
        before = self.server.send_window
        self.send_frames(setting((4, 1)))
        self.assertEqual(before, self.server.send_window)

    def test_connection_window_overflow_is_a_connection_error(self) -> None:
        self.send_frames(window(0, WINDOW_MAX - self.server.send_window))
        self.assert_connection_error(FLOW, window(0, 1))

    def test_stream_window_overflow_is_a_stream_error(self) -> None:
        stream = self.open(1)
        self.send_frames(window(1, WINDOW_MAX - stream.send_window))
        self.assert_stream_error(1, FLOW, window(1, 1))

    def test_window_overflow_through_settings_is_a_connection_error(self) -> None:
        self.open(1)
        self.send_frames(window(1, 1))
        self.assert_connection_error(FLOW, setting((4, WINDOW_MAX)))
