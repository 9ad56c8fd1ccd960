"""Background work that is repeated until it succeeds."""

from collections.abc import Callable, Coroutine
from math import inf
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from twistedetcd.errors import StoppedError
from twistedetcd.util.tracebacks import drop_traceback

FIRST_RETRY_SECONDS = 1.0


class RetryingJob:
    """Runs a coroutine function on each `start`, never twice at once, and backs off after failures."""

    def __init__(
        self,
        work: Callable[[], Coroutine[Any, Any, None]],
        on_failure: Callable[[Failure], None],
        now: Callable[[], float],
        backoff_seconds_max: float,
    ) -> None:
        self._work = work
        self._on_failure = on_failure
        self._now = now
        self._backoff_seconds_max = backoff_seconds_max
        self._backoff_seconds = self._start_time = 0.0
        self.next_attempt_time = -inf
        self.current_run: Deferred[None] | None = None

    @property
    def running_seconds(self) -> float:
        """How long the current run has lasted, or 0."""
        return 0.0 if self.current_run is None else self._now() - self._start_time

    @property
    def is_failing(self) -> bool:
        """Whether a run has failed since the last success or `reset_backoff`."""
        return self._backoff_seconds > 0

    def reset_backoff(self) -> None:
        """Forget the earlier failures, because the current run is making progress."""
        self._backoff_seconds = 0.0

    def start(self) -> None:
        """Begin a run, unless one is in progress or the backoff has not ended."""
        if self.current_run is None and self._now() >= self.next_attempt_time:
            self._start_time = self._now()
            # The run is recorded before the work begins, because the work may call `start` again.
            self.current_run = run = Deferred[None]()
            run.addCallback(lambda _: Deferred.fromCoroutine(self._work()))
            run.addBoth(self._on_finished).callback(None)

    def _on_finished(self, failure: Failure | None) -> None:
        self.current_run = None
        if failure is None:
            self._backoff_seconds = 0.0
        elif not failure.check(CancelledError, StoppedError):
            backoff_seconds = 2 * self._backoff_seconds if self.is_failing else FIRST_RETRY_SECONDS
            self._backoff_seconds = min(backoff_seconds, self._backoff_seconds_max)
            self.next_attempt_time = self._now() + self._backoff_seconds
            self._on_failure(failure)
            drop_traceback(failure)  # Its frames hold the work, such as an encoded segment.

    def cancel(self) -> None:
        """Cancel the current run.  `start` then does nothing until ``next_attempt_time`` is reset."""
        self.next_attempt_time = inf
        if self.current_run is not None:
            self.current_run.cancel()
