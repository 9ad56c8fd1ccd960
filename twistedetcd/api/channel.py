"""
The in-process channel to an embedded member: the gRPC methods without a network.

Application callbacks run on the member's reactor and must not block.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from google.protobuf.message import Message
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedetcd.api.calls import AdaptedCall, CallMetadata
from twistedetcd.api.inprocess import UnaryCall
from twistedetcd.apply.request import PUT
from twistedetcd.auth.store import ROOT
from twistedetcd.errors import Code, EtcdError, StoppedError
from twistedetcd.interfaces import IChannel, IOpenCall
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.rpc_pb2 import PutRequest
from twistedetcd.pb.services import METHODS
from twistedetcd.protocols.grpc.calls import Method, Request
from twistedetcd.server.member import EtcdServer

_parse_record = KeyValue.FromString
TOO_LATE = "context deadline exceeded"


_NOTHING = Method(unary=lambda call, message: None)


class _Queue:
    """Responses that wait for `IOpenCall.resume`."""

    def __init__(self) -> None:
        self.messages: deque[bytes] = deque()
        self.bytes = 0


class _Direct(Deferred[Any]):
    """
    The Deferred of an in-process get or put that bypasses the gRPC handlers.

    ``InProcessChannel`` assigns ``channel`` after construction, to save a constructor call.
    """

    channel: InProcessChannel

    def reply(self, message: bytes) -> None:
        """Fire with the store's current revision, which is the revision of the put just applied."""
        self.channel.waiting.pop(self, None)
        if not self.called:
            self.callback(self.channel.member.store.revision)  # type: ignore[union-attr]

    def fail(self, code: Code, message: str, *more: object) -> None:
        self.channel.waiting.pop(self, None)
        if not self.called:
            self.errback(EtcdError.told(code, message))

    def end(self) -> None:
        """Fail the call because the channel is closed."""
        if not self.called:
            self.errback(StoppedError())


class _StreamCall(AdaptedCall):
    """The server side of an in-process streaming call; passes each response to ``take``."""

    queue: _Queue | None = None

    def __init__(self, request: Request, take: Callable[[bytes], None]) -> None:
        self.request = request
        self._take = take
        self._ending: Callable[[], None] | None = None
        self.ended: Deferred[None] = Deferred(self.abandon)

    def send(self, message: bytes) -> int:
        if self.done:
            return 0
        if self.queue is not None:
            self.queue.messages.append(message)
            self.queue.bytes += len(message)
            return self.queue.bytes
        self._deliver(message)
        return 0

    def _deliver(self, message: bytes) -> None:
        try:
            self._take(message)
        except Exception:  # application errors must not reach the member
            self.end(Failure())

    def finish(self, trailers: object = ()) -> None:
        self._finish(None)

    def fail(self, code: Code, message: str, *more: object) -> None:
        self._finish(Failure(EtcdError.told(code, message)))

    def _finish(self, outcome: Failure | None) -> None:
        """End the call once the queued responses are delivered."""
        if not self.done:
            self.done = True
            if self.queue is not None and self.queue.messages:
                self._ending = partial(self.ended.callback, outcome)
            else:
                self.ended.callback(outcome)

    def drain(self) -> None:
        """Deliver the queued responses."""
        queue, self.queue = self.queue, None
        while queue is not None and queue.messages and self.queue is None and not self.ended.called:
            self._deliver(queue.messages.popleft())
        if self.ended.called:
            return
        if self.queue is not None and queue is not None:
            # Paused again during delivery: keep the responses in order.
            left = [*queue.messages, *self.queue.messages]
            self.queue.messages = deque(left)
            self.queue.bytes = sum(map(len, left))
        elif self._ending is not None:
            self._ending()
        elif self.receiver is not None:
            self.receiver.writable()

    def end(self, failure: Failure) -> None:
        """Abort the call with a failure."""
        if not self.ended.called:
            self.abandon()
            self.ended.errback(failure)


@implementer(IOpenCall)
class _OpenCall:
    """The client side of an in-process streaming call."""

    def __init__(self, served: _StreamCall, method: Method) -> None:
        self._served = served
        self._method = method
        self.ended = served.ended
        if method.stream is not None:
            served.receiver = method.stream(served)

    def send(self, request: Message, lasts: bool = False) -> None:
        served: Any = self._served
        if served.done:
            return
        if self._method.unary is not None:
            self._method.unary(served, request.SerializeToString())
            return
        served.receiver.message_received(request.SerializeToString())
        if not lasts and not served.done:
            served.receiver.half_closed()

    def pause(self) -> None:
        self._served.queue = self._served.queue or _Queue()

    def resume(self) -> None:
        self._served.drain()


@implementer(IChannel)
class InProcessChannel:
    """
    A client channel that calls a member's gRPC methods directly.

    Args:
        methods: The gRPC methods, by path.
        clock: Schedules timeouts.
        user: The user whose permissions apply. No password is needed: the process can read the data files.
        member: Enables the `get` and `put` fast paths. Omit it if there are interceptors.

    Attributes:
        waiting: The unary calls in flight.
    """

    def __init__(
        self,
        methods: Mapping[bytes, Method],
        clock: IReactorTime,
        user: str = ROOT,
        member: EtcdServer | None = None,
    ) -> None:
        self.member = member
        self._known = {
            path: (known.response.FromString, methods[path.encode()]) for path, known in METHODS.items()
        }
        self._clock = clock
        self._request = Request(None, None, b"identity", (), None, CallMetadata(False, False, user=user))
        self.waiting: dict[UnaryCall | _Direct, None] = {}
        self._open: dict[_StreamCall, None] = {}
        self.closed = False

    def _begin(self, path: str, take: Callable[[bytes], None]) -> _OpenCall:
        served = _StreamCall(self._request, take)
        self._open[served] = None
        served.ended.addBoth(self._forget, served)
        if self.closed:
            served.end(Failure(StoppedError()))
            return _OpenCall(served, _NOTHING)
        return _OpenCall(served, self._known[path][1])

    def _forget(self, result: Any, served: _StreamCall) -> Any:
        self._open.pop(served, None)
        return result

    def call(self, path: str, request: Message, seconds: float | None = None) -> Deferred[Any]:
        """Make an in-process RPC and return a Deferred that fires with its response."""
        parse, method = self._known[path]
        answer: Deferred[Any]
        if method.unary is not None and not self.closed:
            answer = call = UnaryCall(self._request, parse, self.answer, self._abandoned)
            method.unary(call, request.SerializeToString())
            self.waiting[call] = None
        else:
            found: list[bytes] = []
            waiting = self._begin(path, found.append)
            waiting.send(request)
            answer = waiting.ended.addCallback(lambda _: parse(found[0]))
        return answer if seconds is None else answer.addTimeout(seconds, self._clock, _too_late)

    def answer(self, call: UnaryCall | _Direct, result: Any) -> None:
        """Deliver a call's result, delaying a synchronous one so that loops cannot starve the reactor."""
        if call in self.waiting:
            del self.waiting[call]
            call.callback(result)
        else:
            self._clock.callLater(0, self._answer_late, call, result)

    def _abandoned(self, call: UnaryCall) -> None:
        self.waiting.pop(call, None)

    def _answer_late(self, call: UnaryCall | _Direct, result: Any) -> None:
        self.waiting.pop(call, None)
        if not call.called:
            call.callback(result)

    def get(self, key: bytes) -> Deferred[KeyValue | None] | None:
        """
        Read a key, or return ``None`` if this fast path is unavailable.

        The result and its scheduling match those of Range, at half the cost.
        """
        member = self.member
        if member is None or member.auth.enabled or self.closed or not key:
            return None
        found = _Direct()
        found.channel = self
        try:
            member.read(self._found, found, key)
        except EtcdError as error:
            self.answer(found, Failure(error))
        self.waiting[found] = None
        return found

    def put(self, key: bytes, value: bytes, lease: int) -> Deferred[int] | None:
        """Put a key and fire with its revision, or return ``None`` if this fast path is unavailable."""
        member = self.member
        if member is None or member.auth.enabled or self.closed or not key:
            return None
        request = PutRequest(key=key, value=value, lease=lease)
        done = _Direct()
        done.channel = self
        try:
            member.propose(PUT, request.SerializeToString(), request, done)
        except EtcdError as error:
            self.answer(done, Failure(error))
        self.waiting[done] = None
        return done

    def _found(self, found: _Direct, key: bytes) -> None:
        self.waiting.pop(found, None)
        if not found.called:
            assert self.member is not None, "the channel must be attached to a member"
            record = self.member.store.get(key)
            found.callback(None if record is None else _parse_record(record))

    def open(self, path: str, received: Callable[[Any], None]) -> _OpenCall:
        """Open a streaming RPC that passes each response to ``received``."""
        parse, _ = self._known[path]
        return self._begin(path, lambda message: received(parse(message)))

    def close(self) -> Deferred[None]:
        """Close the channel and fail all calls in flight."""
        self.closed = True
        for served in list(self._open):
            served.end(Failure(StoppedError()))
        for answer in list(self.waiting):
            answer.end()
        return succeed(None)


def _too_late(result: object, seconds: float) -> Failure:
    return Failure(EtcdError.told(Code.DEADLINE_EXCEEDED, TOO_LATE))
