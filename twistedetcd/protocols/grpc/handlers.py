"""
Convenience adapters that build gRPC methods from functions and async generators.

The etcd services use `Method` directly, to avoid a Deferred per call.
"""

from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import aclosing
from typing import Any, cast

from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.python.failure import Failure

from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.protocols.grpc.server import Call, Code, Method
from twistedetcd.protocols.http2.hpack import Header
from twistedetcd.util.logger import Logger
from twistedetcd.util.tracebacks import drop_traceback

__all__ = ["RequestDeserializer", "ResponseSerializer", "StatusError", "serialized", "streaming", "unary"]

REQUESTS_QUEUED_MAX = 16  # unconsumed requests at which the client is paused
RESPONSE_BYTES_QUEUED_MAX = 65536  # unsent bytes above which the handler is paused

RequestDeserializer = Callable[[bytes], Any]
ResponseSerializer = Callable[[Any], bytes]
_log = Logger()


class StatusError(Exception):
    """Raised by a handler to end its call with the given status code, message and trailing metadata."""

    def __init__(self, code: Code, message: str, trailers: Iterable[Header] = ()) -> None:
        super().__init__(message)
        self.code, self.message, self.trailers = code, message, tuple(trailers)


def serialized(message: Any) -> bytes:
    encoded: bytes = message.SerializeToString()
    return encoded


def unary(
    parse: RequestDeserializer, handle: Callable[[Any, Call], Any], serialize: ResponseSerializer = serialized
) -> Method:
    """
    Build a unary method.

    Args:
        parse: Decodes a request, for example ``HelloRequest.FromString``.
        handle: Takes the request and the `Call`; returns the response, a Deferred or a coroutine. It is
            cancelled if the client cancels or the deadline expires.
        serialize: Encodes a response.
    """

    def handle_unary_call(call: Call, raw: bytes) -> None:
        try:
            request = parse(raw)
        except Exception as error:  # whatever the message format raises
            call.fail(Code.INTERNAL, f"grpc: error unmarshalling request: {error}")
            return
        responding = maybeDeferred(handle, request, call)
        call.on_cancelled = responding.cancel
        responding.addCallback(lambda response: call.reply(serialize(response)))
        responding.addErrback(_fail_call_from_failure, call)

    # Application methods are served over gRPC only, so their calls are always `Call` objects.
    return Method(unary=cast("Callable[[ServerCall, bytes], None]", handle_unary_call))


def streaming(
    parse: RequestDeserializer,
    handle: Callable[[AsyncIterator[Any], Call], AsyncIterator[Any]],
    serialize: ResponseSerializer = serialized,
) -> Method:
    """
    Build a client-streaming, server-streaming or bidirectional method.

    Args:
        parse: Decodes a request.
        handle: Takes a request iterator and the `Call`; yields responses. Backpressure applies both ways.
        serialize: Encodes a response.
    """
    return Method(stream=lambda call: _AsyncGeneratorReceiver(cast(Call, call), parse, handle, serialize))


class _AsyncGeneratorReceiver:
    """Feeds a streaming call's requests to an async generator, and sends the responses that it yields."""

    def __init__(
        self,
        call: Call,
        deserialize_request: RequestDeserializer,
        handle: Callable[[AsyncIterator[Any], Call], AsyncIterator[Any]],
        serialize: ResponseSerializer,
    ) -> None:
        self._grpc_call = call
        self._deserialize_request = deserialize_request
        self._serialize_response = serialize
        self._queued_requests: deque[bytes] = deque()
        self._is_half_closed = False
        self._next_request_deferred: Deferred[None] | None = None
        self._send_queue_drained_deferred: Deferred[None] | None = None
        self._handler_task = Deferred.fromCoroutine(self._run_handler(handle))
        self._handler_task.addErrback(_fail_call_from_failure, call)

    def message_received(self, message: bytes) -> None:
        self._queued_requests.append(message)
        if len(self._queued_requests) >= REQUESTS_QUEUED_MAX:
            self._grpc_call.pause()
        self._wake_request_iterator()

    def half_closed(self) -> None:
        self._is_half_closed = True
        self._wake_request_iterator()

    def cancelled(self) -> None:
        self._queued_requests.clear()
        self._handler_task.cancel()

    def writable(self) -> None:
        waiter, self._send_queue_drained_deferred = self._send_queue_drained_deferred, None
        if waiter is not None:
            waiter.callback(None)

    def _wake_request_iterator(self) -> None:
        waiter, self._next_request_deferred = self._next_request_deferred, None
        if waiter is not None:
            waiter.callback(None)

    async def _iter_requests(self) -> AsyncIterator[Any]:
        """Yield the requests until the client ends them.  A paused client resumes once the queue is empty."""
        while self._queued_requests or not self._is_half_closed:
            if not self._queued_requests:
                self._grpc_call.resume()
                self._next_request_deferred = Deferred()
                await self._next_request_deferred
                continue
            raw = self._queued_requests.popleft()
            try:
                request = self._deserialize_request(raw)
            except Exception as error:
                raise StatusError(Code.INTERNAL, f"grpc: error unmarshalling request: {error}") from error
            yield request

    async def _run_handler(self, handle: Callable[[AsyncIterator[Any], Call], AsyncIterator[Any]]) -> None:
        responses: Any = handle(self._iter_requests(), self._grpc_call)
        async with aclosing(responses):
            async for response in responses:
                if self._grpc_call.send(self._serialize_response(response)) > RESPONSE_BYTES_QUEUED_MAX:
                    self._send_queue_drained_deferred = Deferred()
                    await self._send_queue_drained_deferred
        self._grpc_call.finish()


def _fail_call_from_failure(failure: Failure, call: Call) -> None:
    """End the call of a handler that raised."""
    error = failure.value
    if isinstance(error, StatusError):
        try:
            call.fail(error.code, error.message, trailers=error.trailers)
        except Exception:
            _log.failure(
                "cannot send the StatusError of the gRPC handler for {path!r}; it needs a Code, a str as "
                "its message, and trailers that are valid pairs of bytes",
                path=call.request.metadata(b":path"),
            )
            call.fail(Code.UNKNOWN, "internal error")
        drop_traceback(failure)
    elif call.done and failure.check(CancelledError):
        drop_traceback(failure)  # expected: the call was cancelled
    else:
        _log.failure("gRPC call handler failed unexpectedly", failure)
        call.fail(Code.UNKNOWN, "internal error")
