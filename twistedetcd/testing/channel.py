"""
Conformance suite for `IChannel`, the RPC transport of an `EtcdClient`.

Mix it into a trial test case and implement ``make`` and ``advance``::

    from twisted.trial.unittest import SynchronousTestCase
    from twistedetcd.testing.channel import ChannelKit

    class MyChannelTests(ChannelKit, SynchronousTestCase):
        def make(self, methods): ...
        def advance(self, seconds): ...

The suite supplies the server's RPC handlers and never sleeps.  It calls `ChannelKit.advance`, which must
advance the simulated clock and deliver pending bytes.  Endpoint failover, authentication and similar features
need separate tests.
"""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import CancelledError, Deferred
from zope.interface.verify import verifyObject

from twistedetcd.errors import (
    Code,
    CompactedError,
    EmptyKeyError,
    EtcdError,
    PermissionDeniedError,
    StoppedError,
)
from twistedetcd.interfaces import IChannel, IOpenCall
from twistedetcd.pb.rpc_pb2 import (
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    WatchRequest,
    WatchResponse,
)
from twistedetcd.pb.services import METHODS
from twistedetcd.protocols.grpc.calls import Method, ServerCall
from twistedetcd.testing.binary import BINARY

if TYPE_CHECKING:
    from twisted.trial.unittest import SynchronousTestCase as _TestCaseBase
else:
    _TestCaseBase = object  # keeps trial from collecting the suite itself

__all__ = [
    "BACKPRESSURE_FLOOD_BYTES",
    "CLOCK_STEP_SECONDS",
    "FLOOD_CHUNK_BYTES",
    "LARGE_MESSAGE_BYTES",
    "PUT_PATH",
    "RANGE_PATH",
    "RPC_TIMEOUT_SECONDS",
    "WAIT_TIMEOUT_SECONDS",
    "WATCH_PATH",
    "ChannelKit",
    "Served",
]

RANGE_PATH, PUT_PATH, WATCH_PATH = (
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.Watch/Watch",
)
CLOCK_STEP_SECONDS = 0.01
"""Simulated time between two polls of a condition."""
WAIT_TIMEOUT_SECONDS = 5.0
"""Simulated time after which waiting for a condition fails the test."""
RPC_TIMEOUT_SECONDS = 2.0
BACKPRESSURE_FLOOD_BYTES = 24 << 20
"""More data than a channel may buffer for a paused client."""
FLOOD_CHUNK_BYTES = 32 << 10
LARGE_MESSAGE_BYTES = 3 << 20
"""Larger than an HTTP/2 flow-control window, but within a member's message size limit."""


class Served:
    """
    The server side of one RPC; for streaming RPCs, also its `twistedetcd.protocols.grpc.calls.Receiver`.

    Attributes:
        path: The gRPC method path.
        call: The call object used to respond.
        requests: The requests received so far.
        is_complete: Whether the client has half-closed the stream.
        given_up: Number of cancellation notifications received.
        on_writable: Called when the send buffer has drained.
    """

    def __init__(self, path: str, call: ServerCall) -> None:
        self.path = path
        self.call = call
        self.requests: list[Any] = []
        self.is_complete = False
        self.given_up = 0
        self.on_writable: Callable[[], None] = lambda: None

    def message_received(self, message: bytes) -> None:
        self.requests.append(METHODS[self.path].request.FromString(message))

    def half_closed(self) -> None:
        self.is_complete = True

    def cancelled(self) -> None:
        self.given_up += 1

    def writable(self) -> None:
        self.on_writable()


class ChannelKit(_TestCaseBase):
    """
    Test case mixin that verifies an `IChannel` implementation.

    Attributes:
        channel: The channel under test.
        served: The RPCs that have reached the server.
    """

    def setUp(self) -> None:
        self.served: list[Served] = []
        self.channel = self.make({path.encode(): self._build_recording_rpc_method(path) for path in METHODS})

    def tearDown(self) -> None:
        self.wait_for(self.channel.close())

    # To be defined by your test case.

    def make(self, methods: Mapping[bytes, Method]) -> IChannel:
        """Return a new channel to a server that serves these methods."""
        raise NotImplementedError

    def advance(self, seconds: float) -> None:
        """Advance simulated time and deliver pending bytes."""
        raise NotImplementedError

    # Helpers.

    def _build_recording_rpc_method(self, path: str) -> Method:
        def unary(call: ServerCall, message: bytes) -> None:
            served = stream(call)
            served.message_received(message)
            served.half_closed()
            call.on_cancelled = served.cancelled

        def stream(call: ServerCall) -> Served:
            self.served.append(Served(path, call))
            return self.served[-1]

        streaming = METHODS[path].client_streaming or METHODS[path].server_streaming
        return Method(stream=stream) if streaming else Method(unary=unary)

    def until(self, so: Callable[[], object], what: str) -> None:
        """Advance time until the predicate ``so`` is true, or fail with a timeout that mentions ``what``."""
        passed = 0.0
        while not so():
            if passed > WAIT_TIMEOUT_SECONDS:
                self.fail(f"timed out waiting for {what}")
            self.advance(CLOCK_STEP_SECONDS)
            passed += CLOCK_STEP_SECONDS

    def wait_for(self, done: Deferred[Any]) -> Any:
        """Return the result of a Deferred, or raise its exception."""
        results: list[Any] = []
        done.addBoth(results.append)
        self.until(lambda: results, "a Deferred")
        if hasattr(results[0], "raiseException"):
            results[0].raiseException()
        return results[0]

    def failed(self, done: Deferred[Any], kind: type[Exception]) -> Any:
        """Assert that a Deferred fails with exactly the class ``kind``, and return the exception."""
        with self.assertRaises(kind) as caught:
            self.wait_for(done)
        self.assertIs(kind, type(caught.exception))
        return caught.exception

    def arrived(self, count: int = 1) -> Served:
        """Wait until ``count`` RPCs have reached the server, and return the last of them."""
        self.until(lambda: len(self.served) >= count, f"{count} calls")
        served = self.served[count - 1]
        if not METHODS[served.path].client_streaming:
            self.until(lambda: served.is_complete, "the request")
        return served

    def watch(self, received: Callable[[Any], None]) -> tuple[Any, Served]:
        """Open a Watch stream, send one request, and return the stream's client and server sides."""
        call = self.channel.open(WATCH_PATH, received)
        call.send(WatchRequest(), lasts=True)
        served = self.arrived()
        self.until(lambda: served.requests, "a request")
        return call, served

    # Unary RPCs.

    def test_contract(self) -> None:
        """The channel and its calls must provide their interfaces."""
        verifyObject(IChannel, self.channel)
        call, _ = self.watch(lambda response: None)
        verifyObject(IOpenCall, call)
        call.ended.addErrback(lambda failure: failure.trap(StoppedError))

    def test_answers(self) -> None:
        """Each call must get its own response, even if responses arrive out of order."""
        calls = [self.channel.call(RANGE_PATH, RangeRequest(key=b"%d" % number)) for number in range(3)]
        self.arrived(3)
        for served in reversed(self.served):
            [request] = served.requests
            served.call.reply(RangeResponse(count=int(request.key)).SerializeToString())
        self.assertEqual([0, 1, 2], [self.wait_for(call).count for call in calls])

    def test_large(self) -> None:
        """Requests and responses larger than the flow-control window must be delivered."""
        call = self.channel.call(PUT_PATH, PutRequest(value=bytes(LARGE_MESSAGE_BYTES)))
        served = self.arrived()
        self.assertEqual(LARGE_MESSAGE_BYTES, len(served.requests[0].value))
        served.call.reply(PutResponse(prev_kv={"value": bytes(2 * LARGE_MESSAGE_BYTES)}).SerializeToString())
        self.assertEqual(2 * LARGE_MESSAGE_BYTES, len(self.wait_for(call).prev_kv.value))

    def test_binary_data(self) -> None:
        """Keys, values and range ends are arbitrary bytes, in requests and in responses."""
        found = {"key": BINARY, "value": BINARY}
        exchanges = [
            (PUT_PATH, PutRequest(key=BINARY, value=BINARY), PutResponse(prev_kv=found)),
            (RANGE_PATH, RangeRequest(key=BINARY, range_end=BINARY * 2), RangeResponse(kvs=[found])),
        ]
        for count, (path, request, response) in enumerate(exchanges, 1):
            call = self.channel.call(path, request)
            served = self.arrived(count)
            self.assertEqual([request], served.requests)
            served.call.reply(response.SerializeToString())
            self.assertEqual(response, self.wait_for(call))

    def test_refusals(self) -> None:
        """An error must keep the server's status code and use the class that matches its text, if any."""
        kinds: list[type[EtcdError]] = [EmptyKeyError, CompactedError, PermissionDeniedError]
        errors = [(kind, kind.code, kind.message) for kind in kinds]
        errors.append((EtcdError, Code.FAILED_PRECONDITION, "100 % new"))
        for count, (kind, code, text) in enumerate(errors, 1):
            call = self.channel.call(PUT_PATH, PutRequest())
            self.arrived(count).call.fail(code, text)
            error = self.failed(call, kind)
            self.assertEqual((code, text), (error.code, str(error)))

    def test_given_up(self) -> None:
        """A cancelled call must fail immediately, and the server's handler must be notified."""
        call = self.channel.call(PUT_PATH, PutRequest())
        served = self.arrived()
        call.cancel()
        self.failureResultOf(call, CancelledError)
        self.until(lambda: served.given_up, "the cancellation")
        served.call.reply(b"")
        self.advance(1.0)
        self.assertEqual(1, served.given_up)

    def test_timeout(self) -> None:
        """A call with no response must fail at its deadline, and the server's handler must be notified."""
        call = self.channel.call(PUT_PATH, PutRequest(), RPC_TIMEOUT_SECONDS)
        served = self.arrived()
        self.advance(RPC_TIMEOUT_SECONDS / 2)
        self.assertNoResult(call)
        self.advance(RPC_TIMEOUT_SECONDS / 2 + CLOCK_STEP_SECONDS)
        error = self.failureResultOf(call, EtcdError).value
        self.assertIs(Code.DEADLINE_EXCEEDED, error.code)
        self.until(lambda: served.given_up, "the cancellation")

    # Streaming RPCs.

    def test_stream(self) -> None:
        """Requests and responses must arrive in order, each when it is sent, until the call ends."""
        responses: list[Any] = []
        call, served = self.watch(responses.append)
        for number in range(1, 4):
            served.call.send(WatchResponse(watch_id=number).SerializeToString())
            self.until(lambda: len(responses) == len(served.requests), "a response")
            call.send(WatchRequest(progress_request={}), lasts=number < 3)
            self.until(lambda: len(served.requests) == len(responses) + 1, "a request")
        self.assertEqual([1, 2, 3], [response.watch_id for response in responses])
        self.until(lambda: served.is_complete, "the end of the requests")
        self.assertNoResult(call.ended)
        served.call.finish()
        self.assertIsNone(self.wait_for(call.ended))
        call.send(WatchRequest())
        self.advance(1.0)
        self.assertEqual((4, 0), (len(served.requests), served.given_up))

    def test_stream_refused(self) -> None:
        """Responses sent before an error must be delivered before it."""
        responses: list[Any] = []
        call, served = self.watch(responses.append)
        served.call.send(WatchResponse().SerializeToString())
        served.call.fail(CompactedError.code, CompactedError.message)
        self.failed(call.ended, CompactedError)
        self.assertEqual(1, len(responses))

    def test_stream_given_up(self) -> None:
        """Cancelling a stream, even from its response callback, must end it and stop further responses."""
        responses: list[Any] = []

        def on_response(response: Any) -> None:
            responses.append(response)
            call.ended.cancel()

        call, served = self.watch(on_response)
        for _ in range(2):
            served.call.send(WatchResponse().SerializeToString())
        self.failed(call.ended, CancelledError)
        self.until(lambda: served.given_up, "the cancellation")
        self.assertEqual(1, len(responses))

    def test_application_fails(self) -> None:
        """An exception in the response callback must end that call only."""

        def on_response(response: Any) -> None:
            raise ZeroDivisionError

        call, served = self.watch(on_response)
        other = self.channel.call(RANGE_PATH, RangeRequest())
        self.arrived(2).call.reply(b"")
        served.call.send(WatchResponse().SerializeToString())
        self.failed(call.ended, ZeroDivisionError)
        self.until(lambda: served.given_up, "the cancellation")
        self.assertEqual(RangeResponse(), self.wait_for(other))

    def test_paused(self) -> None:
        """A paused stream must apply backpressure, and deliver every response in order once resumed."""
        responses: list[int] = []
        call, served = self.watch(lambda response: responses.append(response.watch_id))
        sent = 0

        def send_flood_responses() -> None:
            nonlocal sent
            while sent * FLOOD_CHUNK_BYTES < BACKPRESSURE_FLOOD_BYTES:
                sent += 1
                response = WatchResponse(watch_id=sent, cancel_reason="x" * FLOOD_CHUNK_BYTES)
                if served.call.send(response.SerializeToString()):
                    return  # the send buffer is full

        served.on_writable = send_flood_responses
        call.pause()
        send_flood_responses()
        self.advance(1.0)
        self.assertLess(sent * FLOOD_CHUNK_BYTES, BACKPRESSURE_FLOOD_BYTES)
        call.resume()
        self.until(lambda: len(responses) * FLOOD_CHUNK_BYTES >= BACKPRESSURE_FLOOD_BYTES, "all responses")
        self.assertEqual(list(range(1, sent + 1)), responses)
        call.ended.addErrback(lambda failure: failure.trap(StoppedError))

    def test_ended_while_paused(self) -> None:
        """Responses must be delivered before the end of the stream, even if it ends while paused."""
        responses: list[Any] = []
        call, served = self.watch(responses.append)
        call.pause()
        for _ in range(3):
            served.call.send(WatchResponse().SerializeToString())
        served.call.finish()
        self.advance(1.0)
        call.resume()
        self.wait_for(call.ended)
        self.assertEqual(3, len(responses))

    # Closing.

    def test_close(self) -> None:
        """Closing must fail in-flight and later calls with `StoppedError` and cancel their handlers."""
        self.assertFalse(self.channel.closed)
        watch, _ = self.watch(lambda response: None)
        call = self.channel.call(PUT_PATH, PutRequest())
        self.arrived(2)
        self.wait_for(self.channel.close())
        self.assertTrue(self.channel.closed)
        later = self.channel.call(PUT_PATH, PutRequest())
        for ended in (watch.ended, call, later, self.channel.open(WATCH_PATH, lambda response: None).ended):
            self.failureResultOf(ended, StoppedError)
        self.until(lambda: all(served.given_up for served in self.served), "the cancellations")
        self.assertEqual(2, len(self.served))
