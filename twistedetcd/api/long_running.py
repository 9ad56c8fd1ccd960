"""
Long-running calls with a single request, such as Lock and Observe.

Most are unary to the client but are served as streams: a connection with a thousand pending unary calls is no
longer read, and its next message may be the Unlock that they wait for.

A client must not repeat a failed Lock or Campaign call with the same lease, because both calls would share
one key.  Suppose that the first call fails while it waits behind another candidate, and the deletion of its
key is delayed.  The second call gets the lock, with the same key.  Then the deletion takes effect, so the
next candidate gets the lock too.
"""

from collections.abc import Callable, Coroutine
from typing import Any

from google.protobuf.message import DecodeError
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from twistedetcd.api.calls import build_stream_method, is_remote
from twistedetcd.errors import Code, EtcdError
from twistedetcd.protocols.grpc import Method, Receiver
from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.server.member import EtcdServer
from twistedetcd.util.logger import Logger
from twistedetcd.util.tracebacks import drop_traceback, drop_traceback_if_cancelled

LongRunningHandler = Callable[["LongRunningCall", Any], Coroutine["Deferred[Any]", Any, "bytes | None"]]


class LongRunningCall:
    """
    Runs the handler of an RPC that may wait indefinitely, such as Lock, and handles its cancellation.

    ``rpc_handler`` returns the response, or ``None`` to keep the call open. Without ``keep_status_code``,
    errors are sent as UNKNOWN, as in etcd's Lock and Election services.

    Attributes:
        on_writable: Called when the send queue has drained.
        is_waiting: Returns whether the call waits for other clients. A graceful stop then ends it at once,
            instead of letting it finish.
    """

    _log = Logger()

    def __init__(
        self,
        member: EtcdServer,
        call: ServerCall,
        request_class: Any,
        rpc_handler: LongRunningHandler,
        needs_leader: bool,
        keep_status_code: bool,
    ) -> None:
        self._member = member
        self.call = call
        self._parse_request = request_class.FromString
        self._rpc_handler = rpc_handler
        self._keeps_error_status_code = keep_status_code
        self._has_received_request = False
        self._has_ended = False
        self._on_abandoned: Callable[[], None] = _do_nothing
        self._send_queue_drained: Deferred[None] | None = None
        self.on_writable: Callable[[], None] = _do_nothing
        self.is_waiting: Callable[[], bool] = _never
        member.streams.add(
            self.fail_with_error, "lasting", needs_leader, lambda: is_remote(call) and self.is_waiting()
        )

    @property
    def on_abandoned(self) -> Callable[[], None]:
        """Called when the call ends without a response; at once, if it is set after the call has ended."""
        return self._on_abandoned

    @on_abandoned.setter
    def on_abandoned(self, callback: Callable[[], None]) -> None:
        if self._has_ended:
            callback()
        else:
            self._on_abandoned = callback

    def cancel_if_abandoned(self, work: Deferred[Any]) -> None:
        """Cancel ``work`` if the call ends without a response. This replaces `on_abandoned`."""
        work.addErrback(drop_traceback_if_cancelled)
        self.on_abandoned = work.cancel

    def message_received(self, message: bytes) -> None:
        if self._has_received_request:
            self.fail(Code.INTERNAL, "grpc: this method takes one message, but the client sent more")
            return
        self._has_received_request = True
        try:
            request = self._parse_request(message)
        except DecodeError as error:
            self.fail(Code.INTERNAL, f"grpc: error unmarshalling request: {error}")
            return
        self.run_handler_coroutine(self._handle_request(request))

    async def _handle_request(self, request: Any) -> None:
        response = await self._rpc_handler(self, request)
        if response is not None and not self.call.done:
            self._release_handler()
            self.call.send(response)
            self.call.finish()

    def when_send_queue_drained(self) -> Deferred[None]:
        """Return a Deferred that fires when the send queue has drained, or is cancelled if the call ends."""
        self._send_queue_drained = Deferred()
        return self._send_queue_drained

    def run_handler_coroutine(self, work: Coroutine[Deferred[Any], Any, None]) -> None:
        """Run ``work`` for the client; if it fails, the call ends with the error."""
        Deferred.fromCoroutine(work).addErrback(self._on_handler_failure)

    def _on_handler_failure(self, failure: Failure) -> None:
        error = failure.value
        if isinstance(error, EtcdError):
            self.fail(error.code if self._keeps_error_status_code else Code.UNKNOWN, error.message)
        elif not isinstance(error, CancelledError):
            self._log.failure("request handler failed unexpectedly", failure)
            self.fail(Code.INTERNAL, "internal error")
            return  # log observers may keep the failure
        drop_traceback(failure)

    def finish(self) -> None:
        """End the call with status OK and no further response."""
        self.call.finish()
        self._abandon_handler()

    def fail(self, code: Code, message: str) -> None:
        """End the call with a status."""
        self.call.fail(code, message)
        self._abandon_handler()

    def fail_with_error(self, error: EtcdError) -> None:
        """End the call with the gRPC status for an error that the member raised."""
        self.fail(error.code, error.message)

    def half_closed(self) -> None:
        if not self._has_received_request:
            self.fail(Code.INTERNAL, "EOF")

    def cancelled(self) -> None:
        self._abandon_handler()

    def writable(self) -> None:
        drained, self._send_queue_drained = self._send_queue_drained, None
        if drained is not None and not drained.called:
            drained.callback(None)
        self.on_writable()

    def _abandon_handler(self) -> None:
        on_abandoned = self._on_abandoned
        self._release_handler()
        drained, self._send_queue_drained = self._send_queue_drained, None
        if drained is not None:
            drained.cancel()
        on_abandoned()

    def _release_handler(self) -> None:
        """Unregister the call, and drop the handler's callbacks, which refer to it."""
        self._has_ended = True
        self._member.streams.remove(self.fail_with_error)
        self._on_abandoned = self.on_writable = _do_nothing
        self.is_waiting = _never


def long_running(
    member: EtcdServer, request_class: Any, serve: LongRunningHandler, keep_status_code: bool = False
) -> Method:
    """Build a gRPC method that takes one request and may wait indefinitely, such as Lock or Observe."""

    def begin(call: ServerCall, needs_leader: bool) -> Receiver:
        return LongRunningCall(member, call, request_class, serve, needs_leader, keep_status_code)

    return build_stream_method(member, begin)


def _never() -> bool:
    return False


def _do_nothing() -> None:
    """Do nothing; a placeholder for a callback that has not been set."""
