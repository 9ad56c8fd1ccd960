"""Schedules a member's backups.  The member never waits for the target, except briefly when it stops."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import ExitStack, closing
from functools import partial
from io import BufferedRandom
from itertools import islice
from math import ceil, inf
from tempfile import TemporaryFile
from typing import Any, NamedTuple

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.backup.recorder import EntryRecorder
from twistedetcd.backup.targets import DirectoryTarget, Target
from twistedetcd.backup.writer import TimelineWriter
from twistedetcd.config import Config
from twistedetcd.errors import BackupError, MemberError, StoppedError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.local import LocalFiles
from twistedetcd.files.space import require_free_space
from twistedetcd.interfaces import IImage, RunInThread
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import NO_LIMIT
from twistedetcd.server.member import EtcdServer
from twistedetcd.util.log_events import log_event

POLL_SECONDS = 1.0
ARCHIVE_INTERVAL_SECONDS = 5.0
"""The age at which entries are uploaded.  It leaves time to finish within the promised ten seconds."""
SNAPSHOT_PAUSE_SECONDS = 30.0  # keeps a target that is too slow from causing back-to-back snapshots
SNAPSHOT_RETRY_SECONDS_MAX = 300.0
LAG_WARNING_SECONDS = 60.0
STOP_TIMEOUT_SECONDS = 5.0
RESERVED_DISK_BYTES = 128 * 1024 * 1024  # disk space that a staged snapshot must leave for the WAL
_CHUNKS_PER_TURN = 4


class BackupStatus(NamedTuple):
    """The health of a member's backups.  Times are Unix times in seconds, or 0 for never."""

    last_success_time: float
    last_snapshot_time: float
    lag_seconds: float
    failures: int


class _RetryingJob:
    """A coroutine function that runs once at a time, with exponential backoff after failures."""

    def __init__(
        self,
        work: Callable[[], Coroutine[Any, Any, None]],
        on_failure: Callable[[Failure], None],
        now: Callable[[], float],
        backoff_seconds_max: float,
    ) -> None:
        self._coroutine_function = work
        self._on_failure = on_failure
        self._monotonic_clock = now
        self._backoff_seconds_max = backoff_seconds_max
        self._backoff_seconds = 0.0
        self.next_attempt_time = -inf
        self.current_run: Deferred[None] | None = None

    def start(self) -> None:
        if self.current_run is None and self._monotonic_clock() >= self.next_attempt_time:
            self.current_run = Deferred.fromCoroutine(self._coroutine_function())
            self.current_run.addBoth(self._on_finished)

    def _on_finished(self, failure: Failure | None) -> None:
        self.current_run = None
        if failure is None:
            self._backoff_seconds = 0.0
        elif not failure.check(CancelledError, StoppedError):
            self._backoff_seconds = min(2 * self._backoff_seconds or POLL_SECONDS, self._backoff_seconds_max)
            self.next_attempt_time = self._monotonic_clock() + self._backoff_seconds
            self._on_failure(failure)

    def cancel(self) -> None:
        self.next_attempt_time = inf
        if self.current_run is not None:
            self.current_run.cancel()


class BackupService(Service):
    """
    Archives entries and takes snapshots, independently, so that a long upload does not delay the archive.

    Create it before the member starts.  Stop it after the member, but before the backend is closed.

    Args:
        member: The member.
        log: Its raft log, as recovered from the WAL.
        config: Its configuration.
        target: The backup storage.
        wall_clock: Returns Unix time in seconds.
        run_in_thread: Runs blocking work concurrently.  Cancelling the result must abandon the work.
    """

    _log = Logger()

    def __init__(
        self,
        member: EtcdServer,
        log: MemoryStorage,
        config: Config,
        target: Target,
        wall_clock: Callable[[], float],
        run_in_thread: RunInThread,
    ) -> None:
        self._member = member
        self._config = config
        self._wall_clock = wall_clock
        self._run_in_thread = run_in_thread
        self._monotonic_clock = now = member.clock.seconds
        if isinstance(target, DirectoryTarget):
            target.member_directories = (config.data_dir, config.wal_dir or config.data_dir)
        self._timeline_writer = TimelineWriter(
            target,
            f"{member.cluster_id:x}/{member.identity.id:x}",
            DataDirectory(config.data_dir).backup_timeline_path,
            log.last_index(),
        )
        first = max(log.first_index(), self._timeline_writer.archived_index + 1)
        recovered = log.entries(first, member.applied_index + 1, NO_LIMIT)
        self._recorder = EntryRecorder(member, wall_clock, config.lease_ttl_min_seconds, recovered)
        self._archive_job = _RetryingJob(
            self._archive_segments, partial(self._report_failure, "archive"), now, ARCHIVE_INTERVAL_SECONDS
        )
        self._snapshot_job = _RetryingJob(
            self._take_snapshot, partial(self._report_failure, "snapshot"), now, SNAPSHOT_RETRY_SECONDS_MAX
        )
        self._recorder.on_full = self._archive_job.start
        self._poll_timer = LoopingCall(self._start_due_jobs)
        self._poll_timer.clock = member.clock
        self._is_timeline_open = False
        self._next_snapshot_time = -inf
        self._gap_start_time: float | None = None
        self._last_warning_time = -inf
        self._last_success_time = 0.0
        self._failure_count = 0

    def status(self) -> BackupStatus:
        """Return the figures for metrics and the console."""
        now, snapshot = self._monotonic_clock(), self._timeline_writer.snapshot
        oldest = min(
            one
            for one in (now, self._gap_start_time, self._recorder.oldest_unarchived_time)
            if one is not None
        )
        snapshot_time = snapshot.time_ms / 1000 if snapshot else 0.0
        return BackupStatus(
            max(self._last_success_time, snapshot_time), snapshot_time, now - oldest, self._failure_count
        )

    def startService(self) -> None:
        super().startService()
        self._poll_timer.start(POLL_SECONDS)

    def stopService(self) -> Deferred[None]:
        """Archive the remaining entries, waiting at most `STOP_TIMEOUT_SECONDS`."""
        if not self.running:
            return succeed(None)
        super().stopService()
        self._poll_timer.stop()
        self._snapshot_job.cancel()
        self._recorder.cut_segment()
        self._archive_job.next_attempt_time = -inf
        self._archive_job.start()
        archiving = self._archive_job.current_run or succeed(None)
        return archiving.addTimeout(STOP_TIMEOUT_SECONDS, self._member.clock).addCallback(
            self._warn_if_incomplete
        )

    def _warn_if_incomplete(self, _: None) -> None:
        if self._recorder.queued_segments or self._has_archive_gap:
            self._log.warn("stopping with an incomplete backup; the next start resumes it")

    @property
    def _has_archive_gap(self) -> bool:
        """Whether only a new snapshot can make the current state restorable."""
        snapshot = self._timeline_writer.snapshot
        return snapshot is None or snapshot.last < self._recorder.last_dropped_index

    def _start_due_jobs(self) -> None:
        now, recorder = self._monotonic_clock(), self._recorder
        since = recorder.oldest_unarchived_time
        if since is not None and now - since >= ARCHIVE_INTERVAL_SECONDS and not recorder.queued_segments:
            recorder.cut_segment()
        if recorder.queued_segments or not self._is_timeline_open:
            self._archive_job.start()
        self._start_snapshot_if_due()
        lag = self.status().lag_seconds
        if lag >= LAG_WARNING_SECONDS and now - self._last_warning_time >= LAG_WARNING_SECONDS:
            self._report_failure("archive", Failure(BackupError(f"the backup is {lag:.0f} seconds behind")))

    def _start_snapshot_if_due(self) -> None:
        if not self._has_archive_gap:
            self._gap_start_time = None
        elif self._gap_start_time is None:
            self._gap_start_time = self._monotonic_clock()
        # A member that is still joining has no state worth saving.
        can_snapshot = self._is_timeline_open and self._member.cluster.version
        if can_snapshot and (self._has_archive_gap or self._monotonic_clock() >= self._next_snapshot_time):
            self._snapshot_job.start()

    async def _open_timeline(self) -> None:
        writer, recorder = self._timeline_writer, self._recorder
        await self._run_in_thread(writer.open)
        self._is_timeline_open = True
        log_event(self._log.info, "backing up", target=self._config.backup_to, timeline=writer.directory)
        if writer.archived_index < recorder.start_index:
            recorder.last_dropped_index = max(recorder.last_dropped_index, recorder.start_index)
        if writer.snapshot is not None:
            age = max(0.0, self._wall_clock() - writer.snapshot.time_ms / 1000)
            self._next_snapshot_time = self._monotonic_clock() + self._config.backup_interval_seconds - age
        self._start_snapshot_if_due()

    async def _archive_segments(self) -> None:
        if not self._is_timeline_open:
            await self._open_timeline()
        queue = self._recorder.queued_segments
        while queue:
            await self._run_in_thread(partial(self._timeline_writer.add_segment, queue[0].segment))
            queue.popleft()
            self._last_success_time = self._wall_clock()

    async def _take_snapshot(self) -> None:
        started_at, interval = self._monotonic_clock(), self._config.backup_interval_seconds
        state, db_snapshot = await self._member.create_db_snapshot()
        time_ms = ceil(self._wall_clock() * 1000)
        with closing(db_snapshot):
            database = await self._stage_snapshot(db_snapshot)
        file = await self._run_in_thread(
            partial(self._timeline_writer.add_snapshot, database, state.index, time_ms)
        )
        self._next_snapshot_time = started_at + interval
        self._snapshot_job.next_attempt_time = started_at + min(interval, SNAPSHOT_PAUSE_SECONDS)
        log_event(self._log.info, "saved backup snapshot", file=file.name, revision=file.revision)
        await self._run_in_thread(partial(self._timeline_writer.prune, file, self._config.backup_keep))

    async def _stage_snapshot(self, db_snapshot: IImage) -> BufferedRandom:
        """Copy a snapshot to a local file, so that a slow target cannot keep a read transaction open."""
        directory, action = self._config.data_dir, "stage a backup snapshot"
        await self._run_in_thread(
            partial(
                require_free_space,
                LocalFiles(),
                directory,
                db_snapshot.size_bytes,
                action,
                RESERVED_DISK_BYTES,
            )
        )
        with ExitStack() as on_error:
            file = on_error.enter_context(TemporaryFile(dir=directory))
            chunks = db_snapshot.chunks()
            while data := b"".join(islice(chunks, _CHUNKS_PER_TURN)):
                await self._run_in_thread(partial(file.write, data))
            on_error.pop_all()
        return file

    def _report_failure(self, step: str, failure: Failure) -> None:
        self._failure_count += 1
        self._last_warning_time = self._monotonic_clock()
        if failure.check(OSError, MemberError):
            log_event(self._log.warn, "backup failed; retrying", step=step, error=failure.getErrorMessage())
        else:
            self._log.failure("backup failed unexpectedly; retrying", failure)
