"""The gRPC server against grpcio, the reference client, over real sockets and with a test service."""

import threading
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from twisted.internet import reactor as installed_reactor
from twisted.internet.defer import Deferred, DeferredQueue, maybeDeferred
from twisted.internet.task import deferLater
from twisted.internet.threads import blockingCallFromThread, deferToThread
from twisted.trial.unittest import TestCase
from twisted.web.resource import Resource
from twisted.web.server import Site

from tests.tiers import extended
from twistedetcd.errors import Code
from twistedetcd.protocols.grpc.server import Call, Method
from twistedetcd.protocols.port import ClientPortFactory
from twistedetcd.protocols.turn import Turn

try:
    import grpc  # type: ignore[import-untyped]
except ImportError:
    grpc = None

reactor: Any = installed_reactor
MESSAGE_BYTES_MAX = 4 * 1024 * 1024
FLOOD = 200  # messages, too many for windows and sockets
LARGE = bytes(range(256)) * (3 * 4096)  # 3 MB
TIMEOUT_SECONDS = 10.0


class StreamHandler:
    """A receiver that joins, counts, echoes or floods messages, depending on ``kind``."""

    def __init__(self, call: Call, kind: str, blocked: threading.Event) -> None:
        self._call, self._kind, self.blocked = call, kind, blocked
        self._received: list[bytes] = []
        self.ended: Deferred[str] = Deferred()

    def message_received(self, message: bytes) -> None:
        self._received.append(message)
        if self._kind == "talk":
            self._call.send(message)

    def half_closed(self) -> None:
        if self._kind == "join":
            self._call.send(b"".join(self._received))
        elif self._kind == "flood":
            for _ in range(FLOOD):
                if self._call.send(bytes(100_000)):
                    self.blocked.set()
        elif self._kind == "count":
            for number in range(int(self._received[0])):
                self._call.send(b"%d" % number)
        self._call.finish()

    def cancelled(self) -> None:
        self.ended.callback("cancelled")

    def writable(self) -> None:
        pass


class GrpcioTests(TestCase):
    """All grpcio calls run in a thread."""

    if grpc is None:
        skip = "grpcio is not installed"

    def setUp(self) -> None:
        self.blocked = threading.Event()
        self.streams: list[StreamHandler] = []
        self.waiting_calls: list[Call] = []
        self.cancellations: DeferredQueue[None] = DeferredQueue()
        self.factory = ClientPortFactory(
            reactor,
            Turn(reactor),
            {
                b"/test.Echo/Echo": Method(unary=lambda call, body: call.reply(body)),
                b"/test.Echo/Token": Method(unary=self.token),
                b"/test.Echo/Fail": Method(unary=self.fail_with_status),
                b"/test.Echo/Wait": Method(unary=self.wait),
                b"/test.Echo/Metadata": Method(unary=self.metadata),
                **{
                    f"/test.Echo/{kind.capitalize()}".encode(): Method(stream=self.streaming(kind))
                    for kind in ("join", "count", "talk", "flood")
                },
            },
            Site(Resource()),
        )
        self.port: Any = reactor.listenTCP(0, self.factory, interface="127.0.0.1")

        self.addCleanup(self.stop_server)

    async def stop_server(self) -> None:
        """Stop listening, and wait until the server has seen every client disconnect."""
        await maybeDeferred(self.port.stopListening)
        while self.factory.connections or self.factory.sniffing_connections:
            await deferLater(reactor, 0.001)

    @staticmethod
    def token(call: Call, body: bytes) -> None:
        call.reply(call.request.metadata(body) or b"none")

    @staticmethod
    def fail_with_status(call: Call, body: bytes) -> None:
        call.fail(Code.FAILED_PRECONDITION, body.decode())

    @staticmethod
    def metadata(call: Call, body: bytes) -> None:
        """Echo the request's metadata, and send trailing metadata."""
        sent = [(b"got-bin", value) for value in call.request.binary_metadata(b"sent-bin")]
        call.set_metadata(sent)
        call.send(call.request.metadata(b"large") or b"")
        call.finish([(b"last-bin", b"\0\xff"), (b"last", b"words")])

    def wait(self, call: Call, body: bytes) -> None:
        self.waiting_calls.append(call)
        call.on_cancelled = lambda: self.cancellations.put(None)

    def streaming(self, kind: str) -> Callable[[Call], StreamHandler]:
        def begin(call: Call) -> StreamHandler:
            self.streams.append(StreamHandler(call, kind, self.blocked))
            return self.streams[-1]

        return begin

    async def with_channel(self, use_channel: Callable[[Any], Any], **options: Any) -> Any:
        """Call ``use_channel`` with a channel, in a thread, and return its result."""

        def in_thread() -> Any:
            limits = [("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1)]
            address = f"127.0.0.1:{self.port.getHost().port}"
            with grpc.insecure_channel(address, options=limits, **options) as channel:
                return use_channel(channel)

        return await deferToThread(in_thread)

    async def failure(self, use_channel: Callable[[Any], Any], **options: Any) -> tuple[Any, str]:
        """Return the status with which ``use_channel`` fails."""

        def caught(channel: Any) -> tuple[Any, str]:
            try:
                use_channel(channel)
            except grpc.RpcError as error:
                status: Any = error
                return status.code(), status.details()
            raise AssertionError("the call did not fail")

        found: tuple[Any, str] = await self.with_channel(caught, **options)
        return found

    async def test_sequential_and_concurrent_unary_calls_succeed(self) -> None:

        def calls(channel: Any) -> list[bytes]:
            echo = channel.unary_unary("/test.Echo/Echo")
            single = [echo(b"%d" % number, timeout=TIMEOUT_SECONDS) for number in range(20)]
            futures = [echo.future(b"%d" % number, timeout=TIMEOUT_SECONDS) for number in range(300)]
            return single + [future.result() for future in futures]

        expected = [b"%d" % number for number in (*range(20), *range(300))]
        self.assertEqual(expected, await self.with_channel(calls))

    async def test_message_larger_than_the_windows_round_trips(self) -> None:
        response = await self.with_channel(
            lambda channel: channel.unary_unary("/test.Echo/Echo")(LARGE, timeout=TIMEOUT_SECONDS)
        )
        self.assertEqual(LARGE, response)

    async def test_oversized_message_is_rejected_with_size_and_limit(self) -> None:
        self.assertEqual(
            (
                grpc.StatusCode.RESOURCE_EXHAUSTED,
                "grpc: received message larger than max (6291456 vs. 4194304)",
            ),
            await self.failure(lambda channel: channel.unary_unary("/test.Echo/Echo")(LARGE * 2)),
        )

    async def test_client_streaming_delivers_all_messages_in_order(self) -> None:
        parts = [b"%d," % number for number in range(500)]
        response = await self.with_channel(
            lambda channel: channel.stream_unary("/test.Echo/Join")(iter(parts), timeout=TIMEOUT_SECONDS)
        )
        self.assertEqual(b"".join(parts), response)

    @extended
    async def test_server_streaming_delivers_all_messages_in_order(self) -> None:
        responses = await self.with_channel(
            lambda channel: list(channel.unary_stream("/test.Echo/Count")(b"5000", timeout=TIMEOUT_SECONDS))
        )
        self.assertEqual([b"%d" % number for number in range(5000)], responses)

    async def test_bidirectional_stream_echoes_each_message_before_the_next(self) -> None:

        def conversation(channel: Any) -> list[bytes]:
            received: list[bytes] = []
            responded = threading.Semaphore(1)

            def requests() -> Iterator[bytes]:
                for message in (b"one", b"", LARGE, b"four"):
                    assert responded.acquire(timeout=TIMEOUT_SECONDS), "no answer"
                    yield message

            for response in channel.stream_stream("/test.Echo/Talk")(requests(), timeout=TIMEOUT_SECONDS):
                received.append(response)
                responded.release()
            return received

        self.assertEqual([b"one", b"", LARGE, b"four"], await self.with_channel(conversation))

    async def test_each_call_sees_its_own_metadata(self) -> None:

        def calls(channel: Any) -> list[bytes]:
            token = channel.unary_unary("/test.Echo/Token")
            found = [token(b"token")]
            for number in (1, 1, 2, 1, 2):
                found.append(token(b"token", metadata=[("token", f"value {number}"), ("other", "x" * 100)]))
            return found

        expected = [b"none", *(b"value %d" % number for number in (1, 1, 2, 1, 2))]
        self.assertEqual(expected, await self.with_channel(calls))

    async def test_binary_and_large_metadata_round_trip(self) -> None:
        values = [b"", b"\0", bytes(range(256)), b"\xff,\xfe"]
        large = "x" * 6000

        def call(channel: Any) -> tuple[Any, bytes, Any]:
            invoke = channel.unary_unary("/test.Echo/Metadata")
            metadata = [("sent-bin", value) for value in values] + [("large", large)]
            response, done = invoke.with_call(b"", metadata=metadata, timeout=TIMEOUT_SECONDS)
            return done.initial_metadata(), response, done.trailing_metadata()

        initial, response, trailing = await self.with_channel(call)
        self.assertEqual(values, [value for name, value in initial if name == "got-bin"])
        self.assertEqual(large.encode(), response)
        self.assertEqual({"last-bin": b"\0\xff", "last": "words"}, dict(trailing))

    @extended
    async def test_message_size_limit_is_exact_with_and_without_gzip(self) -> None:
        largest = MESSAGE_BYTES_MAX

        def echo(channel: Any, length: int) -> int:
            return len(channel.unary_unary("/test.Echo/Echo")(bytes(length), timeout=TIMEOUT_SECONDS))

        self.assertEqual(largest, await self.with_channel(lambda channel: echo(channel, largest)))
        self.assertEqual(
            (
                grpc.StatusCode.RESOURCE_EXHAUSTED,
                "grpc: received message larger than max (4194305 vs. 4194304)",
            ),
            await self.failure(lambda channel: echo(channel, largest + 1)),
        )
        gzip = grpc.Compression.Gzip
        self.assertEqual(
            largest, await self.with_channel(lambda channel: echo(channel, largest), compression=gzip)
        )
        code, text = await self.failure(lambda channel: echo(channel, largest + 1), compression=gzip)
        self.assertEqual(grpc.StatusCode.RESOURCE_EXHAUSTED, code)
        self.assertEqual("grpc: received message after decompression larger than max 4194304", text)

    async def test_stalled_reader_receives_all_messages_after_resuming(self) -> None:

        def read_slowly(channel: Any) -> int:
            responses = channel.unary_stream("/test.Echo/Flood")(b"", timeout=TIMEOUT_SECONDS)
            next(responses)
            self.blocked.wait(TIMEOUT_SECONDS)
            return 1 + sum(1 for _ in responses)

        self.assertEqual(FLOOD, await self.with_channel(read_slowly))

    async def test_drain_finishes_open_streams_and_new_calls_are_unavailable(self) -> None:

        def call_and_drain(channel: Any) -> tuple[list[bytes], Any]:
            hold = threading.Event()

            def requests() -> Iterator[bytes]:
                yield b"before"
                hold.wait(TIMEOUT_SECONDS)
                yield b"after"

            responses = channel.stream_stream("/test.Echo/Talk")(requests(), timeout=TIMEOUT_SECONDS)
            received = [next(responses)]
            blockingCallFromThread(reactor, self.drain)
            hold.set()
            received += list(responses)
            try:
                channel.unary_unary("/test.Echo/Echo")(b"", timeout=TIMEOUT_SECONDS)
            except grpc.RpcError as error:
                status: Any = error
                return received, status.code()
            return received, None

        received, code = await self.with_channel(call_and_drain)
        self.assertEqual([b"before", b"after"], received)
        self.assertEqual(grpc.StatusCode.UNAVAILABLE, code)

    async def drain(self) -> None:
        """Close the port, and send GOAWAY to the clients."""
        await self.port.stopListening()
        self.factory.drain()

    async def test_expired_deadline_cancels_the_server_side_call(self) -> None:

        def wait(timeout_seconds: float, channel: Any) -> None:
            channel.unary_unary("/test.Echo/Wait")(b"", timeout=timeout_seconds)

        # On a busy machine, a short deadline expires before the call has reached the server.
        timeout_seconds = 0.05
        while not self.waiting_calls:
            code, _ = await self.failure(partial(wait, timeout_seconds))
            self.assertEqual(grpc.StatusCode.DEADLINE_EXCEEDED, code)
            timeout_seconds *= 2
        await self.cancellations.get()

    async def test_client_cancellation_cancels_the_server_side_stream(self) -> None:

        def begin_and_cancel(channel: Any) -> bytes:
            hold = threading.Event()

            def requests() -> Iterator[bytes]:
                yield b"hello"
                hold.wait(TIMEOUT_SECONDS)

            call = channel.stream_stream("/test.Echo/Talk")(requests())
            first: bytes = next(call)
            call.cancel()
            hold.set()
            return first

        self.assertEqual(b"hello", await self.with_channel(begin_and_cancel))
        self.assertEqual("cancelled", await self.streams[0].ended)

    async def test_status_code_and_unicode_message_reach_the_client(self) -> None:
        for text in (
            "etcdserver: key not found",
            "100 % Gr\u00fc\u00dfe \u4e16\u754c\n\U0001f600",
            "x" * 3000,
        ):

            def invoke(channel: Any, body: bytes = text.encode()) -> None:
                channel.unary_unary("/test.Echo/Fail")(body, timeout=TIMEOUT_SECONDS)

            self.assertEqual((grpc.StatusCode.FAILED_PRECONDITION, text), await self.failure(invoke))

    async def test_unknown_method_or_service_is_unimplemented(self) -> None:
        for path, text in (
            ("/test.Echo/Nothing", "unknown method Nothing for service test.Echo"),
            ("/no.Such/Thing", "unknown service no.Such"),
        ):
            for kind in ("unary_unary", "unary_stream"):

                def invoke(channel: Any, path: str = path, kind: str = kind) -> None:
                    list(getattr(channel, kind)(path)(b"", timeout=TIMEOUT_SECONDS))

                self.assertEqual((grpc.StatusCode.UNIMPLEMENTED, text), await self.failure(invoke))

    async def test_gzip_compressed_requests_are_served(self) -> None:
        response = await self.with_channel(
            lambda channel: [
                channel.unary_unary("/test.Echo/Echo")(LARGE, timeout=TIMEOUT_SECONDS),
                *channel.unary_stream("/test.Echo/Count")(b"3", timeout=TIMEOUT_SECONDS),
            ],
            compression=grpc.Compression.Gzip,
        )
        self.assertEqual([LARGE, b"0", b"1", b"2"], response)
