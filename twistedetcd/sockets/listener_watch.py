"""Detection of a listener that the reactor has closed, which Twisted does not report to its owner."""

from collections.abc import Callable, Iterable, Mapping

from twisted.internet.interfaces import IListeningPort, IReactorTime
from twisted.python.failure import Failure

from twistedetcd.errors import MemberError
from twistedetcd.util.timer import Timer
from twistedetcd.util.twisted_private import was_port_stopped

POLL_INTERVAL_SECONDS = 0.5


class ClosedListenerMonitor:
    """
    Reports the first listener that closes without a call to its ``stopListening``.

    Args:
        clock: Schedules the checks.
        listeners: For each kind of listener, such as ``client``, a function that returns those in use.
        on_listener_closed: Stops the member.
    """

    def __init__(
        self,
        clock: IReactorTime,
        listeners: Mapping[str, Callable[[], Iterable[IListeningPort]]],
        on_listener_closed: Callable[[Failure], None],
    ) -> None:
        self._listener_getters_by_kind = listeners
        self._on_listener_closed = on_listener_closed
        self._poll_timer = Timer(clock)

    def start(self) -> None:
        self._poll_timer.repeat(POLL_INTERVAL_SECONDS, self._check_for_closed_listeners)

    def stop(self) -> None:
        self._poll_timer.stop()

    def _check_for_closed_listeners(self) -> None:
        for kind, ports in self._listener_getters_by_kind.items():
            if not all(getattr(port, "connected", True) or was_port_stopped(port) for port in ports()):
                self.stop()
                reason = f"a {kind} listener was closed unexpectedly; restart the member to reopen it"
                self._on_listener_closed(Failure(MemberError(reason)))
                return
