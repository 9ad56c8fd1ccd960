"""Runs blocking work on a backup target in a thread, and abandons it if the target stops responding."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import IO, TypeVar

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.backup.targets import Target
from twistedetcd.errors import StoppedError
from twistedetcd.startup.restore_environment import RestoreEnvironment
from twistedetcd.util.timer import Timer

STALLED_SECONDS_MAX = 60.0
"""Twice the time for which an S3 request waits for data, so that a retry can succeed."""
_ResultT = TypeVar("_ResultT")


class WatchedTarget:
    """
    A `Target` that shows another thread whether it makes progress.

    Attributes:
        step_count: Increases when a call begins and when it returns, so it is odd while the target works.
        is_abandoned: Makes `check` fail, and with it every call.
    """

    def __init__(self, environment: RestoreEnvironment) -> None:
        self._target, self._require_target = environment.target, environment.require_target
        self.step_count, self.is_abandoned = 0, False

    def check(self, fraction: float = 0.0) -> None:
        """Raise `StoppedError` if the work was abandoned.  It serves as a progress callback too."""
        if self.is_abandoned:
            raise StoppedError

    @contextmanager
    def _step(self) -> Iterator[None]:
        self.check()
        self.step_count += 1
        try:
            yield
        finally:
            self.step_count += 1
        self.check()

    def _iterate(self, begin: Callable[[], Iterator[_ResultT]]) -> Iterator[_ResultT]:
        with self._step():
            items = begin()
        while True:
            with self._step():
                item = next(items, None)
            if item is None:
                return
            yield item

    def require_target(self) -> None:
        """See `RestoreEnvironment.require_target`."""
        with self._step():
            self._require_target()

    def read(self, name: str, offset: int = 0) -> Iterator[bytes]:
        return self._iterate(lambda: self._target.read(name, offset))

    def names(self, directory: str, after: str = "", prefix: str = "") -> Iterator[str]:
        return self._iterate(lambda: self._target.names(directory, after, prefix))

    def write(self, name: str, content: IO[bytes]) -> None:
        with self._step():
            self._target.write(name, content)

    def delete(self, name: str) -> None:
        with self._step():
            self._target.delete(name)


class TargetWork:
    """
    One piece of work.

    Attributes:
        watched: The target without retries.
        target: What the work must use.
    """

    def __init__(self, clock: IReactorTime, environment: RestoreEnvironment) -> None:
        self._environment, self._timer = environment, Timer(clock)
        self.watched = WatchedTarget(environment)
        retrying = environment.with_retries(self.watched)
        self.target: Target = environment.keys.wrap(retrying) if environment.keys else retrying

    def run(
        self, work: Callable[[], _ResultT], seconds_max: float = STALLED_SECONDS_MAX
    ) -> Deferred[_ResultT]:
        """Return a cancellable result.  It fails with `OSError` if one call takes ``seconds_max``."""
        outcome: Deferred[_ResultT] = self._environment.run_in_thread(work)
        last_count, stalled_seconds = 0, 0

        def check_progress() -> None:
            nonlocal last_count, stalled_seconds
            count = self.watched.step_count
            stalled_seconds = stalled_seconds + 1 if count % 2 and count == last_count else 0
            last_count = count
            # Not `Timer.repeat`: the checks are counted as seconds, so none may come early.
            self._timer.start(1.0, check_progress)
            if stalled_seconds >= seconds_max:
                outcome.cancel()

        def finish(result: _ResultT | Failure) -> _ResultT | Failure:
            self._timer.stop()
            if isinstance(result, Failure) and result.check(CancelledError):
                self.watched.is_abandoned = True
                if stalled_seconds >= seconds_max:
                    raise OSError(errno.ETIMEDOUT, f"no response for {seconds_max:g} s")
            return result

        self._timer.start(1.0, check_progress)
        return outcome.addBoth(finish)
