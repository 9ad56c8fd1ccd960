"""Waiters: the receivers of a request's outcome."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from twisted.internet.defer import Deferred

from twistedetcd.errors import Code, EtcdError


class Waiter(Protocol):
    """Gets the outcome of a request: one of these is called, once."""

    def reply(self, message: bytes) -> None:
        """The request was carried out; ``message`` is the encoded response."""

    def fail(self, code: Code, message: str) -> None:
        """The request was refused."""


class Reply:
    """
    A waiter for whoever awaits.

    Attributes:
        done: Fires with the encoded response, or with the refusal, an `EtcdError`.
    """

    def __init__(self) -> None:
        self.done: Deferred[bytes] = Deferred()

    def reply(self, message: bytes) -> None:
        """See `Waiter`."""
        self.done.callback(message)

    def fail(self, code: Code, message: str) -> None:
        """See `Waiter`."""
        self.done.errback(EtcdError.told(code, message))


class Callback:
    """
    A waiter that passes a successful reply on.

    Args:
        waiter: Hears of a failure.
        on_reply: Called with the encoded response instead.
    """

    def __init__(self, waiter: Waiter, on_reply: Callable[[bytes], None]) -> None:
        self.reply = on_reply
        self.fail = waiter.fail
