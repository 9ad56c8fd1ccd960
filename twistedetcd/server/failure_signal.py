"""Carries a fatal error from a member's components to the member, which is built after them."""

from collections.abc import Callable

from twisted.python.failure import Failure


class FailureSignal:
    """Passes each failure that it is called with to its ``listeners``."""

    def __init__(self) -> None:
        self.listeners: list[Callable[[Failure], None]] = []

    def __call__(self, failure: Failure) -> None:
        """Report a failure after which the member must stop."""
        assert self.listeners, "a component failed before its member was built"
        for listener in self.listeners:
            listener(failure)
