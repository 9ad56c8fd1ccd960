"""
Commits buffered writes to the backend in the background, one batch at a time.

The consistent index is added to a batch when it is sealed, never later. After a crash the WAL is replayed
from that index, so every entry is applied exactly once.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.interfaces import Batch, IBackend, RunInThread
from twistedetcd.mvcc.write_buffer import BucketWrites, WriteBuffer
from twistedetcd.util.statistics import disk_latency_histogram
from twistedetcd.util.timer import Timer

LARGE_BATCH_OPERATIONS_MIN = 20_000  # batch size above which WAL fsyncs are worth moving to a thread
SMALL_BATCH_SECONDS = 2.0
"""How often small batches are committed. The WAL has their writes, and each commit costs two fsyncs."""
SMALL_BATCH_BYTES = 256 * 1024
"""Holds two seconds of 50 Kubernetes heartbeats a second, and bounds how far the store's size lags."""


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
        self._batch_interval_seconds, self._batch_operations_max, self._may_delay = limits
        self._activity = activity
        self._batch_interval_timer = Timer(clock)
        self._written_bytes_at_interval = 0
        self._abort_reason: Failure | None = None
        self._is_committing = False
        self._are_commits_paused = False
        self._commit_started_at = -inf
        """When the last commit, or the hold, began."""
        self.last_commit_duration_seconds = 0.0
        self.commit_duration_histogram = disk_latency_histogram()
        self.before_write: list[Callable[[Batch], None]] = []
        self.on_committed: list[Callable[[], None]] = []
        # Waiters for the batch in flight, and for the next batch.
        self._current_commit_waiters: list[Deferred[None]] = []
        self._next_commit_waiters: list[Deferred[None]] = []

    @property
    def commit_pending_since(self) -> float | None:
        """When the commit or hold that keeps writes from being durable began; ``None`` if there is none."""
        return (
            self._commit_started_at
            if self._is_committing or (self._are_commits_paused and self._write_buffer.operations)
            else None
        )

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
        Commit all buffered writes; fires once they are durable, or with the failure passed to `abort`.

        ``stamp_index`` commits the consistent index even if the applied entries wrote nothing. Use it only
        between entries.
        """
        if self._abort_reason is not None:
            return fail(self._abort_reason)
        if stamp_index:
            self._write_consistent_index()
        if not self._write_buffer.operations and not self._is_committing:
            return succeed(None)
        done: Deferred[None] = Deferred()
        # The batch in flight lacks any writes buffered since it was sealed.
        (self._next_commit_waiters if self._write_buffer.operations else self._current_commit_waiters).append(
            done
        )
        self._start_batch_commit()
        return done

    def _start_batch_commit(self) -> None:
        pending = self._write_buffer
        ready = pending.operations and pending.is_sealable and not self._are_commits_paused
        if self._is_committing or self._abort_reason is not None or not ready:
            return
        self._write_consistent_index()
        operations = self._write_buffer.operations
        batch = self._write_buffer.seal()
        assert batch is not None, "the open batch has operations"
        self._is_committing = True
        self._activity.on_commit_started(operations)
        self._current_commit_waiters, self._next_commit_waiters = self._next_commit_waiters, []
        self._commit_started_at = self._clock.seconds()
        self._run_in_writer(lambda: self._write(batch)).addCallbacks(
            self._on_batch_committed, self._on_commit_failed
        )

    def _write(self, batch: Batch) -> None:
        for callback in self.before_write:
            callback(batch)
        self._backend.write(batch)

    def _on_batch_committed(self, _: object) -> None:
        parts = self._write_buffer.drop_committed_batch()
        self.last_commit_duration_seconds = self._clock.seconds() - self._commit_started_at
        self.commit_duration_histogram.add(self.last_commit_duration_seconds)
        self._is_committing = False
        self._activity.on_commit_ended()
        if len(parts) > 1:
            self._run_in_writer(lambda: _free_batch_incrementally(parts))
        for callback in self.on_committed:
            callback()
        waiting, self._current_commit_waiters = self._current_commit_waiters, []
        for done in waiting:
            done.callback(None)  # may close the backend
        if self._next_commit_waiters:
            self._start_batch_commit()
        else:
            self.commit_if_batch_full()

    def flush_and_pause(self) -> Deferred[None]:
        """Flush, then suspend commits until `resume`; fires once the caller may write to the backend."""
        return self.flush().addCallback(self._pause_commits)

    def _pause_commits(self, _: None) -> None:
        self._are_commits_paused, self._commit_started_at = True, self._clock.seconds()

    def resume(self) -> None:
        """Resume commits after `flush_and_pause`. The buffered writes may have been discarded meanwhile."""
        self._are_commits_paused = False
        if self._next_commit_waiters and not self._write_buffer.operations:
            waiting, self._next_commit_waiters = self._next_commit_waiters, []
            for done in waiting:
                done.callback(None)
        self._start_batch_commit()

    def _on_commit_failed(self, failure: Failure) -> None:
        self._is_committing = False
        self._activity.on_commit_ended()
        waiting, self._current_commit_waiters = self._current_commit_waiters, []
        self.abort(failure)
        for done in waiting:
            done.errback(failure)
        self._on_fatal_error(failure)

    def abort(self, failure: Failure) -> None:
        """
        Stop committing, because the open batch may hold part of an entry or follow a lost batch.

        A batch in flight completes; waiters for the next one get ``failure``.
        """
        if self._abort_reason is None:
            self._abort_reason = failure
            self._batch_interval_timer.stop()
            waiting, self._next_commit_waiters = self._next_commit_waiters, []
            for done in waiting:
                done.errback(failure)

    def stop(self) -> Deferred[None]:
        """
        Commit the remaining writes unless aborted; fires once the backend is idle. Call it between entries.

        Raises:
            BackendError: The final commit failed.
        """
        self._batch_interval_timer.stop()
        if self._abort_reason is None:
            # Without the index of entries that changed nothing, the store would seem to be behind the WAL.
            return self.flush(stamp_index=True)
        if not self._is_committing:
            return succeed(None)
        idle: Deferred[None] = Deferred()
        self._current_commit_waiters.append(idle)
        return idle.addErrback(lambda _: None)  # the caller of `abort` has reported the failure


class BackendWriters(NamedTuple):
    """What bulk work on a backend needs: the committer to hold, the thread that writes, and other threads."""

    committer: Committer
    run_in_writer: RunInThread
    run_in_worker: RunInThread


def _free_batch_incrementally(parts: list[BucketWrites]) -> None:
    """Free a large batch incrementally: freeing a million records at once takes 35 ms."""
    while parts:
        parts.pop()
