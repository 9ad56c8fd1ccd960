"""
Commits buffered writes to the backend in the background, one batch at a time.

The consistent index is added to a batch when it is sealed, never later. After a crash the WAL is replayed
from that index, so every entry is applied exactly once.

The committer is in one of these states, and only this module changes it:

- ``IDLE``: No commit is in flight, and one may begin.
- ``COMMITTING``: The writer thread has the sealed batch. New writes go to the open batch.
- ``PAUSING``: Likewise, and `Committer.flush_and_pause` waits for this commit.
- ``PAUSED``: No commit is in flight, and none begins, so the store may be switched.
- ``ABORTING``: A commit is in flight, and it is the last.
- ``ABORTED``: No commit is in flight, and none will begin. A stop ends here too.

The table shows what each event does while the open batch has writes, for the reason with that number. A call
that ``waits`` or ``fails`` leaves the state as it is.

========== ========== ========== ========= ========= ========= ========== ========== ==========
State      interval   flush      pause     committed error     resume     abort      stop
========== ========== ========== ========= ========= ========= ========== ========== ==========
IDLE       COMMITTING COMMITTING PAUSING 2 never     never     stays      ABORTED 5  COMMITTING
COMMITTING stays      waits 1    waits 2   IDLE 4    ABORTED 5 stays      ABORTING 5 waits 6
PAUSING    stays      waits 1    fails 3   PAUSED 4  ABORTED 5 stays      ABORTING 5 waits 6
PAUSED     stays      waits 1    fails 3   never     never     COMMITTING ABORTED 5  waits 6
ABORTING   stays      fails 5    fails 5   ABORTED   ABORTED   stays      stays      waits 6
ABORTED    stays      fails 5    fails 5   never     never     stays      stays      ends 6
========== ========== ========== ========= ========= ========= ========== ========== ==========

A requested pause is a state outside the table. While one waits, ``committed`` leads from ``COMMITTING`` to
``PAUSING``, because the next commit begins at once. Inside a transaction, ``pause`` leaves the committer
``IDLE`` until the batch can be sealed. In both cases, a second ``pause`` fails.

1. It waits for the next commit, because the batch in flight lacks the writes since it was sealed. A batch is
   also not sealed inside a transaction, which can take many reactor turns.
2. The pause begins when the writes that preceded the request are durable. Later ones stay in the open batch,
   so it waits for at most two commits, however many writes arrive.
3. A pause has one owner. A second could switch the store under the first, or resume commits too early.
4. The state changes before any callback runs, because a callback may write, flush or pause. So a waiter
   cannot conclude that no commit is in flight: an earlier one may have begun the next.
5. The open batch may hold part of an entry, or follow a lost batch. Its waiters get `StoppedError`, and
   the cause is reported once, to ``on_fatal_error`` or by the caller of `Committer.abort`.
6. A stop flushes, aborts, and then waits for any commit in flight, so that the backend can be closed.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from math import inf
from typing import NamedTuple

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.errors import MemberError, StoppedError
from twistedetcd.interfaces import Batch, IBackend, RunInThread
from twistedetcd.mvcc.write_buffer import BucketWrites, WriteBuffer
from twistedetcd.util.statistics import disk_latency_histogram
from twistedetcd.util.timer import Timer

LARGE_BATCH_OPERATIONS_MIN = 20_000  # batch size above which WAL fsyncs are worth moving to a thread
SMALL_BATCH_SECONDS = 2.0
"""How often small batches are committed. The WAL has their writes, and each commit costs two fsyncs."""
SMALL_BATCH_BYTES = 256 * 1024
"""Holds two seconds of 50 Kubernetes heartbeats a second, and bounds how far the store's size lags."""


class CommitterState(Enum):
    """Whether a commit is in flight or may begin; the table in this module's docstring has the changes."""

    IDLE = auto()
    COMMITTING = auto()
    PAUSING = auto()
    PAUSED = auto()
    ABORTING = auto()
    ABORTED = auto()


_STATE_AFTER_COMMIT = {
    CommitterState.COMMITTING: CommitterState.IDLE,
    CommitterState.PAUSING: CommitterState.PAUSED,
    CommitterState.ABORTING: CommitterState.ABORTED,
}
"""The states in which a commit is in flight, and the state that follows each if it succeeds."""


class BatchLimits(NamedTuple):
    """When the open batch is committed: at every interval, or once it has so many writes."""

    interval_seconds: float
    operations_max: int
    may_delay: Callable[[], bool] = lambda: False
    """Returns whether a small batch may skip intervals."""


def is_worth_committing(
    batch_bytes: int, frees_space: bool, is_growing: bool, seconds_since_commit: float
) -> bool:
    """
    Return whether to commit a batch that may wait.

    After a compaction, operators look at the size. And once writes pause, only the backend can record that
    the last of them were committed, because the WAL buffers that index until its next write.
    """
    is_due = batch_bytes >= SMALL_BATCH_BYTES or seconds_since_commit >= SMALL_BATCH_SECONDS
    return is_due or frees_space or not is_growing


@dataclass(slots=True)
class BackendActivity:
    """Tells the WAL, which is opened before the backend, whether a large commit may slow down its fsyncs."""

    is_busy: bool = False

    def on_commit_started(self, operations: int) -> None:
        """Record that a batch with so many writes is being committed."""
        self.is_busy = operations > LARGE_BATCH_OPERATIONS_MIN

    def on_commit_ended(self) -> None:
        """Record that the commit has succeeded or failed."""
        self.is_busy = False


class Committer:
    """
    Commits the open batch when it reaches one of its ``limits``.

    Args:
        write_consistent_index: Writes the consistent index to the open batch; called only between entries.
        on_fatal_error: Called when a commit fails; the member must stop.

    Attributes:
        commit_duration_histogram: Commit latency.
        last_commit_duration_seconds: The duration of the last commit.
        before_write: Called in the writer thread with each batch, before the backend has it.
        on_committed: Called after each commit.
    """

    def __init__(
        self,
        clock: IReactorTime,
        write_buffer: WriteBuffer,
        backend: IBackend,
        run_in_writer: RunInThread,
        write_consistent_index: Callable[[], None],
        on_fatal_error: Callable[[Failure], None],
        limits: BatchLimits,
        activity: BackendActivity,
    ) -> None:
        self._clock = clock
        self._write_buffer = write_buffer
        self._backend = backend
        self._run_in_writer = run_in_writer
        self._write_consistent_index = write_consistent_index
        self._on_fatal_error = on_fatal_error
        self._batch_interval_seconds = limits.interval_seconds
        self._batch_operations_max = limits.operations_max
        self._may_delay = limits.may_delay
        self._activity = activity
        self._batch_interval_timer = Timer(clock)
        self._written_bytes_at_interval = 0
        self._state = CommitterState.IDLE
        self._commit_failure: Failure | None = None
        self._commit_started_at = -inf
        """When the last commit, or the pause, began."""
        self.last_commit_duration_seconds = 0.0
        self.commit_duration_histogram = disk_latency_histogram()
        self.before_write: list[Callable[[Batch], None]] = []
        self.on_committed: list[Callable[[], None]] = []
        # Waiters for the batch in flight, and for the next batch.
        self._current_commit_waiters: list[Deferred[None]] = []
        self._next_commit_waiters: list[Deferred[None]] = []
        self._pause_waiter: Deferred[None] | None = None

    @property
    def state(self) -> CommitterState:
        return self._state

    @property
    def _is_committing(self) -> bool:
        return self._state in _STATE_AFTER_COMMIT

    @property
    def _is_aborted(self) -> bool:
        return self._state in (CommitterState.ABORTING, CommitterState.ABORTED)

    @property
    def commit_pending_since(self) -> float | None:
        """When the commit or pause that keeps writes from being durable began; ``None`` if there is none."""
        if self._is_committing or (self._state is CommitterState.PAUSED and self._write_buffer.operations):
            return self._commit_started_at
        return None

    def start(self) -> None:
        """Start the periodic commit timer."""
        self._batch_interval_timer.repeat(self._batch_interval_seconds, self._commit_at_interval)

    def _commit_at_interval(self) -> None:
        batch = self._write_buffer
        if not batch.operations:
            return
        is_growing = batch.written_bytes != self._written_bytes_at_interval
        self._written_bytes_at_interval = batch.written_bytes
        seconds = self._clock.seconds() - self._commit_started_at
        if (
            is_worth_committing(batch.bytes, batch.removes_records, is_growing, seconds)
            or not self._may_delay()
        ):
            self._start_batch_commit()

    def commit_if_batch_full(self) -> None:
        """Commit the open batch if it is full. Call at the end of a reactor turn."""
        if self._write_buffer.operations >= self._batch_operations_max:
            self._start_batch_commit()

    def flush(self, stamp_index: bool = False) -> Deferred[None]:
        """
        Commit all buffered writes; fires once they are durable. The next commit may have begun by then.

        ``stamp_index`` commits the consistent index even if the applied entries wrote nothing. Use it only
        between entries.

        Raises:
            StoppedError: The committer was aborted or stopped, or the commit failed.
        """
        if self._is_aborted:
            return fail(StoppedError())
        if stamp_index:
            self._write_consistent_index()
        if not self._write_buffer.operations:
            return self._wait_for_current_commit()
        done: Deferred[None] = Deferred()
        self._next_commit_waiters.append(done)
        self._start_batch_commit()
        return done

    def _wait_for_current_commit(self) -> Deferred[None]:
        if not self._is_committing:
            return succeed(None)
        done: Deferred[None] = Deferred()
        self._current_commit_waiters.append(done)
        return done

    def _start_batch_commit(self) -> None:
        if not (
            self._state is CommitterState.IDLE
            and self._write_buffer.operations
            and self._write_buffer.is_sealable
        ):
            return
        self._write_consistent_index()
        operations = self._write_buffer.operations
        batch = self._write_buffer.seal()
        assert batch is not None, "the open batch has operations"
        self._state = CommitterState.COMMITTING if self._pause_waiter is None else CommitterState.PAUSING
        self._activity.on_commit_started(operations)
        self._current_commit_waiters, self._next_commit_waiters = self._next_commit_waiters, []
        self._commit_started_at = self._clock.seconds()
        written = self._run_in_writer(lambda: self._write(batch))
        written.addCallback(self._drop_committed_batch)
        written.addCallbacks(self._on_batch_committed, self._on_commit_failed)

    def _write(self, batch: Batch) -> None:
        for callback in self.before_write:
            callback(batch)
        self._backend.write(batch)

    def _drop_committed_batch(self, _: object) -> None:
        parts = self._write_buffer.drop_committed_batch()
        if len(parts) > 1:
            self._run_in_writer(lambda: _free_batch_incrementally(parts))

    def _on_batch_committed(self, _: None) -> None:
        self.last_commit_duration_seconds = self._clock.seconds() - self._commit_started_at
        self.commit_duration_histogram.add(self.last_commit_duration_seconds)
        waiting = self._end_commit(_STATE_AFTER_COMMIT[self._state])
        for callback in self.on_committed:
            callback()
        for done in waiting:
            done.callback(None)  # may close the backend
        if self._state is CommitterState.PAUSED:
            self._grant_pause()
        elif self._next_commit_waiters or self._pause_waiter is not None:
            self._start_batch_commit()
        else:
            self.commit_if_batch_full()

    def _on_commit_failed(self, failure: Failure) -> None:
        self._commit_failure = failure
        waiting = self._end_commit(CommitterState.ABORTED)
        self._on_fatal_error(failure)  # first, or the member would take a waiter's error for the cause
        self.abort()
        for done in waiting:
            done.errback(StoppedError())

    def _end_commit(self, state: CommitterState) -> list[Deferred[None]]:
        """Enter ``state``, and return the waiters of the commit that has ended."""
        self._state = state
        self._activity.on_commit_ended()
        waiting, self._current_commit_waiters = self._current_commit_waiters, []
        return waiting

    def flush_and_pause(self) -> Deferred[None]:
        """
        Flush, then suspend commits until `resume`; fires once no commit is in flight.

        Raises:
            StoppedError: As for `flush`.
            MemberError: Another caller has the pause, or waits for it.
        """
        if self._is_aborted:
            return fail(StoppedError())
        if self._state is CommitterState.PAUSED or self._pause_waiter is not None:
            return fail(MemberError("cannot pause commits: another job is switching the store"))
        paused = self._pause_waiter = Deferred[None]()
        if self._write_buffer.operations:
            self._start_batch_commit()
        elif self._state is CommitterState.COMMITTING:
            self._state = CommitterState.PAUSING
        else:
            self._state = CommitterState.PAUSED
            self._grant_pause()
        return paused

    def _grant_pause(self) -> None:
        paused, self._pause_waiter = self._pause_waiter, None
        if paused is not None:  # A callback of the last commit may have requested and received it.
            self._commit_started_at = self._clock.seconds()
            paused.callback(None)

    def require_paused(self) -> None:
        """
        Check that the store may be switched. Writes in the open batch are no obstacle.

        Raises:
            StoppedError: The committer was aborted or stopped.
            MemberError: Commits are not paused, or one is in flight. That is a bug, but nothing is lost yet.
        """
        if self._is_aborted:
            raise StoppedError
        if self._state is not CommitterState.PAUSED or self._write_buffer.has_sealed_batch:
            raise MemberError(
                "refused to switch to the new store, because a commit may still write to the old one; "
                "no data was lost; please report this as a bug"
            )

    def resume(self) -> None:
        """Resume commits after `flush_and_pause`. The buffered writes may have been discarded meanwhile."""
        if self._state is not CommitterState.PAUSED:
            return
        self._state = CommitterState.IDLE
        if self._write_buffer.operations:
            self._start_batch_commit()
            return
        waiting, self._next_commit_waiters = self._next_commit_waiters, []
        for done in waiting:
            done.callback(None)

    def abort(self) -> None:
        """Begin no further commit, and fail the waiters for one. A commit in flight completes."""
        self._state = CommitterState.ABORTING if self._is_committing else CommitterState.ABORTED
        self._batch_interval_timer.stop()
        waiting, self._next_commit_waiters = self._next_commit_waiters, []
        if self._pause_waiter is not None:
            waiting.append(self._pause_waiter)
            self._pause_waiter = None
        for done in waiting:
            done.errback(StoppedError())

    def stop(self) -> Deferred[None]:
        """
        Commit the remaining writes unless aborted; fires once the backend is idle. Call it between entries.

        Raises:
            BackendError: The final commit failed.
        """
        return Deferred.fromCoroutine(self._stop())

    async def _stop(self) -> None:
        self._batch_interval_timer.stop()
        was_aborted = self._is_aborted
        with suppress(StoppedError):  # If a commit has failed, its own error is raised below.
            # Without the index of entries that changed nothing, the store would seem to be behind the WAL.
            await self.flush(stamp_index=True)
        self.abort()
        with suppress(StoppedError):
            await self._wait_for_current_commit()
        if self._commit_failure is not None and not was_aborted:
            self._commit_failure.raiseException()


class BackendWriters(NamedTuple):
    """What bulk work on a backend needs: the committer to hold, the thread that writes, and other threads."""

    committer: Committer
    run_in_writer: RunInThread
    run_in_worker: RunInThread


def _free_batch_incrementally(parts: list[BucketWrites]) -> None:
    """Free a large batch incrementally: freeing a million records at once takes 35 ms."""
    while parts:
        parts.pop()
