"""
Long-running calls with a single request, such as Lock and Observe.

Most are unary to the client but are served as streams: a connection with a thousand pending unary calls is no
longer read, and its next message may be the Unlock that they wait for.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any

from google.protobuf.message import DecodeError
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.api.calls import NULL_RECEIVER, check_metadata, refuse
from twistedetcd.errors import Code, EtcdError
from twistedetcd.protocols.grpc import Method, Receiver
from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.server.member import EtcdServer

Serve = Callable[["LongRunningCall", Any], Coroutine["Deferred[Any]", Any, "bytes | None"]]


class LongRunningCall:
    """
    Runs the handler of an RPC that may wait indefinitely, such as Lock, and handles its cancellation.

    ``serve`` returns the response, or ``None`` to keep the call open. Without ``keep_code``, errors are sent
    as UNKNOWN, as in etcd's Lock and Election services.

    Attributes:
        on_gone: Called when the call ends without a response.
        on_writable: Called when the send queue has drained.
    """

    _log = Logger()

    def __init__(
        self,
        member: EtcdServer,
        call: ServerCall,
        request_class: Any,
        serve: Serve,
        needs_leader: bool,
        keep_code: bool,
    ) -> None:
        self._member = member
        self.call = call
        self._parse = request_class.FromString
        self._process = serve
        self._keep_code = keep_code
        self._begun = False
        self.on_gone: Callable[[], None] = _nothing
        self.on_writable: Callable[[], None] = _nothing
        member.streams.add(self.end, "lasting", needs_leader)

    def message_received(self, message: bytes) -> None:
        if self._begun:
            self.fail(Code.INTERNAL, "grpc: this method takes one message, but the client sent more")
            return
        self._begun = True
        try:
            request = self._parse(message)
        except DecodeError as error:
            self.fail(Code.INTERNAL, f"grpc: error unmarshalling request: {error}")
            return
        self.proceed(self._serve(request))

    async def _serve(self, request: Any) -> None:
        answer = await self._process(self, request)
        if answer is not None and not self.call.done:
            self._member.streams.remove(self.end)
            self.call.send(answer)
            self.call.finish()

    def drained(self) -> Deferred[None]:
        """Return a Deferred that fires when the send queue has drained."""
        drained: Deferred[None] = Deferred()
        self.on_writable = lambda: None if drained.called else drained.callback(None)
        return drained

    def proceed(self, work: Coroutine[Deferred[Any], Any, None]) -> None:
        """Run ``work`` for the client; if it fails, the call ends with the error."""
        Deferred.fromCoroutine(work).addErrback(self._failed)

    def _failed(self, failure: Failure) -> None:
        error = failure.value
        if isinstance(error, EtcdError):
            self.fail(error.code if self._keep_code else Code.UNKNOWN, error.message)
        elif not isinstance(error, CancelledError):
            self._log.failure("request handler failed unexpectedly", failure)
            self.fail(Code.INTERNAL, "internal error")

    def finish(self) -> None:
        """End the call with status OK and no further response."""
        self.call.finish()
        self._gone()

    def fail(self, code: Code, message: str) -> None:
        """End the call with a status."""
        self.call.fail(code, message)
        self._gone()

    def end(self, error: EtcdError) -> None:
        """End the call with the gRPC status for an error that the member raised."""
        self.fail(error.code, error.message)

    def half_closed(self) -> None:
        if not self._begun:
            self.fail(Code.INTERNAL, "EOF")

    def cancelled(self) -> None:
        self._gone()

    def writable(self) -> None:
        self.on_writable()

    def _gone(self) -> None:
        self._member.streams.remove(self.end)
        on_gone, self.on_gone = self.on_gone, _nothing
        on_gone()


def long_running(member: EtcdServer, request_class: Any, serve: Serve, keep_code: bool = False) -> Method:
    """Build a gRPC method that takes one request and may wait indefinitely, such as Lock or Observe."""

    def stream(call: ServerCall) -> Receiver:
        asked = call.request.terms
        try:
            if asked is not None:
                check_metadata(member, asked)
        except EtcdError as error:
            refuse(call, error)
            return NULL_RECEIVER
        needs_leader = asked is not None and asked.require_leader
        return LongRunningCall(member, call, request_class, serve, needs_leader, keep_code)

    return Method(stream=stream)


def _nothing() -> None:
    """Do nothing; a placeholder for a callback that has not been set."""
