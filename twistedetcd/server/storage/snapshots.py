"""
Periodic raft snapshots, and purging of old snapshots and WAL segments.

A restart reads all entries after the last snapshot, so both their count and their size trigger a new one:

1. Commit the backend up to the snapshot's index.
2. Make the snapshot durable.
3. Record the snapshot in the WAL.
4. Release the older WAL segments.

After a crash before step 3 completes, a restart uses the previous snapshot.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from twisted.internet.defer import Deferred, DeferredLock
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.interfaces import IWAL, ISnapshotter, RunInThread
from twistedetcd.raft.types import Snapshot
from twistedetcd.util.log_events import log_event
from twistedetcd.util.logger import Logger
from twistedetcd.util.statistics import disk_latency_histogram
from twistedetcd.util.timer import Timer

PURGE_INTERVAL_SECONDS: Final = 30.0
WAL_BYTES_PER_SNAPSHOT: Final = 64 * 1024 * 1024
"""Approximate size of the entries that triggers a raft snapshot."""
WAL_FREE_BYTES_MIN: Final = 100_000_000
"""The disk space that the WAL may yet need: it grows by that much, and by two segments of 16 MB."""
_NEVER_SNAPSHOT_THRESHOLD: Final = 1 << 64
"""An unreachable threshold, for the time in which snapshots are disabled or one is in progress."""


class SnapshotSource(NamedTuple):
    """
    The parts of a member that a raft snapshot involves.

    Attributes:
        get_applied_index: Returns the last applied index.
        get_wal_entry_bytes: Returns the size of the entries read and saved since startup.
        build_snapshot: Returns the snapshot at the last applied entry; called only between entries.
        commit_backend: Makes the backend durable up to that entry.
        record_snapshot_in_wal: Records a durable snapshot in the WAL.
        purge_db_snapshots: Removes the received database snapshots that are obsolete.
        is_only_copy_deleted: Returns whether the member must stay up although its files are gone.
    """

    get_applied_index: Callable[[], int]
    get_wal_entry_bytes: Callable[[], int]
    build_snapshot: Callable[[], Snapshot]
    commit_backend: Callable[[], Deferred[None]]
    record_snapshot_in_wal: Callable[[Snapshot], Deferred[None]]
    purge_db_snapshots: Callable[[], None]
    is_only_copy_deleted: Callable[[], bool]


class SnapshotPolicy(NamedTuple):
    """
    How often snapshots are taken, and how many files are kept.

    Attributes:
        entries_per_snapshot: Entries between snapshots; ``None`` disables them, for a non-durable backend.
        wals_max: WAL segments to keep; 0 for all.
        snapshots_max: Snapshots to keep; 0 for all.
    """

    entries_per_snapshot: int | None
    wals_max: int
    snapshots_max: int


class RaftSnapshotManager:
    """
    Takes raft snapshots and purges old files, one operation at a time.

    Args:
        run_snapshotter: Runs the snapshotter's calls one at a time, with those for received snapshots.
        on_fatal_error: Called when a snapshot fails; the member must stop.
        snapshot_index: Index of the newest snapshot recorded in the WAL, or 0.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        snapshotter: ISnapshotter,
        wal: IWAL,
        run_snapshotter: RunInThread,
        snapshot_source: SnapshotSource,
        on_fatal_error: Callable[[Failure], None],
        policy: SnapshotPolicy,
        snapshot_index: int,
    ) -> None:
        self._clock = clock
        self._snapshotter = ISnapshotter(snapshotter)
        self._wal = wal
        self._run_snapshotter = run_snapshotter
        self._snapshot_source = snapshot_source
        self._on_fatal_error = on_fatal_error
        self._entries_per_snapshot = policy.entries_per_snapshot
        self._wal_segments_max = policy.wals_max
        self._snapshot_files_max = policy.snapshots_max
        self.snapshot_index = snapshot_index
        self._next_snapshot_index = (
            _NEVER_SNAPSHOT_THRESHOLD
            if policy.entries_per_snapshot is None
            else snapshot_index + policy.entries_per_snapshot
        )
        self._next_snapshot_at_wal_bytes = (
            _NEVER_SNAPSHOT_THRESHOLD if policy.entries_per_snapshot is None else WAL_BYTES_PER_SNAPSHOT
        )
        self._snapshot_and_purge_lock = DeferredLock()
        self._purge_timer = Timer(clock)
        self._wal_bytes_at_early_purge = 0
        self._is_stopped = False
        self.save_duration_histogram = disk_latency_histogram()

    def start(self) -> None:
        """Start periodic purging."""
        self._start_file_purge()

    def stop(self) -> Deferred[None]:
        """Stop taking snapshots and purging; fires once the current operation has finished."""
        self._is_stopped = True
        self._purge_timer.stop()
        return self._snapshot_and_purge_lock.run(lambda: None)

    def snapshot_if_due(self) -> None:
        source = self._snapshot_source
        if (
            source.get_applied_index() > self._next_snapshot_index
            or source.get_wal_entry_bytes() > self._next_snapshot_at_wal_bytes
        ) and not (self._is_stopped or source.is_only_copy_deleted()):
            self._next_snapshot_index = self._next_snapshot_at_wal_bytes = _NEVER_SNAPSHOT_THRESHOLD
            self._snapshot_and_purge_lock.run(self._start_snapshot)

    def release_wal_if_idle(self, index: int) -> None:
        """
        Release the WAL before a received snapshot. With a non-durable backend, no other snapshot does so.

        `IWAL` allows only saves during a purge, so the release is then left to the next snapshot or start.
        """
        if not self._snapshot_and_purge_lock.locked:
            self._wal.release_to(index)

    def _start_snapshot(self) -> Deferred[None]:
        return Deferred.fromCoroutine(self._take_snapshot()).addErrback(self._on_snapshot_failed)

    async def _take_snapshot(self) -> None:
        if self._is_stopped:
            return
        snapshot = self._snapshot_source.build_snapshot()
        log_bytes = self._snapshot_source.get_wal_entry_bytes()
        await self._snapshot_source.commit_backend()
        if not self._is_stopped:
            began = self._clock.seconds()
            try:
                await self._run_snapshotter(lambda: self._snapshotter.save(snapshot))
            except FileNotFoundError:
                if self._snapshot_source.is_only_copy_deleted():
                    return  # The directory is gone for good, so no further snapshot becomes due.
                raise
            self.save_duration_histogram.add(self._clock.seconds() - began)
        if not self._is_stopped:
            await self._snapshot_source.record_snapshot_in_wal(snapshot)
            self._wal.release_to(snapshot.index)
            self.snapshot_index = snapshot.index
            self._next_snapshot_index = snapshot.index + (self._entries_per_snapshot or 0)
            self._next_snapshot_at_wal_bytes = log_bytes + WAL_BYTES_PER_SNAPSHOT
            # Under heavy writes, the WAL would outgrow `WAL_FREE_BYTES_MIN` before the periodic purge.
            grown_bytes = log_bytes - self._wal_bytes_at_early_purge
            if grown_bytes > WAL_BYTES_PER_SNAPSHOT and self._purge_timer.is_pending:
                self._wal_bytes_at_early_purge = log_bytes
                self._purge_timer.start(0, self._start_file_purge)
            log_event(self._log.info, "saved snapshot to disk", snapshot_index=snapshot.index)

    def _on_snapshot_failed(self, failure: Failure) -> None:
        if not self._is_stopped:
            self._on_fatal_error(failure)

    def _start_file_purge(self) -> None:
        self._snapshot_and_purge_lock.run(
            lambda: Deferred.fromCoroutine(self._purge_wal_and_snapshots()).addBoth(self._on_purge_finished)
        )

    async def _purge_wal_and_snapshots(self) -> None:
        if not self._is_stopped:
            self._snapshot_source.purge_db_snapshots()
            segments = await self._wal.purge(self._wal_segments_max)
            snapshots = await self._run_snapshotter(
                lambda: self._snapshotter.purge(self._snapshot_files_max, self.snapshot_index)
            )
            if segments or snapshots:
                self._log.info(
                    "purged {segments} WAL segments and {snapshots} snapshots",
                    segments=segments,
                    snapshots=snapshots,
                )

    def _on_purge_finished(self, result: Failure | None) -> None:
        if result is not None:
            # Leftover files are harmless, and a broken disk will fail a later write.
            self._log.warn("failed to purge old WAL segments or snapshots: {error}", error=result.value)
        if not self._is_stopped:
            self._purge_timer.start(PURGE_INTERVAL_SECONDS, self._start_file_purge)
