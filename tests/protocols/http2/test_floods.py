"""
Rate limits against HTTP/2 floods, which end the connection with ENHANCE_YOUR_CALM.

Each attack is named by its CVE where it has one.  The limits are per connection.  The tests show that the
connection ends, and that slightly less traffic, or the same traffic at a lower rate, is served.
"""

from collections.abc import Callable
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.protocols.client import START, data, headers, request, reset, window
from tests.protocols.client import settings as setting
from tests.protocols.http2.http2case import OK, OPENED, Case
from tests.tiers import extended
from twistedetcd.protocols.http2 import floods
from twistedetcd.protocols.http2.control import RESET_STREAMS_TRACKED_MAX
from twistedetcd.protocols.http2.floods import FloodRateLimit, TokenBuckets
from twistedetcd.protocols.http2.framing import (
    ACK,
    CONTINUATION,
    CONTINUATIONS_MAX,
    CONTROL_REPLIES_MAX,
    DATA,
    END_HEADERS,
    FRAME_BYTES_MAX,
    GOAWAY,
    HEADER_BLOCK_BYTES_MAX,
    HEADERS,
    INCOMPLETE_INPUT_SECONDS_MAX,
    PADDED,
    PING,
    PRIORITY,
    SETTINGS,
    ConnectionFaultError,
    ErrorCode,
    frame,
)
from twistedetcd.protocols.http2.hpack import encode
from twistedetcd.protocols.http2.server import ServerConnection

CALM = ErrorCode.ENHANCE_YOUR_CALM


class TokenBucketTests(SynchronousTestCase):
    """The token buckets behind the limits."""

    limit = FloodRateLimit("things", 3, 2.0)

    def spend_tokens(self, buckets: TokenBuckets, now: float, cost: int = 1) -> None:
        buckets.spend_tokens(self.limit, now, cost)

    def test_bucket_starts_full_and_its_error_names_the_limit(self) -> None:
        buckets = TokenBuckets()
        for _ in range(3):
            self.spend_tokens(buckets, 5.0)
        error = self.assertRaises(ConnectionFaultError, self.spend_tokens, buckets, 5.0)
        self.assertEqual((CALM, "too many things"), (error.code, error.reason))

    def test_bucket_refills_over_time_up_to_its_capacity(self) -> None:
        buckets = TokenBuckets()
        self.spend_tokens(buckets, 0.0, 3)
        self.spend_tokens(buckets, 0.5)
        self.assertRaises(ConnectionFaultError, self.spend_tokens, buckets, 0.9)
        self.spend_tokens(buckets, 1000.0, 3)
        self.assertRaises(ConnectionFaultError, self.spend_tokens, buckets, 1000.0)

    def test_each_limit_has_its_own_bucket(self) -> None:
        buckets = TokenBuckets()
        self.spend_tokens(buckets, 0.0, 3)
        buckets.spend_tokens(FloodRateLimit("others", 1, 1.0), 0.0)


class FloodTests(Case):
    """One attack per test."""

    def flood(self, limit: FloodRateLimit, piece: Callable[[int], bytes], extra: int = 0) -> None:
        """
        Assert that a full burst is accepted, one more piece is not, and the sustained rate is.

        Args:
            limit: The bucket.
            piece: Returns the numbered input that costs one token.
            extra: Tokens that are taken when the last piece has been sent.
        """
        for number in range(limit.burst):
            self.server.receive(piece(number))
            self.out()
        self.assertFalse(self.server.closed)
        self.assert_connection_error(CALM, piece(limit.burst))
        self.setUp()
        for number in range(limit.burst + 200):
            self.server.receive(piece(number), number / limit.per_second)
            self.out()
        self.assertFalse(self.server.closed)

    @extended
    def test_rapid_reset_flood_closes_the_connection(self) -> None:
        """CVE-2023-44487."""
        self.flood(
            floods.STREAM_RESET_LIMIT,
            lambda number: headers(2 * number + 1, request(), True) + reset(2 * number + 1),
        )
        self.assertEqual({}, self.server.streams)

    @extended
    def test_resets_of_requests_that_the_window_held_back_have_a_larger_allowance(self) -> None:
        """Flow control blocks only the body, so a call that times out in its client sends the rest."""
        self.assertGreaterEqual(floods.BODILESS_RESET_LIMIT.burst, 10 * floods.STREAM_RESET_LIMIT.burst)
        self.flood(
            floods.BODILESS_RESET_LIMIT,
            lambda number: headers(2 * number + 1, request()) + reset(2 * number + 1),
        )

    def test_late_bodies_of_more_reset_streams_than_are_tracked_are_no_flood(self) -> None:
        """After a pause, all the calls whose bodies the window held back expire together."""
        count = RESET_STREAMS_TRACKED_MAX + floods.STREAM_ERROR_LIMIT.burst + 1
        streams = [self.open(2 * number + 1, ended=False) for number in range(count)]
        for stream in streams:
            self.server.reset(stream, ErrorCode.NO_ERROR)
        self.out()
        self.assertEqual([], self.send_frames(*(data(stream.id, b"late") for stream in streams)))
        self.assertEqual([], self.out())

    @extended
    def test_resets_after_response_headers_are_not_rate_limited(self) -> None:
        """Clients cancel watches this way."""
        for number in range(floods.STREAM_RESET_LIMIT.burst + 10):
            stream = self.open(2 * number + 1)
            self.server.send_headers(stream, OK.head)
            self.send_frames(reset(stream.id))
        self.assertFalse(self.server.closed)

    @extended
    def test_flood_of_provoked_stream_resets_closes_the_connection(self) -> None:
        """CVE-2025-8671."""
        for wrong in (
            lambda stream: window(stream, 0),
            lambda stream: window(stream, 2**31 - 1),
            lambda stream: data(stream, b"x"),
            lambda stream: headers(stream, [(b"a", b"b")], True),
            lambda stream: frame(PRIORITY, 0, stream, bytes(4)),
        ):
            self.setUp()
            self.flood(
                floods.STREAM_ERROR_LIMIT,
                lambda number, wrong=wrong: headers(2 * number + 1, request(), True) + wrong(2 * number + 1),
            )

    def test_flood_of_malformed_requests_closes_the_connection(self) -> None:
        self.flood(floods.STREAM_ERROR_LIMIT, lambda number: headers(2 * number + 1, []))

    def test_flood_of_data_on_a_closed_stream_closes_the_connection(self) -> None:
        self.send_frames(headers(1, request()), reset(1))
        for _ in range(floods.STREAM_ERROR_LIMIT.burst):
            self.send_frames(data(1, b"x"))
            self.out()
        self.assert_connection_error(CALM, data(1, b"x"))

    @extended
    def test_flood_of_streams_above_the_limit_closes_the_connection(self) -> None:

        def new_stream(number: int) -> bytes:
            return headers(2 * number + 3, request(), True)

        self.server = ServerConnection(tuple, max_concurrent_streams=1)
        self.send_frames(START, headers(1, request()))
        for number in range(floods.REFUSED_STREAM_LIMIT.burst):
            self.send_frames(new_stream(number))
            self.out()
        self.assert_connection_error(CALM, new_stream(number + 1))

    def test_continuation_flood_closes_the_connection(self) -> None:
        """CVE-2024-27316, with empty and with full frames."""
        self.assert_connection_error(
            CALM, frame(HEADERS, 0, 1), frame(CONTINUATION, 0, 1) * CONTINUATIONS_MAX
        )
        self.setUp()
        part = bytes(FRAME_BYTES_MAX)
        count = HEADER_BLOCK_BYTES_MAX // FRAME_BYTES_MAX
        self.assert_connection_error(
            CALM, frame(HEADERS, 0, 1, part), frame(CONTINUATION, 0, 1, part) * count
        )

    def test_ping_flood_with_unread_acks_closes_the_connection(self) -> None:
        """CVE-2019-9512.  For the ping rate of a client that reads, see ``test_keepalive``."""
        self.send_frames(frame(PING, 0, 0, bytes(8)) * CONTROL_REPLIES_MAX)
        self.assert_connection_error(CALM, frame(PING, 0, 0, bytes(8)))

    def test_ping_acks_that_were_written_do_not_count_toward_the_limit(self) -> None:
        for _ in range(3):
            self.send_frames(frame(PING, 0, 0, bytes(8)) * CONTROL_REPLIES_MAX)
            self.assertEqual(CONTROL_REPLIES_MAX, len(self.out()))

    def test_settings_flood_closes_the_connection(self) -> None:
        """CVE-2019-9515: each SETTINGS frame may touch every open stream."""
        self.setUp()
        used = 1  # by the client's first
        for number in range(floods.SETTINGS_FRAME_LIMIT.burst - used):
            self.send_frames(setting((4, number)))
            self.out()
        self.assert_connection_error(CALM, setting((4, 7)))

    def test_empty_data_frame_flood_closes_the_connection(self) -> None:
        """CVE-2019-9518, with and without padding."""
        for empty in (frame(DATA, 0, 1), frame(DATA, PADDED, 1, b"\x03\0\0\0")):
            self.setUp()
            self.open(1, ended=False)
            for _ in range(floods.EMPTY_DATA_FRAME_LIMIT.burst):
                self.send_frames(empty)
            self.assert_connection_error(CALM, empty)

    def test_empty_data_flood_on_a_reset_stream_closes_the_connection(self) -> None:
        self.server.reset(self.open(1, ended=False), ErrorCode.CANCEL)
        for _ in range(floods.EMPTY_DATA_FRAME_LIMIT.burst):
            self.send_frames(frame(DATA, 0, 1))
        self.assert_connection_error(CALM, frame(DATA, 0, 1))

    def test_priority_flood_closes_the_connection(self) -> None:
        """CVE-2019-9513."""
        self.flood(floods.PRIORITY_FRAME_LIMIT, lambda number: frame(PRIORITY, 0, number % 99 + 1, bytes(5)))

    def test_flood_of_no_op_frames_closes_the_connection(self) -> None:
        """These are unknown frame types, GOAWAY and unsolicited acknowledgements."""
        for idle in (
            frame(0xFA, 0, 0, b"x"),
            frame(GOAWAY, 0, 0, bytes(8)),
            frame(PING, ACK, 0, bytes(8)),
            frame(SETTINGS, ACK, 0),
        ):
            self.setUp()
            self.flood(floods.NO_OP_FRAME_LIMIT, lambda number, idle=idle: idle)

    def test_flood_of_one_byte_window_updates_closes_the_connection(self) -> None:
        """CVE-2019-9511 (data dribble)."""
        for stream_id in (0, 1):
            self.setUp()
            self.send_frames(setting((4, 0 if stream_id else 1 << 20)))
            self.server.respond(self.open(1), OK, b"", bytes(100_000))
            sent = sum(len(item.payload) for item in self.out() if item.kind == DATA)
            frames = 0
            while not self.server.closed:
                self.send_frames(window(stream_id, 1))
                frames += sum(item.kind == DATA for item in self.out())
            free = (sent + frames) / floods.SENT_BYTES_PER_EXEMPT_UPDATE
            self.assertLess(abs(floods.TINY_UPDATE_LIMIT.burst + free - frames), 2)

    @extended
    def test_window_update_flood_closes_the_connection_unless_the_server_sent_data(self) -> None:
        self.open(1)
        for _ in range(floods.WINDOW_UPDATE_ALLOWANCE):
            self.send_frames(window(1, 1))
        self.assert_connection_error(CALM, window(0, 1))
        self.setUp()
        for number in range(floods.WINDOW_UPDATE_ALLOWANCE):
            self.server.respond(self.open(2 * number + 1), OK, b"\0\0\0\0\0", b"")
            self.send_frames(window(0, 5), window(2 * number + 1, 5))
            self.out()
        self.assertFalse(self.server.closed)

    def test_response_without_a_body_pays_for_two_window_updates(self) -> None:
        self.send_frames(window(0, 5) * floods.WINDOW_UPDATE_LIMIT.burst)
        for stream_id in 1, 3, 1001:
            self.server.send_headers(self.open(stream_id), OK.head, end=True)
            self.send_frames(window(0, 5), window(stream_id, 5))
            self.out()
        self.assertFalse(self.server.closed)
        self.assert_connection_error(CALM, window(0, 5))

    def test_needless_window_updates_are_limited_by_rate_and_not_in_total(self) -> None:
        limit = floods.WINDOW_UPDATE_LIMIT
        self.send_frames(window(0, 5) * limit.burst)
        self.server.receive(window(0, 5) * int(limit.per_second), 1.0)
        self.assertFalse(self.server.closed)
        self.server.receive(window(0, 5), 1.0)
        self.assertTrue(self.server.closed)

    def test_earlier_tiny_updates_do_not_use_up_the_exemptions_of_later_data(self) -> None:
        self.send_frames(setting((4, 0)))
        self.server.respond(self.open(1), OK, b"", bytes(100_000))
        self.send_frames(window(1, 1) * floods.TINY_UPDATE_LIMIT.burst)
        self.send_frames(window(1, floods.SENT_BYTES_PER_EXEMPT_UPDATE))
        self.send_frames(window(1, 1))
        self.assertFalse(self.server.closed)

    def test_flood_of_hpack_bombs_closes_the_connection(self) -> None:
        """An oversized header list costs ten times as many tokens as another stream error."""
        self.send_frames(
            frame(HEADERS, END_HEADERS, 1, encode(request()) + b"\x40\x01a\x7f\x81\x1e" + b"x" * 3968)
        )
        self.out()
        bomb = b"\xbe" * 1000
        count = (floods.STREAM_ERROR_LIMIT.burst - 0) // floods.OVERSIZED_HEADERS_TOKEN_COST
        for number in range(count):
            self.assert_stream_error(2 * number + 3, CALM, frame(HEADERS, END_HEADERS, 2 * number + 3, bomb))
        self.assert_connection_error(CALM, frame(HEADERS, END_HEADERS, 2 * count + 3, bomb))

    def test_unique_headers_are_served_and_the_cache_stays_bounded(self) -> None:
        reader: Any = self.server._request_header_reader
        for number in range(600):
            stream = 2 * number + 1
            block = encode(request(b"/%d" % number, (b"large", b"%d" % number * 500)))
            block += b"\x40\x01a\x04%04d" % number
            self.assertEqual(
                [(OPENED, stream, None)], self.send_frames(frame(HEADERS, END_HEADERS, stream, block))
            )
            self.send_frames(reset(stream))
            self.assertLessEqual(reader._header_list_cache_bytes, 65536)
            self.assertLessEqual(len(reader._requests_by_header_list), 256)

    def test_small_block_that_expands_to_many_fields_is_not_cached(self) -> None:
        self.send_frames(frame(HEADERS, END_HEADERS, 1, encode(request()) + b"\x40\x01a\x01b"))
        self.send_frames(frame(HEADERS, END_HEADERS, 3, encode(request()) + b"\xbe" * 1000))
        self.assertEqual(1005, len(self.server.streams[3].request))
        self.assertEqual({}, self.server._request_header_reader.requests_by_header_block)


class SlowLorisTests(Case):
    """A client that never completes a frame, a header block or its preface."""

    def setUp(self) -> None:
        super().setUp()
        self.open(1, ended=False)

    def is_open_at(self, seconds: float, *parts: bytes, reading: bool = True) -> bool:
        """Check timeouts at time ``seconds``, then send the parts; return whether the connection is open."""
        self.server.check_timeouts(seconds, reading)
        if not self.server.closed:
            self.server.receive(b"".join(parts), seconds)
        return not self.server.closed

    def assert_timed_out(self, what: str) -> None:
        goaway = self.out()[-1]
        self.assertEqual((GOAWAY, CALM), (goaway.kind, goaway.payload[7]))
        self.assertEqual(f"{what} not finished".encode(), goaway.payload[8:])

    def test_frame_sent_one_byte_at_a_time_times_out(self) -> None:
        slow = data(1, bytes(100))
        self.is_open_at(0.0, slow[:1])
        for number in range(1, int(INCOMPLETE_INPUT_SECONDS_MAX) + 1):
            self.assertTrue(self.is_open_at(number, slow[number : number + 1]))
        self.assertFalse(self.is_open_at(INCOMPLETE_INPUT_SECONDS_MAX + 2))
        self.assert_timed_out("frame")

    def test_timeout_restarts_with_each_completed_frame(self) -> None:
        slow = data(1, bytes(100), end=False)
        for number in range(100):
            self.assertTrue(self.is_open_at(20.0 * number, slow[50:] * bool(number) + slow[:50]))

    def test_unfinished_header_block_times_out_despite_timely_frames(self) -> None:
        self.is_open_at(0.0, frame(HEADERS, 0, 3, encode(request())))
        for number in range(1, 5):
            self.assertTrue(self.is_open_at(9.0 * number, frame(CONTINUATION, 0, 3)), number)
        self.assertFalse(self.is_open_at(45.0))
        self.assert_timed_out("header block")

    def test_preface_without_settings_times_out(self) -> None:
        self.server = ServerConnection(tuple)
        self.is_open_at(0.0, START[:30])
        self.is_open_at(0.5)
        self.assertTrue(self.is_open_at(INCOMPLETE_INPUT_SECONDS_MAX))
        self.assertFalse(self.is_open_at(INCOMPLETE_INPUT_SECONDS_MAX + 1))
        self.assert_timed_out("SETTINGS")

    def test_timeout_does_not_run_while_reading_is_paused(self) -> None:
        self.is_open_at(0.0, data(1, b"x")[:5])
        for number in range(100):
            self.assertTrue(self.is_open_at(10.0 * number, reading=False))
        self.assertTrue(self.is_open_at(1000.0))
        self.assertTrue(self.is_open_at(1000.0 + INCOMPLETE_INPUT_SECONDS_MAX))
        self.assertFalse(self.is_open_at(1001.0 + INCOMPLETE_INPUT_SECONDS_MAX))
