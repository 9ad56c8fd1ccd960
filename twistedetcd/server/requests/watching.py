"""Background delivery of pending watch events."""

from collections.abc import Callable

from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.errors import StoppedError
from twistedetcd.mvcc.watch import Watches
from twistedetcd.server.scheduler import Scheduler


class WatchDriver:
    """Delivers watch events, one slice per reactor turn; calls ``on_fatal_error`` if a read fails."""

    def __init__(
        self, clock: IReactorTime, watches: Watches, on_fatal_error: Callable[[Failure], None]
    ) -> None:
        self._scheduler = Scheduler(clock)
        self._watches = watches
        self._on_fatal_error = on_fatal_error
        self._is_delivering_events = False
        watches.attach_scheduler(self.wake)

    def wake(self) -> None:
        """Start delivering pending events, unless delivery is in progress."""
        if not self._is_delivering_events:
            self._is_delivering_events = True
            self._scheduler.run(self._watches.work()).addCallbacks(
                self._on_delivery_finished, self._on_delivery_failed
            )

    def _on_delivery_finished(self, _: None) -> None:
        self._is_delivering_events = False

    def _on_delivery_failed(self, failure: Failure) -> None:
        if not failure.check(StoppedError):
            self._on_fatal_error(failure)

    def stop(self) -> None:
        """Stop delivering events; clients request the rest when they reconnect."""
        self._scheduler.stop()
