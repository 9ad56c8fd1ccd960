"""
The in-process calls that wait for their member to start.

They wait here, and not in the member, because the member would refuse a watch while it queues a put.  The
watch would then miss the puts that the program made after it.
"""

from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Protocol

from google.protobuf.message import Message
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.errors import Code, TimeoutError
from twistedetcd.protocols.grpc.calls import Method
from twistedetcd.util.timer import Timer

WATCH_PATH = "/etcdserverpb.Watch/Watch"
_SERVICES_ABOUT_MEMBER = ("Maintenance", "Cluster", "Inspect", "Health")

type Methods = Mapping[bytes, Method]
type Begin = Callable[[Method], None]


class HeldCall(Protocol):
    """A unary call, or the member's side of a stream."""

    def fail(self, code: Code, message: str) -> None:
        """End the call with a status."""

    def abort(self, failure: Failure) -> None:
        """End the call with any exception."""


def is_local_call(path: str, request: Message | None) -> bool:
    """
    Return whether a call is a serializable read, or belongs to a service for operators, as Status does.

    Such a call need not keep its place among the others, and can show why a start waits.
    """
    service = path.rpartition(".")[2].partition("/")[0]
    return service in _SERVICES_ABOUT_MEMBER or getattr(request, "serializable", False)


class HeldCalls:
    """
    The calls of one client that have not reached the member yet, in order.

    Args:
        timeout_seconds: A call fails once it has waited this long.  A watch does not, because it would only
            reconnect, and lose its place.
        get_local_methods: Returns the member's methods, if the member may already serve an `is_local_call`.
    """

    def __init__(
        self, clock: IReactorTime, timeout_seconds: float, get_local_methods: Callable[[], Methods | None]
    ) -> None:
        self._clock = clock
        self._timeout_seconds = timeout_seconds
        self._get_local_methods = get_local_methods
        self._calls: OrderedDict[HeldCall, tuple[str, Begin, Timer]] = OrderedDict()

    def add(self, call: HeldCall, path: str, request: Message | None, begin: Begin) -> None:
        """Pass a call's method to ``begin``: now if the member can serve the call, or else in `release`."""
        if is_local_call(path, request) and (methods := self._get_local_methods()) is not None:
            _begin_call(call, begin, methods[path.encode()])
            return
        timer = Timer(self._clock)
        self._calls[call] = path, begin, timer
        if path != WATCH_PATH:
            timer.start(self._timeout_seconds, self._time_out, call)

    def _time_out(self, call: HeldCall) -> None:
        self.discard(call)
        call.fail(TimeoutError.code, TimeoutError.message)

    def discard(self, call: HeldCall) -> None:
        """Forget a call that has ended, if it is held."""
        if call in self._calls:
            _, _, timer = self._calls.pop(call)
            timer.stop()

    def release(self, methods: Methods) -> None:
        """Begin the calls in order.  A call that a callback adds meanwhile follows them."""
        while self._calls:
            call, (path, begin, timer) = self._calls.popitem(last=False)
            timer.stop()
            _begin_call(call, begin, methods[path.encode()])


def _begin_call(call: HeldCall, begin: Begin, method: Method) -> None:
    try:
        begin(method)
    except Exception:  # An interceptor's error is for the caller, and must not fail the start.
        call.abort(Failure())
