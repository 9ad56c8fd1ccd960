"""The child services that an application has added to its member."""

from typing import Any

from twisted.application.service import MultiService
from twisted.internet.defer import CancelledError, Deferred, DeferredList, maybeDeferred
from twisted.python.failure import Failure

from twistedetcd.util.logger import Logger


class ChildServices:
    """The children of one start.  Unlike `MultiService`, this stops only those that have started."""

    def __init__(self, service: MultiService, log: Logger) -> None:
        self._service = service
        self._log = log
        self._unstarted = list(service)
        self._is_stopped = False

    def start(self) -> None:
        """Start the children in order, until one raises or causes a `stop`."""
        while self._unstarted and not self._is_stopped:
            child = self._unstarted.pop(0)
            try:
                child.startService()
            except BaseException:
                if not child.running:  # Otherwise it has started in part, as a MultiService does.
                    self._unstarted.append(child)
                raise

    def stop(self) -> Deferred[Any]:
        """Stop the children in reverse order, and log their errors.  Fires when all have stopped."""
        self._is_stopped = True
        started = [child for child in self._service if child not in self._unstarted]
        stopping = [maybeDeferred(child.stopService) for child in reversed(started)]
        return DeferredList([stopped.addErrback(self._log_failure) for stopped in stopping])

    def _log_failure(self, failure: Failure) -> None:
        if not failure.check(CancelledError):
            self._log.failure("a child service failed to stop", failure)
