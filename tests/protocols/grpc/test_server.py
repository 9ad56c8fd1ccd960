"""The gRPC server state machine, with grpc-go's status codes and messages."""

import hashlib
import zlib
from typing import Any
from unittest import mock

from tests.protocols.client import (
    START,
    data,
    headers,
    message,
    request,
    reset,
    window,
)
from tests.protocols.client import settings as setting
from tests.protocols.grpc.grpccase import ECHO, LIMIT, STREAM, WAIT, Case, Recorder, gzipped
from tests.tiers import extended
from twistedetcd.errors import Code
from twistedetcd.protocols.grpc import compression
from twistedetcd.protocols.grpc.server import Method
from twistedetcd.protocols.http2.framing import GOAWAY, PING, frame


class UnaryTests(Case):
    """One message in, one out."""

    def test_unary_response_has_headers_message_and_trailers(self) -> None:
        response = self.call(message(b"hello"))
        self.assertEqual([b"hello"], response.messages)
        self.assertEqual({b":status": b"200", b"content-type": b"application/grpc"}, response.headers[0])
        self.assertEqual({b"grpc-status": b"0", b"grpc-message": b""}, response.headers[1])
        self.assertTrue(response.ended)
        self.assert_no_call_state()

    def test_receive_returns_the_number_of_calls_dispatched_to_handlers(self) -> None:
        self.assertEqual(1, self.send_frames(headers(1, request()), data(1, message(b"one"))))
        both = headers(3, request()) + data(3, message(b"two"))
        both += headers(5, request()) + data(5, b"\0\0\0\0\1", end=False) + data(5, b"3")
        self.assertEqual(2, self.send_frames(both, headers(7, request(b"/no")), data(7, message(b""))))

    def test_message_may_be_split_at_any_byte(self) -> None:
        whole = message(b"0123456789")
        for stream, cut in enumerate(range(len(whole) + 1)):
            stream = 2 * stream + 1
            self.send_frames(
                headers(stream, request()), data(stream, whole[:cut], end=False), data(stream, whole[cut:])
            )
            self.assertEqual([b"0123456789"], self.responses[stream].messages)
        self.assert_no_call_state()

    def test_empty_message_is_a_valid_request(self) -> None:
        self.assertEqual([b""], self.call(message(b"")).messages)

    def test_message_at_the_size_limit_round_trips(self) -> None:
        body = bytes(range(256)) * (LIMIT // 256)
        self.send_frames(headers(1, request()))
        self.send_body(1, message(body))
        self.send_frames(window(0, LIMIT), window(1, LIMIT))
        self.assertEqual([body], self.responses[1].messages)
        self.assertTrue(self.responses[1].ended)
        self.assert_no_call_state()

    def test_last_data_frame_of_a_long_message_is_not_parsed_as_a_separate_message(self) -> None:
        body = bytes(512 * 1024 - 5) + message(b"inner")
        self.send_frames(headers(1, request(WAIT)))
        self.send_body(1, message(body), end=True)
        [(_, received)] = self.waiting
        self.assertEqual(body, received)

    def test_missing_or_truncated_message_fails_with_eof(self) -> None:
        self.assert_status(Code.UNKNOWN, "EOF", self.call(b""))
        self.setUp()
        self.assert_status(Code.UNKNOWN, "unexpected EOF", self.call(message(b"hello")[:-1]))
        self.assert_no_call_state()
        self.setUp()
        self.send_frames(headers(1, request(), end=True))
        self.assert_status(Code.UNKNOWN, "EOF", self.responses[1])

    def test_unary_request_with_two_messages_is_rejected(self) -> None:
        for parts in ([message(b"a") + message(b"b")], [message(b"a"), message(b"b")]):
            self.setUp()
            code, _ = self.call(*parts, path=WAIT).status
            self.assertEqual((Code.INTERNAL, []), (code, self.waiting))
            self.assert_no_call_state()

    def test_oversized_message_is_rejected_from_its_length_prefix(self) -> None:
        text = "grpc: received message larger than max (2097262 vs. 2097152)"
        prefix = b"\0" + (2097262).to_bytes(4, "big")
        for parts in ((prefix,), (prefix[:2], prefix[2:], b"more"), (prefix + b"abc", b"")):
            self.setUp()
            self.assert_status(Code.RESOURCE_EXHAUSTED, text, self.call(*parts))
            self.assert_no_call_state()

    def test_second_response_or_response_after_reset_is_ignored(self) -> None:
        self.send_frames(headers(1, request(WAIT)), data(1, message(b"")))
        self.send_frames(headers(3, request(WAIT)), data(3, message(b"")), reset(3))
        (first, _), (second, _) = self.waiting
        first.reply(b"one")
        for call in (first, second):
            call.reply(b"two")
            call.fail(Code.INTERNAL, "late")
            call.finish()
            self.assertEqual(0, call.send(b"late"))
        self.send_frames()
        self.assertEqual([b"one"], self.responses[1].messages)
        self.assertNotIn(3, self.responses)

    def test_request_reset_in_the_same_chunk_gets_no_response(self) -> None:
        self.send_frames(
            headers(1, request()),
            data(1, message(b"a")),
            reset(1),
            headers(3, request()),
            data(3, message(b"b")),
        )
        self.assertEqual([3], list(self.responses))
        self.assertFalse(self.server.http2.closed)

    def test_calls_before_a_connection_error_are_dispatched_then_cancelled(self) -> None:
        cancelled = []
        wait = Method(unary=lambda call, body: setattr(call, "on_cancelled", lambda: cancelled.append(1)))
        echo = Method(unary=lambda call, body: call.reply(body))
        self.server = self.connection({ECHO: echo, WAIT: wait, STREAM: Method(stream=self.record)})
        self.send_frames(START)
        self.send_frames(
            headers(1, request()),
            data(1, message(b"a")),
            headers(3, request(WAIT)),
            data(3, message(b"b")),
            headers(5, request(STREAM)),
            frame(PING, 0, 1, bytes(8)),
        )
        self.assertEqual([1], cancelled)
        self.assertEqual(["cancelled"], self.receivers[0].events)
        self.assertEqual(GOAWAY, self.responses.others[-1].kind)
        self.assert_no_call_state()

    def test_output_ready_callback_fires_only_once_until_the_output_is_taken(self) -> None:
        self.assertEqual(0, self.wakes)
        self.server.receive(b"".join(headers(n, request()) + data(n, message(b"")) for n in (1, 3, 5)), 0.0)
        self.assertEqual(1, self.wakes)
        self.server.take_output()
        self.server.receive(frame(PING, 0, 0, bytes(8)), 0.0)
        self.assertEqual(2, self.wakes)
        self.assertTrue(self.server.has_output)


class CompressionTests(Case):
    """Gzip requests are accepted, and their responses are gzipped if that makes them smaller."""

    gzip = ((b"grpc-encoding", b"gzip"),)

    def test_gzip_request_is_decompressed_and_its_response_compressed(self) -> None:
        response = self.call(message(gzipped(b"hello" * 99), 1), more=self.gzip)
        self.assertEqual(b"gzip", response.headers[0][b"grpc-encoding"])
        self.assertEqual(1, response.body[0])
        self.assertEqual([b"hello" * 99], [zlib.decompress(body, wbits=31) for body in response.messages])
        for flag, body, sent in ((0, b"hello" * 99, b"hello" * 99), (1, b"hello", gzipped(b"hello"))):
            self.setUp()
            response = self.call(message(sent, flag), more=self.gzip)
            self.assertEqual((0, [body]), (response.body[0], response.messages))
        self.assert_no_call_state()

    def test_small_huge_or_incompressible_responses_are_not_compressed(self) -> None:
        noise = b"".join(hashlib.sha256(bytes([number])).digest() for number in range(10))
        opening = headers(1, request(STREAM, *self.gzip))
        self.send_frames(opening, data(1, message(gzipped(b"hi"), 1), end=False))
        [receiver] = self.receivers
        for response in (b"few", noise, b"z" * 1000):
            receiver.call.send(response)
        receiver.call.finish()
        self.send_frames()
        body = self.responses[1].body
        flags, at = [], 0
        while at < len(body):
            flags.append(body[at])
            at += 5 + int.from_bytes(body[at + 1 : at + 5], "big")
        self.assertEqual([0, 0, 1], flags)
        self.assertIsNone(compression.gzip_if_smaller(bytes(compression.COMPRESSIBLE_BYTES_MAX + 1)))

    def test_compressed_flag_without_an_encoding_is_rejected(self) -> None:
        text = "grpc: compressed flag set with identity or empty encoding"
        for more in ((), ((b"grpc-encoding", b"identity"),)):
            self.setUp()
            self.assert_status(Code.INTERNAL, text, self.call(message(gzipped(b"x"), 1), more=more))
            self.assert_no_call_state()

    def test_unknown_compression_flag_is_rejected(self) -> None:
        text = "grpc: received unexpected payload format 2"
        self.assert_status(Code.INTERNAL, text, self.call(message(b"x", 2), more=self.gzip))

    def test_unsupported_encoding_is_unimplemented_and_gzip_is_advertised(self) -> None:
        text = 'grpc: Decompressor is not installed for grpc-encoding "snappy"'
        response = self.call(message(b"x"), more=((b"grpc-encoding", b"snappy"),))
        self.assert_status(Code.UNIMPLEMENTED, text, response)
        self.assertEqual(b"gzip", response.headers[0][b"grpc-accept-encoding"])

    @extended
    def test_message_that_decompresses_beyond_the_limit_is_rejected(self) -> None:
        self.send_frames(headers(1, request(ECHO, *self.gzip)))
        self.send_body(1, message(gzipped(bytes(50 * LIMIT)), 1))
        response = self.responses[1]
        text = "grpc: received message after decompression larger than max 2097152"
        self.assert_status(Code.RESOURCE_EXHAUSTED, text, response)
        self.setUp()
        self.call(message(gzipped(bytes(LIMIT)), 1), more=self.gzip, path=WAIT)
        self.assertEqual(LIMIT, len(self.waiting[0][1]))

    def test_invalid_truncated_or_padded_gzip_data_is_rejected(self) -> None:
        good = gzipped(b"hello")
        for bad in (b"", b"garbage", good[:-3], good[:5], good + b"more", good[:-5] + b"12345"):
            self.setUp()
            code, text = self.call(message(bad, 1), more=self.gzip).status
            self.assertEqual(Code.INTERNAL, code)
            self.assertTrue(text.startswith("grpc: failed to decompress the received message: "), text)
            self.assert_no_call_state()


class DeadlineTests(Case):
    """The server enforces grpc-timeout."""

    text = "context deadline exceeded"

    def open(self, path: bytes, timeout: bytes, stream: int = 1, body: bytes = b"") -> None:
        self.send_frames(headers(stream, request(path, (b"grpc-timeout", timeout))), now=100.0)
        if body:
            self.send_frames(data(stream, body), now=100.0)

    def check_timeouts(self, now: float) -> None:
        self.server.check_timeouts(now)
        self.send_frames()

    def test_each_timeout_unit_sets_the_right_deadline(self) -> None:
        for value, seconds in (
            (b"2H", 7200.0),
            (b"2M", 120.0),
            (b"2S", 2.0),
            (b"2m", 0.002),
            (b"2000000u", 2.0),
            (b"99999999n", 0.099999999),
        ):
            self.setUp()
            self.open(WAIT, value)
            [call] = self.server.http2.streams.values()
            self.assertAlmostEqual(100.0 + seconds, call.deadline)

    def test_expired_unary_call_fails_and_its_handler_is_cancelled_once(self) -> None:
        cancelled: list[str] = []
        self.open(WAIT, b"1S", 1, message(b""))
        self.open(WAIT, b"2S", 3, message(b""))
        for call, _ in self.waiting:
            call.on_cancelled = lambda: cancelled.append("told")
        self.check_timeouts(100.9)
        self.assertEqual([], cancelled)
        self.check_timeouts(101.0)
        self.assert_status(Code.DEADLINE_EXCEEDED, self.text, self.responses[1])
        self.assertEqual(["told"], cancelled)
        self.waiting[1][0].reply(b"in time")
        self.check_timeouts(500.0)
        self.server.connection_lost()
        self.assertEqual(["told"], cancelled)
        self.assertEqual([b"in time"], self.responses[3].messages)
        self.waiting[0][0].reply(b"late")
        self.send_frames(reset(1))
        self.assertEqual([], self.responses[1].messages)
        self.assert_no_call_state()

    def test_incomplete_request_fails_at_its_deadline(self) -> None:
        self.open(WAIT, b"1S")
        self.send_frames(data(1, b"\0\0\0\1\0part", end=False))
        self.check_timeouts(101.0)
        self.assert_status(Code.DEADLINE_EXCEEDED, self.text, self.responses[1])
        self.assertEqual(0, self.responses[1].reset)
        self.send_frames(data(1, b"more"))
        self.assert_no_call_state()

    def test_expired_stream_ends_with_trailers_after_its_messages(self) -> None:
        self.open(STREAM, b"1S")
        [receiver] = self.receivers
        receiver.call.send(b"first")
        self.check_timeouts(101.0)
        self.assertEqual([b"first"], self.responses[1].messages)
        self.assert_status(Code.DEADLINE_EXCEEDED, self.text, self.responses[1])
        self.send_frames(reset(1))
        self.server.connection_lost()
        self.assertEqual(["cancelled"], receiver.events)
        self.assert_no_call_state()


class StreamTests(Case):
    """Calls with a receiver."""

    def open(self, stream: int = 1) -> Recorder:
        self.send_frames(headers(stream, request(STREAM)))
        self.assertEqual(len(self.receivers), self.server.streaming_call_count)
        return self.receivers[-1]

    def test_receiver_gets_each_complete_message_and_then_half_close(self) -> None:
        receiver = self.open()
        body = message(b"one") + message(b"") + message(b"three")
        for at in range(len(body)):
            self.send_frames(data(1, body[at : at + 1], end=False))
        self.assertEqual([b"one", b"", b"three"], receiver.events)
        self.send_frames(data(1, b""))
        self.assertEqual("half closed", receiver.events[-1])
        receiver.call.send(b"sum")
        receiver.call.finish()
        self.send_frames()
        self.assertEqual([b"sum"], self.responses[1].messages)
        self.assert_status(Code.OK, "", self.responses[1])
        self.assert_no_call_state()

    def test_streamed_responses_share_one_header_block(self) -> None:
        self.send_frames(headers(1, request(STREAM)), data(1, message(b"go")))
        [receiver] = self.receivers
        self.assertEqual([b"go", "half closed"], receiver.events)
        for number in range(5):
            self.assertEqual(0, receiver.call.send(b"%d" % number))
        receiver.call.fail(Code.OUT_OF_RANGE, "no more")
        self.send_frames()
        self.assertEqual([b"0", b"1", b"2", b"3", b"4"], self.responses[1].messages)
        self.assertEqual(2, len(self.responses[1].headers))
        self.assert_status(Code.OUT_OF_RANGE, "no more", self.responses[1])
        self.assertNotIn("cancelled", receiver.events)
        self.assert_no_call_state()

    def test_messages_flow_both_ways_while_the_stream_is_open(self) -> None:
        receiver = self.open()
        receiver.on_message = receiver.call.send
        for body in (b"a", b"b", b"c" * 100_000):
            self.send_body(1, message(body), end=False)
        self.send_frames(window(0, 100_000), window(1, 100_000))
        self.assertEqual([b"a", b"b", b"c" * 100_000], self.responses[1].messages)
        self.assertFalse(self.responses[1].ended)

    def test_stream_without_messages_gets_a_headers_only_response(self) -> None:
        self.open().call.finish()
        self.send_frames()
        self.assertEqual(1, len(self.responses[1].headers))
        self.assert_status(Code.OK, "", self.responses[1])
        self.assertEqual(0, self.responses[1].reset)

    def test_nothing_is_delivered_after_the_handler_ends_the_call(self) -> None:
        receiver = self.open()
        receiver.on_message = lambda body: receiver.call.fail(Code.ABORTED, "enough")
        self.send_frames(data(1, message(b"a") + message(b"b")))
        self.assertEqual([b"a"], receiver.events)
        self.assert_status(Code.ABORTED, "enough", self.responses[1])
        self.assert_no_call_state()

    def test_send_returns_the_queued_byte_count_and_receiver_is_notified_when_it_drains(self) -> None:
        receiver = self.open()
        self.send_frames(setting((4, 100)))
        self.assertEqual(0, receiver.call.send(bytes(95)))
        self.assertEqual(55, receiver.call.send(bytes(50)))
        self.assertEqual(60, receiver.call.send(b""))
        self.send_frames(window(1, 59))
        self.assertEqual([], receiver.events)
        self.send_frames(window(1, 1))
        self.assertEqual(["writable"], receiver.events)
        self.send_frames()
        self.assertEqual([bytes(95), bytes(50), b""], self.responses[1].messages)

    def test_finished_stream_sends_its_queued_data_without_further_handler_callbacks(self) -> None:
        receiver = self.open()
        self.send_frames(setting((4, 10)))
        receiver.call.send(bytes(50))
        receiver.call.finish()
        self.assertEqual(0, self.server.streaming_call_count)
        self.send_frames(window(1, 20))
        self.assertFalse(self.responses[1].ended)
        self.send_frames(window(1, 100))
        self.assert_status(Code.OK, "", self.responses[1])
        self.assertEqual([], receiver.events)
        self.assert_no_call_state()

    def test_resuming_paused_output_sends_queued_messages_and_notifies_the_receiver(self) -> None:
        receiver = self.open()
        self.server.pause_output()
        self.assertEqual(105, receiver.call.send(bytes(100)))
        self.server.resume_output()
        self.assertEqual(["writable"], receiver.events)
        self.assertTrue(self.server.has_output)
        self.send_frames()
        self.assertEqual([bytes(100)], self.responses[1].messages)

    def test_stream_reset_cancels_the_receiver_once(self) -> None:
        receiver = self.open()
        self.send_frames(reset(1))
        self.server.connection_lost()
        self.assertEqual(["cancelled"], receiver.events)
        self.assert_no_call_state()

    def test_malformed_message_cancels_the_receiver(self) -> None:
        for body, end, code in (
            (message(b"x")[:-1], True, Code.INTERNAL),
            (b"\0\xff\0\0\0", False, Code.RESOURCE_EXHAUSTED),
            (message(b"x", 1), False, Code.INTERNAL),
            (message(b"x", 9), False, Code.INTERNAL),
        ):
            self.setUp()
            receiver = self.open()
            self.send_frames(data(1, body, end))
            self.assertEqual(code, self.responses[1].status[0])
            self.assertEqual(["cancelled"], receiver.events)
            self.assert_no_call_state()

    def test_lost_connection_cancels_every_call_even_if_one_raises(self) -> None:
        receivers = [self.open(stream) for stream in (1, 3, 5)]
        self.send_frames(headers(7, request(WAIT)), data(7, message(b"")))
        cancellations: list[str] = []
        self.waiting[0][0].on_cancelled = lambda: cancellations.append("unary")
        with mock.patch.object(receivers[1], "cancelled", side_effect=ZeroDivisionError):
            self.assertRaises(ZeroDivisionError, self.server.connection_lost)
        self.assertEqual([["cancelled"], [], ["cancelled"]], [receiver.events for receiver in receivers])
        self.assertEqual(["unary"], cancellations)
        self.assert_no_call_state()
        receivers[0].call.send(b"late")
        self.server.connection_lost()


class HandlerExceptionTests(Case):
    """A handler that raises."""

    def raise_error(self, *arguments: Any) -> Any:
        raise ZeroDivisionError

    def test_handler_exception_propagates_without_an_error_callback(self) -> None:
        self.server = self.connection({ECHO: Method(unary=self.raise_error)})
        self.send_frames(START)
        self.assertRaises(ZeroDivisionError, self.call, message(b""))

    def test_undispatched_streams_are_cleaned_up_after_a_handler_exception(self) -> None:
        self.server = self.connection({STREAM: Method(stream=self.raise_error)})
        self.send_frames(START)
        piece = b"".join(headers(n, request(STREAM)) + data(n, message(b"")) for n in (1, 3, 5))
        self.assertRaises(ZeroDivisionError, self.send_frames, piece)
        self.server.check_timeouts(1.0)
        self.server.connection_lost()
        self.assert_no_call_state()
