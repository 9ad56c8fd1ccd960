"""Functions and async generators as gRPC methods, with plain text as the message format."""

from collections.abc import AsyncIterator
from typing import Any

from twisted.internet.defer import Deferred

from tests.garbage import stop_collector, take_cycles
from tests.protocols.client import data, headers, message, request, reset, window
from tests.protocols.client import settings as setting
from tests.protocols.grpc.grpccase import Case
from tests.tiers import extended
from twistedetcd.errors import Code
from twistedetcd.protocols.grpc.handlers import (
    REQUESTS_QUEUED_MAX,
    RESPONSE_BYTES_QUEUED_MAX,
    StatusError,
    streaming,
    unary,
)
from twistedetcd.protocols.grpc.server import Call
from twistedetcd.protocols.http2.framing import REQUEST_WINDOW_BYTES

CALL = b"/test.Text/Call"


class HandlerCase(Case):
    """One method at a time."""

    def serve(self, method: Any) -> None:
        self.server = self.connection({CALL: method})
        self.send_frames(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", setting())

    def flush(self) -> Any:
        """Flush the output and return the response on stream 1."""
        self.send_frames()
        return self.responses[1]


class UnaryTests(HandlerCase):
    """One request, one response."""

    def invoke(self, body: bytes = b"x") -> Any:
        return self.call(message(body), path=CALL)

    def test_return_value_becomes_the_response(self) -> None:
        self.serve(unary(bytes.decode, lambda text, call: text * 3, str.encode))
        self.assertEqual([b"xxx"], self.invoke().messages)

    def test_result_of_a_deferred_or_coroutine_becomes_the_response(self) -> None:
        waiting: list[Deferred[str]] = []

        def deferred(text: str, call: Call) -> Deferred[str]:
            waiting.append(Deferred())
            return waiting[-1]

        async def coroutine(text: str, call: Call) -> str:
            return text + await deferred(text, call)

        for handle, expected in ((deferred, b"y"), (coroutine, b"xy")):
            self.setUp()
            self.serve(unary(bytes.decode, handle, str.encode))
            self.assertEqual([], self.invoke().messages)
            waiting[-1].callback("y")
            self.assertEqual([expected], self.flush().messages)

    def test_status_error_is_sent_with_its_trailers(self) -> None:

        def handle(text: str, call: Call) -> str:
            raise StatusError(Code.NOT_FOUND, "no such text", [(b"hint", b"h"), (b"raw-bin", b"\xff\0")])

        self.serve(unary(bytes.decode, handle, str.encode))
        response = self.invoke()
        self.assert_status(Code.NOT_FOUND, "no such text", response)
        self.assertEqual((b"h", b"/wA"), (response.headers[0][b"hint"], response.headers[0][b"raw-bin"]))

    def test_status_error_that_cannot_be_sent_is_logged_and_still_ends_its_call(self) -> None:
        def respond(text, call):
            raise StatusError(*arguments)

        async def respond_to_each(texts, call):
            yield respond(await anext(texts), call)

        for arguments in (
            (Code.UNAVAILABLE, "busy", [("retry-after", "5")]),
            (Code.UNAVAILABLE, "busy", [(b"Retry After", b"5")]),
            (Code.NOT_FOUND, KeyError("thing")),
            ("NOT_FOUND", "no such thing"),
        ):
            for build, handle in ((unary, respond), (streaming, respond_to_each)):
                self.setUp()
                self.serve(build(bytes.decode, handle, str.encode))
                self.assert_status(Code.UNKNOWN, "internal error", self.invoke())
                self.assertEqual(1, len(self.flushLoggedErrors()), arguments)

    def test_unexpected_exception_is_logged_and_hidden_from_the_client(self) -> None:
        self.serve(unary(bytes.decode, lambda text, call: 1 // 0, str.encode))
        self.assert_status(Code.UNKNOWN, "internal error", self.invoke())
        self.assertEqual(1, len(self.flushLoggedErrors(ZeroDivisionError)))

    def test_unparsable_request_fails_with_grpc_go_error_message(self) -> None:
        self.serve(unary(bytes.decode, lambda text, call: text, str.encode))
        code, text = self.invoke(b"\xff").status
        self.assertEqual(Code.INTERNAL, code)
        self.assertTrue(text.startswith("grpc: error unmarshalling request: "), text)

    def test_stream_reset_cancels_the_handler_deferred(self) -> None:
        cancelled = []
        waiting: Deferred[str] = Deferred(lambda deferred: cancelled.append(1))
        self.serve(unary(bytes.decode, lambda text, call: waiting, str.encode))
        self.invoke()
        self.send_frames(reset(1))
        self.assertEqual([1], cancelled)
        self.assert_no_call_state()

    def test_handler_reads_request_metadata_and_sets_response_metadata(self) -> None:
        seen: list[Any] = []

        def handle(text: str, call: Call) -> str:
            seen.append((call.request.metadata(b"a"), call.request.binary_metadata(b"b-bin")))
            call.set_metadata([(b"c", b"d")])
            return text

        self.serve(unary(bytes.decode, handle, str.encode))
        response = self.call(
            message(b"x"), path=CALL, more=((b"a", b"1"), (b"b-bin", b"AAE,/w=="), (b"b-bin", b"Ag"))
        )
        self.assertEqual([(b"1", [b"\0\1", b"\xff", b"\2"])], seen)
        self.assertEqual((b"d", [b"x"]), (response.headers[0][b"c"], response.messages))

    def test_invalid_response_metadata_fails_the_call_and_is_logged(self) -> None:
        for name, value in (
            (b"Upper", b""),
            (b"grpc-status", b"0"),
            (b"te", b"x"),
            (b"a", b"\n"),
            (b"a", b"x" * 9000),
        ):
            self.setUp()
            self.serve(
                unary(
                    bytes.decode,
                    lambda text, call, pair=(name, value): call.set_metadata([pair]),
                    str.encode,
                )
            )
            self.assert_status(Code.UNKNOWN, "internal error", self.invoke())
            self.assertEqual(1, len(self.flushLoggedErrors(ValueError)))

    def test_setting_metadata_after_the_first_message_fails_the_call(self) -> None:
        self.serve(streaming(bytes.decode, set_metadata_too_late, str.encode))
        self.send_frames(headers(1, request(CALL)))
        self.assert_status(Code.UNKNOWN, "internal error", self.responses[1])
        self.assertEqual(1, len(self.flushLoggedErrors(ValueError)))


async def set_metadata_too_late(requests: AsyncIterator[str], call: Call) -> AsyncIterator[str]:
    yield "first"
    call.set_metadata([(b"a", b"b")])


class StreamingTests(HandlerCase):
    """Any number of requests and responses."""

    def begin(self, handle: Any) -> None:
        self.serve(streaming(bytes.decode, handle, str.encode))
        self.send_frames(headers(1, request(CALL)))

    def test_generator_receives_requests_and_yields_responses(self) -> None:

        async def handle(requests: AsyncIterator[str], call: Call) -> AsyncIterator[str]:
            async for text in requests:
                yield text * 2

        self.begin(handle)
        self.send_frames(data(1, message(b"a") + message(b"b"), end=False))
        self.assertEqual([b"aa", b"bb"], self.responses[1].messages)
        self.send_frames(data(1, b""))
        self.assertEqual((0, ""), self.responses[1].status)
        self.assert_no_call_state()

    def test_exception_ends_the_stream_after_earlier_responses(self) -> None:
        for error, status in (
            (StatusError(Code.ABORTED, "enough"), (Code.ABORTED, "enough")),
            (ZeroDivisionError(), (Code.UNKNOWN, "internal error")),
        ):

            async def handle(
                requests: AsyncIterator[str], call: Call, error: Exception = error
            ) -> AsyncIterator[str]:
                yield "one"
                raise error

            self.setUp()
            self.begin(handle)
            self.assertEqual([b"one"], self.responses[1].messages)
            self.assertEqual(status, self.responses[1].status)
        self.assertEqual(1, len(self.flushLoggedErrors(ZeroDivisionError)))

    def test_unparsable_request_ends_the_stream_with_internal(self) -> None:

        async def handle(requests: AsyncIterator[str], call: Call) -> AsyncIterator[str]:
            async for text in requests:
                yield text

        self.begin(handle)
        self.send_frames(data(1, message(b"\xff"), end=False))
        self.assertEqual(Code.INTERNAL, self.responses[1].status[0])

    def test_generator_is_paused_while_the_client_does_not_read(self) -> None:
        made = []

        async def handle(requests: AsyncIterator[str], call: Call) -> AsyncIterator[str]:
            for number in range(1000):
                made.append(number)
                yield "x" * 1000

        self.begin(handle)
        few = len(made)
        self.assertLess(few * 1000, 65_535 + RESPONSE_BYTES_QUEUED_MAX + 2000)
        self.send_frames(window(0, 1 << 24), window(1, 1 << 24))
        self.assertEqual(1000, len(made))
        self.assertEqual(1000, len(self.responses[1].messages))

    def test_client_window_stays_closed_until_the_handler_reads(self) -> None:
        resume: Deferred[None] = Deferred()

        async def handle(requests: AsyncIterator[str], call: Call) -> AsyncIterator[str]:
            await resume
            yield str([len(text) async for text in requests].count(10_000))

        self.begin(handle)
        stream = self.server.http2.streams[1]
        sent = 0
        while stream.receive_window > 10_005:
            self.send_frames(data(1, message(bytes(10_000)), end=False))
            sent += 1
        self.assertGreater(sent, REQUESTS_QUEUED_MAX)
        self.assertLess((sent - REQUESTS_QUEUED_MAX) * 10_005, REQUEST_WINDOW_BYTES + 1)
        resume.callback(None)
        self.send_frames()
        self.assertGreater(stream.receive_window, REQUEST_WINDOW_BYTES // 2)
        self.send_frames(data(1, b""))
        self.assertEqual([b"%d" % sent], self.responses[1].messages)

    def test_stream_reset_closes_the_generator(self) -> None:
        closed = []

        async def handle(requests: AsyncIterator[str], call: Call) -> AsyncIterator[str]:
            try:
                async for text in requests:
                    for _ in range(200):
                        yield text * 1000
            finally:
                closed.append(1)

        for sent_frames in ((), (data(1, message(b"x"), end=False),)):
            closed.clear()
            self.setUp()
            self.begin(handle)
            self.send_frames(*sent_frames)
            self.send_frames(reset(1))
            self.assertEqual([1], closed)
            self.assert_no_call_state()


@extended
class FreedOnCloseTests(HandlerCase):
    """Handlers that end, fail or are cancelled leave nothing to the cyclic garbage collector."""

    def test_ended_handlers_are_freed(self) -> None:
        async def respond(text: str, call: Call) -> str:
            if text == "wait":
                await Deferred()
            if text == "fail":
                raise StatusError(Code.NOT_FOUND, "no such text")
            return text

        async def respond_to_each(texts: AsyncIterator[str], call: Call) -> AsyncIterator[str]:
            async for text in texts:
                yield await respond(text, call)

        stop_collector(self)
        for build, handle in ((unary, respond), (streaming, respond_to_each)):
            for text in (b"echo", b"wait", b"fail"):
                self.setUp()
                self.serve(build(bytes.decode, handle, str.encode))
                self.call(message(text), path=CALL)
                self.send_frames(reset(1))
                self.assertEqual([], take_cycles(), (build, text))
