"""Listing, verifying and restoring the backups that ``--backup-to`` writes."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import zip_longest
from tempfile import TemporaryDirectory
from typing import NamedTuple

from twistedetcd.apply.chain import ApplierWrapper
from twistedetcd.backup.catalog import SnapshotFile, Timeline, find_timelines
from twistedetcd.backup.replay import Replay, RestorePoint, candidate_snapshots
from twistedetcd.backup.targets import create_private_file, open_target
from twistedetcd.cli.errors import bad_arguments_error
from twistedetcd.cli.moments import parse_revision_or_time
from twistedetcd.cli.progress import ProgressCallback
from twistedetcd.cli.utl.convert import write_bbolt_file
from twistedetcd.cli.utl.members import stage_member_data_dir
from twistedetcd.cli.utl.restore import RestoreOptions, membership_from_options, restore_into_staging_dir
from twistedetcd.cli.utl.status import compute_kv_hash
from twistedetcd.cli.utl.stores import OpenedDatabase, require_path_exists
from twistedetcd.errors import BackupError, MemberError
from twistedetcd.files.local import LocalFiles, adding_path_to_errors
from twistedetcd.files.space import require_free_space
from twistedetcd.interfaces import IBackend
from twistedetcd.schema import ALARM, AUTH_ROLES, AUTH_USERS, LEASE
from twistedetcd.startup.applier_plugins import ApplierPlugins
from twistedetcd.startup.etcd_data import checksum, copy_bbolt_to_backend, open_bbolt_file

_EPOCH = datetime.fromtimestamp(0, UTC)
_MILLISECOND = timedelta(milliseconds=1)


class RestorableRange(NamedTuple):
    """A contiguous range of revisions that can all be restored from one member's backups."""

    cluster: str
    member: str
    timeline: str
    first_revision: int
    last_revision: int
    first_time: str
    last_time: str
    snapshots: int


def parse_restore_point(text: str) -> RestorePoint:
    """Parse ``--to``, the point in a backup's history to restore."""
    if not text:
        return RestorePoint()
    moment, now = parse_revision_or_time(text, "to"), datetime.now(UTC)
    if isinstance(moment, int):
        return RestorePoint(revision=moment)
    time = now - moment if isinstance(moment, timedelta) else moment
    if time > now:
        raise bad_arguments_error(f"--to={text} is in the future; omit it to restore the latest state")
    return RestorePoint(time_ms=(time - _EPOCH) // _MILLISECOND)


class BackupArchive:
    """
    The backups at a location.  Methods raise `MemberError` or `OSError` on failure.

    Args:
        source: A directory or S3 URL.
        timeline: The ID of the only timeline to use; empty for all.
        notice: Receives warnings, and a line at the start of each long step.
        progress: Receives the progress of each step.
    """

    def __init__(
        self, source: str, timeline: str, notice: Callable[[str], None], progress: ProgressCallback
    ) -> None:
        self._print_notice = notice
        self._report_progress = progress
        timelines = find_timelines(open_target(source))
        if not any(one.snapshots for one in timelines):
            raise BackupError(f"no backups found in {source}")
        self._timelines = [one for one in timelines if timeline in ("", one.id)]
        if not self._timelines:
            raise BackupError(
                f"{source} has no timeline {timeline}; set --timeline to one of {_timeline_ids(timelines)}"
            )

    def restorable_ranges(self) -> Iterator[RestorableRange]:
        """Yield the restorable revision ranges, reading only file names and each range's last log segment."""
        for timeline in self._timelines:
            cluster, member = ["-", "-", *timeline.directory.split("/")[:-2]][-2:]
            snapshots = [one for one in timeline.snapshots if one.name in timeline.file_names]
            if not snapshots:
                self._print_notice(f"Warning: {_no_snapshot_message(timeline)}")
            while snapshots:
                first = snapshots[0]
                end = self._last_restorable_point(timeline, first)
                covered = [one for one in snapshots if one.last <= end[0]]
                _, revision, time_ms = max(end, covered[-1])
                times = _format_timestamp(first.time_ms), _format_timestamp(max(first.time_ms, time_ms))
                yield RestorableRange(
                    cluster, member, timeline.id, first.revision, revision, *times, len(covered)
                )
                del snapshots[: len(covered)]

    def _last_restorable_point(self, timeline: Timeline, start: SnapshotFile) -> tuple[int, int, int]:
        """Return the last index, revision and time that a snapshot and its later log segments can restore."""
        for file in reversed(timeline.segments_after(start.last)):
            try:
                segment = timeline.read_segment(file)
            except BackupError as error:
                self._print_notice(f"Warning: {error}")
            else:
                return file.last, segment.revision, segment.times_ms[-1]
        return start

    def verify(self, report: Callable[[str], None]) -> None:
        """Replay from each snapshot to the next one and compare their hashes; report each span."""
        problems = [_no_snapshot_message(one) for one in self._timelines if not one.snapshots]
        for timeline in self._timelines:
            replayed: dict[int, tuple[int, int]] = {}  # hashes by log index
            for start, following in zip_longest(timeline.snapshots, timeline.snapshots[1:]):
                limit = following.last if following else timeline.last
                try:
                    report(self._verify_replay_from_snapshot(timeline, start, limit, replayed))
                except BackupError as error:
                    problems.append(str(error))
        if problems:
            raise BackupError("\n".join(problems))

    def _verify_replay_from_snapshot(
        self, timeline: Timeline, start: SnapshotFile, limit: int, replayed: dict[int, tuple[int, int]]
    ) -> str:
        reach = timeline.last_reachable_index(start.last)
        # Only a later snapshot makes a gap acceptable.
        goal = RestorePoint() if start == timeline.snapshots[-1] else RestorePoint(last=min(limit, reach))
        with self._temporary_backend(timeline, [start], None) as (_, backend, _):
            if start.last in replayed and replayed[start.last] != _compute_store_hashes(backend):
                raise BackupError(
                    f"snapshot {timeline.directory}{start.name} and the state replayed from the previous "
                    "snapshot differ in hash; take a new backup"
                )
            replay = Replay(timeline, start, goal, _load_applier_plugins)
            self._replay_log_segments(replay, backend)
            hashes = replayed[replay.last] = _compute_store_hashes(backend)
        if reach < limit:
            timeline.check_no_lost_segment(reach)
            self._print_notice(f"Warning: timeline {timeline.id} has a gap after revision {replay.revision}")
        span = f"{start.revision} to {replay.revision}"
        return f"timeline {timeline.id}: replayed revisions {span}, hash {hashes[0]}"

    def restore(self, goal: RestorePoint, options: RestoreOptions) -> None:
        """Restore the backup up to the point ``goal`` into a data directory for a member of a new cluster."""
        membership_from_options(options)  # Bad flags are reported before the download.
        timeline, candidates = self._plan_restore(goal)
        with stage_member_data_dir(options.data_dir, options.wal_dir) as member:
            path = os.path.join(member.directory, "snapshot.db")
            start = self._download_snapshot(timeline, candidates, path, not options.skip_hash_check)
            replay = Replay(timeline, start, goal, _load_applier_plugins)
            checked = replace(options, skip_hash_check=True)
            restore_into_staging_dir(
                member,
                path,
                checked,
                self._report_progress,
                lambda backend: self._replay_log_segments(replay, backend),
            )
            os.remove(path)
        self._print_restored_revision(replay, options.data_dir)

    def export_snapshot(self, goal: RestorePoint, output: str, check: bool) -> None:
        """Restore the backup up to the point ``goal`` into a new snapshot file."""
        timeline, candidates = self._plan_restore(goal)
        parent = os.path.dirname(os.path.abspath(output))
        require_path_exists(parent)
        if os.path.lexists(output):
            raise BackupError(f"{output} exists; remove it or choose another --output")
        with self._temporary_backend(timeline, candidates, parent, check) as (start, backend, path):
            replay = Replay(timeline, start, goal, _load_applier_plugins)
            self._replay_log_segments(replay, backend)
            self._print_notice(f"writing {output}")
            with closing(backend.read()) as view:
                write_bbolt_file(view, path, self._report_progress)
            os.rename(path, output)
        LocalFiles().sync_directory(parent)
        self._print_restored_revision(replay, output)

    def _plan_restore(self, goal: RestorePoint) -> tuple[Timeline, list[SnapshotFile]]:
        if len(self._timelines) > 1:
            raise BackupError(
                f"the source has several timelines ({_timeline_ids(self._timelines)}): "
                "compare them with `backup list` and choose one with --timeline"
            )
        [timeline] = self._timelines
        if not timeline.snapshots:
            raise BackupError(_no_snapshot_message(timeline))
        if not (candidates := candidate_snapshots(timeline, goal)):
            _, revision, time_ms = timeline.snapshots[0]
            raise BackupError(
                "cannot restore to the requested point; choose a later --to: the oldest restorable state "
                f"is revision {revision} at {_format_timestamp(time_ms)}"
            )
        return timeline, candidates

    def _download_snapshot(
        self, timeline: Timeline, candidates: Sequence[SnapshotFile], path: str, check: bool
    ) -> SnapshotFile:
        """Copy the first intact snapshot of ``candidates`` to ``path``, and return it."""
        start, *others = candidates
        self._print_notice(f"loading snapshot {timeline.directory}{start.name}")
        try:
            with adding_path_to_errors(path), create_private_file(path) as file:
                for chunk in timeline.read_snapshot(start, check):  # The archive does not list sizes.
                    require_free_space(LocalFiles(), os.path.dirname(path), len(chunk), "download the backup")
                    file.write(chunk)
        except BackupError as error:
            if not others:
                raise BackupError(f"{error}; no other snapshot in the backup can replace it") from error
            self._print_notice(f"Warning: {error}; trying another snapshot")
            return self._download_snapshot(timeline, others, path, check)
        return start

    @contextmanager
    def _temporary_backend(
        self, timeline: Timeline, candidates: Sequence[SnapshotFile], parent: str | None, check: bool = True
    ) -> Iterator[tuple[SnapshotFile, IBackend, str]]:
        """Yield the first intact snapshot, a temporary backend that holds it, and an unused file path."""
        with TemporaryDirectory(prefix="twistedetcd-replay-", dir=parent) as directory:
            path, store = os.path.join(directory, "snapshot.db"), os.path.join(directory, "store")
            start = self._download_snapshot(timeline, candidates, path, check)
            os.mkdir(store)
            with open_bbolt_file(path) as image:
                backend = copy_bbolt_to_backend(image, "lmdb", store, self._report_progress)
            with closing(backend):
                os.remove(path)
                yield start, backend, path

    def _replay_log_segments(self, replay: Replay, backend: IBackend) -> None:
        self._report_progress(1)  # of loading the snapshot
        self._print_notice(f"replaying entries after revision {replay.revision}")
        replay.run(backend, self._report_progress)
        self._report_progress(1)

    def _print_restored_revision(self, replay: Replay, path: str) -> None:
        self._print_notice(
            f"restored revision {replay.revision} as of {_format_timestamp(replay.time_ms)} to {path}"
        )


def _load_applier_plugins(spec: str) -> Sequence[ApplierWrapper]:
    try:
        return ApplierPlugins("").applier_wrappers(spec)
    except MemberError as error:
        raise BackupError(
            f"install the applier plugins {spec!r} to replay the backup: {error.__cause__}"
        ) from error


def _compute_store_hashes(backend: IBackend) -> tuple[int, int]:
    """Return the HashKV of a store, and a hash of its leases, users, roles and alarms."""
    with closing(backend.read()) as view:
        others = checksum((LEASE, AUTH_USERS, AUTH_ROLES, ALARM), lambda name: view.range(name, b"", None))
    return compute_kv_hash(OpenedDatabase(backend, [], 0), 0).hash, others.crc


def _no_snapshot_message(timeline: Timeline) -> str:
    return f"timeline {timeline.id} has no verified snapshot (a .db file with its .sha256 file)"


def _timeline_ids(timelines: Sequence[Timeline]) -> str:
    return ", ".join(one.id for one in timelines)


def _format_timestamp(time_ms: int) -> str:
    return (_EPOCH + time_ms * _MILLISECOND).isoformat(timespec="milliseconds").replace("+00:00", "Z")
