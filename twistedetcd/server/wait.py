"""Waiters: the receivers of a request's outcome."""

from collections.abc import Callable
from typing import Protocol

from twisted.internet.defer import Deferred

from twistedetcd.errors import Code, EtcdError


class Rejectable(Protocol):
    """A waiter that can be notified when its request fails."""

    def fail(self, code: Code, message: str) -> None:
        """Handle the rejection of the request."""


class Waiter(Rejectable, Protocol):
    """Receives the outcome of a request: either `reply` or ``fail`` is called, once."""

    def reply(self, message: bytes) -> None:
        """Handle the encoded response."""


class ClientWaiter(Waiter, Protocol):
    """The `Waiter` of a write that may have to wait for its turn. Every client's call is one."""

    @property
    def done(self) -> bool:
        """Whether the call has ended. Before it has an outcome, this means that it was cancelled."""

    @property
    def connection(self) -> object:
        """The connection, among whose writes this one keeps its place."""


def cancellation_error() -> EtcdError:
    """Return the error that completes a cancelled call, which interceptors and channels keep until then."""
    return EtcdError.told(Code.CANCELLED, "context canceled")


class DeferredWaiter:
    """
    A `ClientWaiter` whose Deferred ``response`` fires with the encoded response or an `EtcdError`.

    Args:
        call: The call for which the request is made, if its cancellation applies to the request.
    """

    connection = None

    def __init__(self, call: ClientWaiter | None = None) -> None:
        self._call = call
        self.response: Deferred[bytes] = Deferred()

    @property
    def done(self) -> bool:
        """Whether the call has ended."""
        return self._call is not None and self._call.done

    def reply(self, message: bytes) -> None:
        """Fire ``response`` with the encoded response."""
        self.response.callback(message)

    def fail(self, code: Code, message: str) -> None:
        """Fail ``response`` with the corresponding `EtcdError`."""
        self.response.errback(EtcdError.told(code, message))


class CallbackWaiter:
    """A `ClientWaiter` that passes a response to ``reply`` and a failure to another waiter."""

    done = False

    def __init__(self, waiter: ClientWaiter, reply: Callable[[bytes], None]) -> None:
        self.reply = reply
        self.fail = waiter.fail
        self.connection = waiter.connection


class OutcomeWaiter:
    """A `Waiter` that calls ``on_reply()`` if a proposal succeeds, or ``fail(code, message)`` if not."""

    def __init__(self, on_reply: Callable[[], None], fail: Callable[[Code, str], None]) -> None:
        self._on_reply = on_reply
        self.fail = fail

    def reply(self, message: bytes) -> None:
        self._on_reply()
