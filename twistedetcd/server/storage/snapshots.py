"""
Takes raft snapshots, so that the log before them need not be kept, and removes old snapshots and log files.

A snapshot is due after so many entries, or so many bytes of them, since a start reads all entries after it.

1. The backend has the snapshot's entry durably.
2. The snapshot is made durable.
3. The log gets its record.
4. The log before it is released.

After a crash before step 3 is done, a restart begins at the snapshot before.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from twisted.internet.defer import Deferred, DeferredLock
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.interfaces import IWAL, ISnapshotter, RunInThread
from twistedetcd.raft.types import Snapshot
from twistedetcd.util.log_events import log_event
from twistedetcd.util.statistics import disk_times

PURGE_SECONDS: Final = 30.0
LOG_BYTES_MAX: Final = 64 * 1024 * 1024
"""How many bytes of entries come between two snapshots, about."""
_LATER: Final = 1 << 64  # no index gets there: a snapshot is under way


class Snapshots:
    """
    Takes snapshots as they are due, and purges log and snapshots at intervals; one at a time.

    Args:
        clock: For the interval.
        snapshotter: Where snapshots go.
        wal: The log they are recorded in.
        run_in_worker: Runs what the snapshotter blocks on.
        applied: The index of the last entry that was committed and carried out since the start.
        log_bytes: How many bytes of entries have been read and saved since the start.
        state: The snapshot at that entry; called between two entries only.
        commit: Makes all that is applied by now durable in the backend.
        record: Puts a snapshot's record into the log.
        purge_images: Removes received stores that came too late.
        failed: Called when one of these failed; the member must stop.
        every: Entries between two snapshots, at most; ``None`` for no snapshots, as the backend is not
            durable.
        recorded: The newest snapshot that the log vouches for; 0 for none.
        wals_max: Pieces of the log that are kept; 0 for all.
        snapshots_max: Snapshots that are kept; 0 for all.

    Attributes:
        recorded: The index of the newest snapshot that the log vouches for.
        times: How long it took to write snapshots and sync them.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        snapshotter: ISnapshotter,
        wal: IWAL,
        run_in_worker: RunInThread,
        applied: Callable[[], int],
        log_bytes: Callable[[], int],
        state: Callable[[], Snapshot],
        commit: Callable[[], Deferred[None]],
        record: Callable[[Snapshot], Deferred[None]],
        purge_images: Callable[[], Deferred[None]],
        failed: Callable[[Failure], None],
        every: int | None,
        recorded: int,
        wals_max: int,
        snapshots_max: int,
    ) -> None:
        self._clock = clock
        self._snapshotter = ISnapshotter(snapshotter)
        self._wal = wal
        self._run_in_worker = run_in_worker
        self._applied = applied
        self._log_bytes = log_bytes
        self._state = state
        self._commit = commit
        self._record = record
        self._purge_images = purge_images
        self._failed = failed
        self._every = every
        self.recorded = recorded
        self._next = recorded + (every or 0)
        self._next_bytes = LOG_BYTES_MAX
        self._wals_max = wals_max
        self._snapshots_max = snapshots_max
        self._one_at_a_time = DeferredLock()
        self._timer: IDelayedCall | None = None
        self._stopped = False
        self.times = disk_times()

    def start(self, on_applied: list[Callable[[], None]]) -> None:
        """Begin; the functions in ``on_applied`` are called when entries were applied."""
        if self._every is not None:
            on_applied.append(self.check)
        self._purge()

    def stop(self) -> Deferred[None]:
        """Begin nothing more; fires once nothing is under way."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        return self._one_at_a_time.run(lambda: None)

    def check(self) -> None:
        """Take a snapshot if it is due."""
        if (self._applied() > self._next or self._log_bytes() > self._next_bytes) and not self._stopped:
            self._next = self._next_bytes = _LATER
            self._one_at_a_time.run(self._begin)

    def _begin(self) -> Deferred[None]:
        return Deferred.fromCoroutine(self._take()).addErrback(self._refused)

    async def _take(self) -> None:
        if self._stopped:
            return
        snapshot, log_bytes = self._state(), self._log_bytes()
        await self._commit()
        if not self._stopped:
            began = self._clock.seconds()
            await self._run_in_worker(lambda: self._snapshotter.save(snapshot))
            self.times.add(self._clock.seconds() - began)
        if not self._stopped:
            await self._record(snapshot)
            self._wal.release_to(snapshot.index)
            self.recorded = snapshot.index
            self._next = snapshot.index + (self._every or 0)
            self._next_bytes = log_bytes + LOG_BYTES_MAX
            log_event(self._log.info, "saved snapshot to disk", snapshot_index=snapshot.index)

    def _refused(self, failure: Failure) -> None:
        if not self._stopped:
            self._failed(failure)

    def _purge(self) -> None:
        self._timer = None
        self._one_at_a_time.run(lambda: Deferred.fromCoroutine(self._remove()).addBoth(self._removed))

    async def _remove(self) -> None:
        if not self._stopped:
            await self._purge_images()
            segments = await self._wal.purge(self._wals_max)
            snapshots = await self._run_in_worker(
                lambda: self._snapshotter.purge(self._snapshots_max, self.recorded)
            )
            if segments or snapshots:
                self._log.info(
                    "purged {segments} segments of the log and {snapshots} snapshots",
                    segments=segments,
                    snapshots=snapshots,
                )

    def _removed(self, result: Failure | None) -> None:
        if result is not None:
            # Files that stay do no harm yet, and if the disk is broken, a later write will fail.
            self._log.warn("Could not purge: {error}", error=result.value)
        if not self._stopped:
            self._timer = self._clock.callLater(PURGE_SECONDS, self._purge)
