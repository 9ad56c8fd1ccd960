"""Cooperative scheduling of long-running work, one slice per reactor turn."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.errors import EtcdError, StoppedError, TooManyRequestsError
from twistedetcd.interfaces import IKV, Work
from twistedetcd.util.log_events import log_event, seconds
from twistedetcd.util.statistics import Histogram

HASHES_MAX = 16  # concurrent hashes; each holds a backend read transaction


class Slices:
    """Steps up to ``running_max`` generators round-robin, pausing between steps; others are queued."""

    def __init__(self, clock: IReactorTime, pause_seconds: float = 0.0, running_max: int = 4) -> None:
        self._clock = clock
        self._pause_seconds = pause_seconds
        self._running_max = running_max
        self._running: deque[tuple[Work[Any], Deferred[Any]]] = deque()
        self._waiting: deque[tuple[Work[Any], Deferred[Any]]] = deque()
        self._next: IDelayedCall | None = None
        self.stopped = False

    def run(self, work: Work[Any]) -> Deferred[Any]:
        """Run ``work`` and return a cancellable Deferred of its result; `stop` causes `StoppedError`."""
        if self.stopped:
            return fail(StoppedError())
        done: Deferred[Any] = Deferred(self._cancelled)
        room = len(self._running) < self._running_max
        (self._running if room else self._waiting).append((work, done))
        self._schedule()
        return done

    def _schedule(self) -> None:
        if self._running and self._next is None:
            self._next = self._clock.callLater(self._pause_seconds, self._step)

    def _step(self) -> None:
        self._next = None
        work, done = self._running.popleft()
        try:
            next(work)
        except StopIteration as end:
            self._ended()
            done.callback(end.value)
        except Exception:
            self._ended()
            done.errback()
        else:
            self._running.append((work, done))
        self._schedule()

    def _ended(self) -> None:
        """Start the oldest queued task in place of one that finished."""
        if self._waiting:
            self._running.append(self._waiting.popleft())

    def _cancelled(self, done: Deferred[Any]) -> None:
        for works in (self._running, self._waiting):
            for work, waits in list(works):
                if waits is done:
                    works.remove((work, waits))
                    work.close()
                    if works is self._running:
                        self._ended()
        if not self._running and self._next is not None:
            self._next.cancel()
            self._next = None

    def stop(self) -> None:
        """Abort unfinished work and reject new work."""
        self.stopped = True
        self.abort(StoppedError())

    def abort(self, error: EtcdError) -> None:
        """Abort unfinished work, failing its Deferreds with ``error``."""
        if self._next is not None:
            self._next.cancel()
            self._next = None
        works = [*self._running, *self._waiting]
        self._running.clear()
        self._waiting.clear()
        for work, done in works:
            work.close()
            if not done.called:  # the errback of an earlier one may have cancelled this one
                done.errback(error)


class Hashes:
    """Computes store hashes with bounded concurrency, and records their duration in ``times``."""

    def __init__(self, slices: Slices, store: IKV, now: Callable[[], float]) -> None:
        self._slices = slices
        self._store = store
        self._now = now
        self.times = Histogram(0.01, 2, 15)
        self._running = 0

    def hash(self, revision: int) -> Deferred[Any]:
        """
        Hash the store up to a revision; fires with a `twistedetcd.mvcc.hash.KeyValueHash`.

        Raises:
            CompactedError: The revision was compacted.
            FutureRevisionError: The revision does not exist yet.
            StoppedError: The member is stopping.
            TooManyRequestsError: `HASHES_MAX` hashes are in progress.
        """
        if self._slices.stopped:
            raise StoppedError
        if self._running >= HASHES_MAX:
            raise TooManyRequestsError
        hashing = self._store.hash(revision)
        self._running += 1
        return self._slices.run(hashing).addBoth(self._hashed, self._now())

    def _hashed(self, result: Any, began: float) -> Any:
        self._running -= 1
        self.times.add(self._now() - began)
        return result


class CompactionQueue:
    """
    Runs compactions sequentially. An error is passed to ``failed``, which must stop the member.

    Attributes:
        slice_milliseconds: Duration of each slice.
        milliseconds: Duration of whole compactions, pauses included.
        finished_at: When the last compaction finished; ``None`` if none has since startup.
    """

    _log = Logger()

    def __init__(self, slices: Slices, failed: Callable[[Failure], None], now: Callable[[], float]) -> None:
        self._slices = slices
        self._failed = failed
        self._now = now
        self.slice_milliseconds = Histogram(1, 2, 13)
        self.milliseconds = Histogram(100, 2, 14)
        self.finished_at: float | None = None
        self._queue: deque[Work[None]] = deque()
        self._idle: list[Deferred[None]] = []
        self._running = False
        self._stopped = False

    def add(self, revision: int, work: Work[None]) -> None:
        """Queue the work of a compaction; its revision is above all earlier ones."""
        self._queue.append(self._measured(revision, work))
        if not self._running:
            self._next()

    def _measured(self, revision: int, work: Work[None]) -> Work[None]:
        """Run a compaction's work, recording and logging its duration."""
        began = at = self._now()
        for _ in work:
            self.slice_milliseconds.add((self._now() - at) * 1000)
            yield
            at = self._now()
        self.finished_at = self._now()
        took = self.finished_at - began
        self.milliseconds.add(took * 1000)
        log_event(
            self._log.info, "finished scheduled compaction", compact_revision=revision, took=seconds(took)
        )

    def idle(self) -> Deferred[None]:
        """Wait for the queued compactions; fails with `StoppedError` if the member stops first."""
        if self._stopped:
            return fail(StoppedError())
        if not self._running:
            return succeed(None)
        done: Deferred[None] = Deferred()
        self._idle.append(done)
        return done

    def stop(self) -> None:
        """Stop compacting; the next start resumes the work."""
        self._slices.stop()

    def abort(self) -> None:
        """Drop all compactions because a snapshot replaces the store; callers of `idle` see success."""
        self._queue.clear()
        self._slices.abort(_ObsoleteError())

    def _next(self, _: object = None) -> None:
        self._running = bool(self._queue)
        if self._running:
            self._slices.run(self._queue.popleft()).addCallbacks(self._next, self._ended)
            return
        idle, self._idle = self._idle, []
        for done in idle:
            done.callback(None)

    def _ended(self, failure: Failure) -> None:
        if failure.check(_ObsoleteError):
            self._next()
            return
        self._stopped = True
        idle, self._idle = self._idle, []
        for done in idle:
            done.errback(StoppedError())
        if not failure.check(StoppedError):
            self._failed(failure)


class _ObsoleteError(EtcdError):
    """A compaction was aborted because a snapshot replaced the store."""
