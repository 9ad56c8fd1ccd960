"""
Call wrappers for interceptors that measure or record calls.

Responses are sent from the apply loop, so an exception in an interceptor must not propagate to the sender.
"""

import weakref
from collections.abc import Callable, Sequence
from functools import partialmethod
from typing import Any

from google.protobuf.message import Message
from twisted.internet.interfaces import IReactorTime

from twistedetcd.errors import Code
from twistedetcd.protocols.grpc import Method, Receiver
from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.util.logger import Logger

_log = Logger()

type CompletionCallback = Callable[[Code, bytes], None]
"""Called once when a call ends, with its status and, if unary, the start of its response."""


def call_observer_safely(observer: Callable[..., object], *arguments: Any) -> None:
    """Call an observer of a call; if it raises, log the exception and continue."""
    try:
        observer(*arguments)
    except Exception:
        _log.failure("call interceptor failed; the call continues")


def report_rejection(call: ServerCall, request: Message, code: Code) -> None:
    """Notify a stream's interceptors of a rejected request that the stream's final status will not show."""
    if isinstance(call, _CallProxy):
        call.on_rejection(request, code)


class _CallProxy:
    """Forwards attributes to a call, including those that handlers set."""

    def __init__(self, call: ServerCall) -> None:
        self._call = call

    def __getattr__(self, name: str) -> Any:
        return getattr(self._call, name)

    def on_rejection(self, request: Message, code: Code) -> None:
        """Pass a `report_rejection` on to the next interceptor."""
        report_rejection(self._call, request, code)

    @property
    def again(self) -> Callable[[], object] | None:
        return self._call.again

    @again.setter
    def again(self, retry: Callable[[], object]) -> None:
        self._call.again = retry

    @property
    def on_cancelled(self) -> Callable[[], None] | None:
        return self._call.on_cancelled

    @on_cancelled.setter
    def on_cancelled(self, callback: Callable[[], None]) -> None:
        self._call.on_cancelled = callback


class EndingCall(_CallProxy):
    """
    A gRPC call wrapper that invokes a callback when the call ends.

    Args:
        call: The call.
        ended: Called once with the status code and the start of a unary response.  If it raises,
            the exception is logged and the response is still sent.
        whole: Whether ``ended`` needs all of a response that is sent in parts.
        rejected: Called with the request and the status code of each `report_rejection`.
    """

    def __init__(
        self,
        call: ServerCall,
        ended: CompletionCallback,
        whole: bool = False,
        rejected: Callable[[Message, Code], None] | None = None,
    ) -> None:
        super().__init__(call)
        self._needs_whole_response = whole
        self._on_ended: CompletionCallback | None = ended
        self._rejected = rejected

    def on_rejection(self, request: Message, code: Code) -> None:
        if self._rejected is not None:
            call_observer_safely(self._rejected, request, code)
        super().on_rejection(request, code)

    def end(self, code: Code, answer: bytes = b"") -> None:
        """Report the call's completion, at most once."""
        ended, self._on_ended = self._on_ended, None
        if ended is not None:
            call_observer_safely(ended, code, answer)

    def reply(self, message: bytes) -> None:
        self.end(Code.OK, message)
        self._call.reply(message)

    def reply_in_parts(self, parts: Sequence[bytes]) -> None:
        self.end(Code.OK, b"".join(parts) if self._needs_whole_response else parts[0])
        self._call.reply_in_parts(parts)

    def finish(self, *trailers: Any) -> None:
        self.end(Code.OK)
        self._call.finish(*trailers)

    def fail(self, code: Code, message: str, *more: Any) -> None:
        self.end(code)
        self._call.fail(code, message, *more)


class ObservingReceiver:
    """A stream receiver that reports cancellation to ``call`` and each request message to ``on_request``."""

    def __init__(
        self, receiver: Receiver, call: EndingCall, on_request: Callable[[bytes], None] | None = None
    ) -> None:
        self._wrapped_receiver = receiver
        self._call = call
        self._on_request = on_request
        self.half_closed = receiver.half_closed
        self.writable = receiver.writable

    def message_received(self, message: bytes) -> None:
        """Pass a request message to the observer, if any, and then to the wrapped receiver."""
        if self._on_request is not None:
            call_observer_safely(self._on_request, message)
        self._wrapped_receiver.message_received(message)

    def cancelled(self) -> None:
        """Record the call as cancelled and notify the wrapped receiver."""
        self._call.end(Code.CANCELLED)
        self._wrapped_receiver.cancelled()


def _no_receiver() -> None:
    """Stand in for the weak reference of a unary call, which has no receiver."""


class _NonRaisingCall(_CallProxy):
    """
    A call whose response methods do not raise, whatever an interceptor has wrapped it in.

    A wrapper that raises is not bypassed, since its purpose may be to filter responses: the call fails.
    """

    def __init__(self, call: ServerCall, clock: IReactorTime) -> None:
        super().__init__(call)
        self._clock = clock
        self.stream_receiver: Callable[[], Receiver | None] = _no_receiver
        """A weak reference, because the receiver refers to this call."""

    def _forward_without_raising(self, name: str, *arguments: Any) -> Any:
        try:
            return getattr(self._call, name)(*arguments)
        except Exception:
            _log.failure("call interceptor failed while sending a response; failing the call")
            receiver = self.stream_receiver()  # first, because a failed call releases it
            call_observer_safely(self._call.fail, Code.INTERNAL, "internal error")
            if receiver is not None:
                self._clock.callLater(0, receiver.cancelled)  # it is in the middle of sending
            return 0

    reply = partialmethod(_forward_without_raising, "reply")
    reply_in_parts = partialmethod(_forward_without_raising, "reply_in_parts")
    send = partialmethod(_forward_without_raising, "send")
    send_prefixed = partialmethod(_forward_without_raising, "send_prefixed")
    finish = partialmethod(_forward_without_raising, "finish")
    fail = partialmethod(_forward_without_raising, "fail")


def shield_handler_from_wrappers(served: Method, clock: IReactorTime) -> Method:
    """Protect a method's handler from exceptions in the call wrappers of the interceptors around it."""

    def unary(call: ServerCall, raw: bytes) -> None:
        proxy: Any = _NonRaisingCall(call, clock)
        served.unary(proxy, raw)  # type: ignore[misc]

    def stream(call: ServerCall) -> Receiver:
        proxy: Any = _NonRaisingCall(call, clock)
        receiver = served.stream(proxy)  # type: ignore[misc]
        try:
            proxy.stream_receiver = weakref.ref(receiver)
        except TypeError:  # its class has slots
            proxy.stream_receiver = lambda: receiver
        return receiver

    return Method(unary=unary) if served.unary is not None else Method(stream=stream)
