"""Deletes the records of applied compactions in the background, one compaction at a time."""

from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager

from twisted.internet.defer import Deferred, fail, succeed
from twisted.python.failure import Failure

from twistedetcd.errors import EtcdError, StoppedError
from twistedetcd.interfaces import Work
from twistedetcd.server.scheduler import Scheduler
from twistedetcd.util.log_events import log_event, seconds
from twistedetcd.util.logger import Logger
from twistedetcd.util.statistics import Histogram
from twistedetcd.util.waiters import Waiters


class CompactionQueue:
    """
    Runs compactions sequentially. An error is passed to ``on_fatal_error``, which must stop the member.

    Attributes:
        slice_ms_histogram: Duration of each slice.
        duration_ms_histogram: Duration of whole compactions, pauses included.
        last_finished_at: When the last compaction finished; ``None`` if none has since startup.
    """

    _log = Logger()

    def __init__(
        self, scheduler: Scheduler, on_fatal_error: Callable[[Failure], None], now: Callable[[], float]
    ) -> None:
        self._scheduler = scheduler
        self._on_fatal_error = on_fatal_error
        self._now = now
        self.slice_ms_histogram = Histogram(1, 2, 13)
        self.duration_ms_histogram = Histogram(100, 2, 14)
        self.last_finished_at: float | None = None
        self._pending_compactions: deque[Work[None]] = deque()
        self._idle_waiters: Waiters[None] = Waiters()
        self._is_compacting = False
        self._is_stopped = False

    def add(self, revision: int, work: Work[None]) -> None:
        """Queue the work of a compaction; its revision is above all earlier ones."""
        self._pending_compactions.append(self._run_timed_compaction(revision, work))
        if not self._is_compacting:
            self._start_next_compaction()

    @property
    def has_backlog(self) -> bool:
        """Whether a compaction waits for an earlier one to end."""
        return bool(self._pending_compactions)

    def set_urgent(self, is_urgent: bool) -> None:
        """Shorten the pauses between slices, with which writes can outrun a compaction, or restore them."""
        self._scheduler.set_urgent(is_urgent)

    def _run_timed_compaction(self, revision: int, work: Work[None]) -> Work[None]:
        """Run a compaction's work, recording and logging its duration."""
        began = at = self._now()
        for _ in work:
            self.slice_ms_histogram.add((self._now() - at) * 1000)
            yield
            at = self._now()
        self.last_finished_at = self._now()
        took = self.last_finished_at - began
        self.duration_ms_histogram.add(took * 1000)
        log_event(
            self._log.info, "finished scheduled compaction", compact_revision=revision, took=seconds(took)
        )

    def when_idle(self) -> Deferred[None]:
        """Wait for the queued compactions; fails with `StoppedError` if the member stops first."""
        if self._is_stopped:
            return fail(StoppedError())
        if not self._is_compacting:
            return succeed(None)
        return self._idle_waiters.wait()

    def stop(self) -> None:
        """Stop compacting; the next start resumes the work."""
        self._is_stopped = True
        self._scheduler.stop()

    def aborting(self) -> AbstractContextManager[None]:
        """
        Drop all compactions, because the block replaces the store.

        Callers of `when_idle` see success after the block, and after the compactions that it adds.
        """
        self._pending_compactions.clear()
        return self._scheduler.aborting(_CompactionObsoleteError())

    def _start_next_compaction(self, _: object = None) -> None:
        self._is_compacting = bool(self._pending_compactions)
        if self._is_compacting:
            self._scheduler.run(self._pending_compactions.popleft()).addCallbacks(
                self._start_next_compaction, self._on_compaction_failure
            )
            return
        self._idle_waiters.notify(None)

    def _on_compaction_failure(self, failure: Failure) -> None:
        if failure.check(_CompactionObsoleteError):
            self._start_next_compaction()
            return
        self._is_stopped = True
        self._idle_waiters.notify(Failure(StoppedError()))
        if not failure.check(StoppedError):
            self._on_fatal_error(failure)


class _CompactionObsoleteError(EtcdError):
    """A compaction was aborted because a snapshot replaced the store."""
