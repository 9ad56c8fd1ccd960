"""Tracks when a starting member can serve clients, and logs what it is waiting for."""

from collections.abc import Callable

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.util.logger import Logger
from twistedetcd.util.timer import Timer

NOT_READY_WARNING_DELAY_SECONDS = 10.0
"""Delay before the first warning. It doubles, because receiving a large snapshot can take minutes."""


class Readiness:
    """
    Waits until a starting member can serve clients.

    Args:
        get_not_ready_reason: Returns why the member is not ready, or an empty string.

    Attributes:
        is_ready_or_failed: Whether startup has succeeded or failed.
        before_check: Called before each check, until then.
    """

    _log = Logger()

    def __init__(self, clock: IReactorTime, get_not_ready_reason: Callable[[], str]) -> None:
        self._get_not_ready_reason = get_not_ready_reason
        self._warning_delay_seconds = NOT_READY_WARNING_DELAY_SECONDS
        self._not_ready_warning_timer = Timer(clock)
        self._ready_deferred: Deferred[None] = Deferred()
        self.is_ready_or_failed = False
        self.before_check: list[Callable[[], None]] = []

    def wait(self) -> Deferred[None]:
        """Return a Deferred that fires once clients can be served, and log warnings until then."""
        if not self.is_ready_or_failed:
            self._not_ready_warning_timer.start(self._warning_delay_seconds, self._warn_not_ready)
        return self._ready_deferred

    def check(self) -> None:
        """Fire the Deferred from `wait` if the member has become ready."""
        if self.is_ready_or_failed:
            return
        for callback in self.before_check:
            callback()
        if not self.is_ready_or_failed and not self._get_not_ready_reason():
            self._mark_wait_finished()
            self._ready_deferred.callback(None)

    def fail(self, failure: Failure) -> None:
        """Fail the Deferred from `wait`, because the member is stopping."""
        self._mark_wait_finished()
        self._ready_deferred.errback(failure)

    def _mark_wait_finished(self) -> None:
        self.is_ready_or_failed = True
        self._not_ready_warning_timer.stop()

    def _warn_not_ready(self) -> None:
        self._log.warn("member is not ready to serve clients: {reason}", reason=self._get_not_ready_reason())
        self._warning_delay_seconds *= 2
        self._not_ready_warning_timer.start(self._warning_delay_seconds, self._warn_not_ready)
