"""Keeps a recent result of a blocking measurement, for warning sources, which must not block."""

from collections.abc import Callable

from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.interfaces import RunInThread
from twistedetcd.util.logger import Logger
from twistedetcd.util.timer import Timer

SAMPLE_SECONDS = 30.0


class Sampler[Result]:
    """
    Calls ``measure`` once when it is built, and then at every interval in a thread.

    Args:
        overdue_result: Replaces the last result once a measurement has taken a whole interval.  A figure
            needs one, or a mount that hangs would make the old figure look current.

    Attributes:
        latest: The last result.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        run_in_worker: RunInThread,
        measure: Callable[[], Result],
        overdue_result: Result | None = None,
    ) -> None:
        self._run_in_worker, self._measure = run_in_worker, measure
        self._overdue_result = overdue_result
        self._timer = Timer(clock)
        self._is_measuring = False
        self.latest = measure()

    def start(self) -> None:
        """Measure at every interval."""
        self._timer.repeat(SAMPLE_SECONDS, self._sample)

    def stop(self) -> None:
        self._timer.stop()

    def _sample(self) -> None:
        if not self._is_measuring:  # A mount that hangs must not take all worker threads.
            self._is_measuring = True
            self._run_in_worker(self._measure).addBoth(self._on_measured)
        elif self._overdue_result is not None:
            self.latest = self._overdue_result

    def _on_measured(self, result: Result | Failure) -> None:
        self._is_measuring = False
        if isinstance(result, Failure):
            self._log.failure("a measurement for the warnings failed unexpectedly", result)
        else:
            self.latest = result
