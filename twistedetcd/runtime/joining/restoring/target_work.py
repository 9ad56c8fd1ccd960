"""Runs blocking work on a backup target in a thread, and abandons it if the target stops responding."""

import errno
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from threading import Event
from typing import IO

from twisted.internet.defer import CancelledError, Deferred, fail
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.backup.targets import Target
from twistedetcd.errors import StoppedError
from twistedetcd.runtime.joining.restore_environment import RestoreEnvironment
from twistedetcd.util.timer import Timer

STALLED_SECONDS_MAX = 60.0
"""Twice the time for which an S3 request waits for data, so that a retry can succeed."""
HUNG_CALLS_MAX = 10
"""Each hung call blocks a thread.  Several are allowed, as a new mount can work while the old one hangs."""


class WatchedTarget:
    """
    A `Target` for a worker thread, which lets the reactor see whether a call hangs, and abandon the work.

    Attributes:
        step_count: Increases when a call begins and when it returns, so it is odd during a call.
        is_abandoned: Makes `check` raise, and with it every later call to the target.
        is_idle: Set while the worker cannot change local files: during a call to the target, and before and
            after the work.  Each `check` clears it.
    """

    def __init__(self, environment: RestoreEnvironment) -> None:
        self._target, self._require_target = environment.target, environment.require_target
        self.step_count, self.is_abandoned = 0, False
        self.is_idle = Event()
        self.is_idle.set()

    def check(self, fraction: float = 0.0) -> None:
        """Raise `StoppedError` if the work was abandoned.  ``fraction`` lets this be a progress callback."""
        self.is_idle.clear()  # Before the test, so that the reactor waits for us or we see its flag.
        if self.is_abandoned:
            raise StoppedError

    def is_in_call(self) -> bool:
        """Return whether a thread is waiting for the target."""
        return self.step_count % 2 == 1

    @contextmanager
    def _step(self) -> Iterator[None]:
        self.check()
        self.step_count += 1
        self.is_idle.set()
        try:
            yield
        finally:
            self.step_count += 1
        self.check()

    def _iterate[ResultT](self, begin: Callable[[], Iterator[ResultT]]) -> Iterator[ResultT]:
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
    One job on a backup target, such as a listing or a download, which runs in a thread of its own.

    Attributes:
        watched: The target without retries.
        target: The target with retries and encryption, through which the job reads and writes backups.
    """

    def __init__(self, clock: IReactorTime, environment: RestoreEnvironment) -> None:
        self._environment, self._timer = environment, Timer(clock)
        self._has_timed_out = False
        self.watched = WatchedTarget(environment)
        retrying = environment.with_retries(self.watched)
        self.target: Target = environment.keys.wrap(retrying) if environment.keys else retrying

    def run[ResultT](
        self, work: Callable[[], ResultT], seconds_max: float = STALLED_SECONDS_MAX
    ) -> Deferred[ResultT]:
        """Run ``work`` as a cancellable job.  Fails with `OSError` if a call hangs for ``seconds_max``."""
        hung_calls = self._environment.hung_calls
        hung_calls[:] = [is_in_call for is_in_call in hung_calls if is_in_call()]
        if len(hung_calls) >= HUNG_CALLS_MAX:
            reason = (
                f"no response to {len(hung_calls)} attempts; if the target works again, restart this member"
            )
            return fail(OSError(errno.ETIMEDOUT, reason))
        outcome: Deferred[ResultT] = self._environment.run_in_thread(partial(self._run_in_thread, work))
        self._timer.start(1.0, self._check_progress, outcome, seconds_max, 0, 0)
        return outcome.addBoth(self._finish, seconds_max)

    def _run_in_thread[ResultT](self, work: Callable[[], ResultT]) -> ResultT:
        try:
            return work()
        finally:
            self.watched.is_idle.set()

    def wait_for_local_work(self) -> None:
        """
        Block until work that has ended or was abandoned can change no more local files.

        Abandoned work stops at its next `WatchedTarget.check`.  This method does not wait for a call to the
        target, which may hang.  That is safe, because the work stops as soon as the call returns.
        """
        self.watched.is_idle.wait()

    def _check_progress[ResultT](
        self, outcome: Deferred[ResultT], seconds_max: float, last_count: int, stalled_seconds: int
    ) -> None:
        count = self.watched.step_count
        stalled_seconds = stalled_seconds + 1 if count % 2 and count == last_count else 0
        # Not `Timer.repeat`: the checks are counted as seconds, so none may come early.
        self._timer.start(1.0, self._check_progress, outcome, seconds_max, count, stalled_seconds)
        if stalled_seconds >= seconds_max:
            self._has_timed_out = True
            outcome.cancel()

    def _finish[ResultT](self, result: ResultT | Failure, seconds_max: float) -> ResultT | Failure:
        self._timer.stop()
        if isinstance(result, Failure) and result.check(CancelledError):
            self.watched.is_abandoned = True
            self._environment.hung_calls.append(self.watched.is_in_call)
            if self._has_timed_out:
                raise OSError(errno.ETIMEDOUT, f"no response for {seconds_max:g} s")
        return result
