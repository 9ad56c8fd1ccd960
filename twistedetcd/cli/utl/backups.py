"""Verifying and restoring the backups that ``--backup-to`` writes."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import zip_longest
from tempfile import TemporaryDirectory

from twistedetcd.apply.chain import ApplierWrapper
from twistedetcd.backup.catalog import Timeline
from twistedetcd.backup.coverage import MILLISECOND, UNIX_EPOCH, Coverage, format_time
from twistedetcd.backup.histories import group_by_history
from twistedetcd.backup.names import SnapshotFile
from twistedetcd.backup.planning import (
    RestorePlan,
    RestorePoint,
    no_snapshot_message,
    offers_point,
    plan_restore,
)
from twistedetcd.backup.replay import Replay, ReplayGoal
from twistedetcd.backup.targets import create_private_file
from twistedetcd.cli.errors import bad_arguments_error
from twistedetcd.cli.moments import parse_revision_or_time
from twistedetcd.cli.progress import ProgressCallback
from twistedetcd.cli.utl.backup_list import describe_histories
from twistedetcd.cli.utl.backup_source import BackupSource, format_timeline_ids
from twistedetcd.cli.utl.convert import write_bbolt_file
from twistedetcd.cli.utl.members import stage_member_data_dir
from twistedetcd.cli.utl.restore import RestoreOptions, membership_from_options, restore_into_staging_dir
from twistedetcd.cli.utl.status import compute_store_hashes
from twistedetcd.cli.utl.stores import require_path_exists
from twistedetcd.errors import BackupError, MemberError
from twistedetcd.files.local import LocalFiles, adding_path_to_errors
from twistedetcd.files.space import require_free_space
from twistedetcd.interfaces import IBackend
from twistedetcd.startup.applier_plugins import ApplierPlugins
from twistedetcd.startup.conversion.etcd_data import copy_bbolt_to_backend, open_bbolt_file

SUGGESTED_REVISION_BUMP = 1_000_000_000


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
    return RestorePoint(time_ms=(time - UNIX_EPOCH) // MILLISECOND)


class BackupArchive:
    """
    Replays the backups of a source.  Methods raise `MemberError` or `OSError` on failure.

    Args:
        source: The backups.
        progress: Receives the progress of each step.
    """

    def __init__(self, source: BackupSource, progress: ProgressCallback) -> None:
        self._source = source
        self._report_progress = progress

    def verify(self, report: Callable[[str], None], age_seconds_max: float | None = None) -> None:
        """Replay from each snapshot to the next one and compare their hashes; report each span."""
        timelines = [one.timeline for one in self._source.selected_timelines]
        problems = [no_snapshot_message(one.id) for one in timelines if not one.snapshots]
        if age_seconds_max is not None:
            problems += self._age_problems(age_seconds_max)
        for timeline in timelines:
            replayed: dict[int, tuple[int, int, int]] = {}  # hashes by log index
            for start, following in zip_longest(timeline.snapshots, timeline.snapshots[1:]):
                try:
                    report(self._verify_replay_from_snapshot(timeline, start, following, replayed))
                except BackupError as error:
                    problems.append(str(error))
        if problems:
            raise BackupError("\n".join(dict.fromkeys(problems)))

    def _age_problems(self, age_seconds_max: float) -> Iterator[str]:
        """Yield a problem for each cluster none of whose timelines is recent."""
        ends_ms: dict[str, int] = {}
        for one in self._source.selected_timelines:
            if one.ranges:
                cluster = one.timeline.cluster_id
                ends_ms[cluster] = max(one.end_ms, ends_ms.get(cluster, 0))
        for cluster, end_ms in ends_ms.items():
            age_seconds = datetime.now(UTC).timestamp() - end_ms / 1000
            subject = f"the backup of cluster {cluster} ends at {format_time(end_ms)}"
            if age_seconds > age_seconds_max:
                yield (
                    f"{subject}, {age_seconds:.0f} s ago, which is more than --max-age; check the logs of "
                    "its members, or prune its timelines if it no longer exists"
                )
            elif -age_seconds > age_seconds_max:
                yield f"{subject}, which is in the future; check the clocks"

    def _verify_replay_from_snapshot(
        self,
        timeline: Timeline,
        start: SnapshotFile,
        following: SnapshotFile | None,
        replayed: dict[int, tuple[int, int, int]],
    ) -> str:
        reach = timeline.last_reachable_index(start)
        limit = following.last_index if following else timeline.last_index
        with self._temporary_backend(timeline, [start], None) as (_, backend, _):
            if start.last_index in replayed and replayed[start.last_index] != compute_store_hashes(backend):
                raise BackupError(
                    f"snapshot {timeline.directory}{start.name} and the state replayed from the previous "
                    "snapshot differ in hash; take a new backup"
                )
            replay = Replay(timeline, start, ReplayGoal(min(limit, reach)), _load_applier_plugins)
            self._replay_log_segments(replay, backend)
            hashes = replayed[replay.index] = compute_store_hashes(backend)
        if following is None:
            timeline.check_no_later_snapshot()
        if reach < limit or following is None:
            timeline.check_no_lost_segment(start)
        if reach < limit:
            gap = f"timeline {timeline.id} has a gap after revision {replay.revision}"
            if following is None:
                raise BackupError(f"{gap}, and no snapshot after it")
            self._source.warn(gap)
        span = f"{start.revision} to {replay.revision}"
        return f"timeline {timeline.id}: replayed revisions {span}, hash {hashes[0]}"

    def restore(self, point: RestorePoint, options: RestoreOptions) -> None:
        """Restore the state at a point into a data directory for a member of a new cluster."""
        membership_from_options(options)  # Bad flags are reported before the download.
        coverage, plan = self._plan_restore(point)
        timeline = coverage.timeline
        if point.revision is not None:  # before the download, so that the user need not wait twice
            self._warn_of_reused_revisions(point.revision + options.bump_revision, "restore again with")
        with stage_member_data_dir(options.data_dir, options.wal_dir) as member:
            path = os.path.join(member.directory, "snapshot.db")
            start = self._download_snapshot(timeline, plan.snapshots, path, not options.skip_hash_check)
            replay = Replay(timeline, start, plan.goal, _load_applier_plugins)
            checked = replace(options, skip_hash_check=True)
            restore_into_staging_dir(
                member,
                path,
                checked,
                self._report_progress,
                lambda backend: self._replay_log_segments(replay, backend),
            )
            os.remove(path)
        self._warn_of_reused_revisions(replay.revision + options.bump_revision, "restore again with")
        self._print_restored_revision(coverage, plan, replay, options.data_dir)

    def export_snapshot(self, point: RestorePoint, output: str, check: bool) -> None:
        """Restore the state at a point into a new snapshot file."""
        coverage, plan = self._plan_restore(point)
        parent = os.path.dirname(os.path.abspath(output))
        require_path_exists(parent)
        if os.path.lexists(output):
            raise BackupError(f"{output} exists; remove it or choose another --output")
        with self._temporary_backend(coverage.timeline, plan.snapshots, parent, check) as (
            start,
            backend,
            path,
        ):
            replay = Replay(coverage.timeline, start, plan.goal, _load_applier_plugins)
            self._replay_log_segments(replay, backend)
            self._source.print_notice(f"writing {output}")
            with closing(backend.read()) as view:
                write_bbolt_file(view, path, self._report_progress)
            os.rename(path, output)
        LocalFiles().sync_directory(parent)
        self._warn_of_reused_revisions(replay.revision, "run `snapshot restore` with")
        self._print_restored_revision(coverage, plan, replay, output)

    def _plan_restore(self, point: RestorePoint) -> tuple[Coverage, RestorePlan]:
        source = self._source
        coverage, *others = source.selected_timelines
        histories = group_by_history(source.all_timelines)
        if others:
            advice = describe_histories(histories) if histories else "see `backup list`"
            raise BackupError(
                f"the source has several timelines ({format_timeline_ids([coverage, *others])}); {advice}"
            )
        try:
            plan = plan_restore(coverage, point, source.warn)
        except BackupError as error:
            for other in (one for group in histories if coverage in group for one in group):
                if other is not coverage and offers_point(other, point):
                    raise BackupError(
                        f"{error}; --timeline={other.timeline.id} has the requested point"
                    ) from error
            raise
        if plan.goal.last_index >= coverage.timeline.last_index and point.revision is None:
            for best, *rest in histories:
                if coverage in rest and best.ranges[-1].last_revision > coverage.ranges[-1].last_revision:
                    source.warn(f"this timeline lacks later writes; {describe_histories([[best]])}")
        return coverage, plan

    def _warn_of_reused_revisions(self, revision: int, action: str) -> None:
        issued = max(one.highest_revision for one in self._source.all_timelines)
        if issued > revision:
            bump = SUGGESTED_REVISION_BUMP * (1 + issued // SUGGESTED_REVISION_BUMP)
            self._source.warn(
                f"the restored cluster will reuse revisions up to {issued}, so clients that "
                f"watch or cache keys can miss changes; to prevent this, {action} "
                f"--bump-revision={bump} --mark-compacted"
            )

    def _download_snapshot(
        self, timeline: Timeline, candidates: Sequence[SnapshotFile], path: str, check: bool
    ) -> SnapshotFile:
        """Copy the first intact snapshot of ``candidates`` to ``path``, and return it."""
        start, *others = candidates
        self._source.print_notice(f"loading snapshot {timeline.directory}{start.name}")
        try:
            with adding_path_to_errors(path), create_private_file(path) as file:
                for chunk in timeline.read_snapshot(start, check):  # The archive does not list sizes.
                    require_free_space(LocalFiles(), os.path.dirname(path), len(chunk), "download the backup")
                    file.write(chunk)
        except BackupError as error:
            if not others:
                raise BackupError(
                    f"{error}; no other snapshot in the backup can replace it"
                    f"{_describe_other_snapshots(timeline, start)}"
                ) from error
            self._source.warn(f"{error}; trying another snapshot")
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
        self._source.print_notice(f"replaying entries after revision {replay.revision}")
        replay.run(backend, self._report_progress)
        self._report_progress(1)

    def _print_restored_revision(
        self, coverage: Coverage, plan: RestorePlan, replay: Replay, path: str
    ) -> None:
        time_ms = plan.time_ms or (replay.time_ms if coverage.is_entry_dated(replay.index) else 0)
        time = f" as of {format_time(time_ms)}" if time_ms else ""
        self._source.print_notice(f"restored revision {replay.revision}{time} to {path}")


def _describe_other_snapshots(timeline: Timeline, unusable: SnapshotFile) -> str:
    """Return the end of a message that names the nearest revisions that do not need a snapshot."""
    others = timeline.present_snapshots
    earlier = [one for one in others if timeline.last_reachable_index(one) < unusable.last_index]
    revisions = [Coverage(timeline, lambda _: None).last_reachable_state(one)[1] for one in earlier[-1:]]
    revisions += [one.revision for one in others if one.revision > unusable.revision][:1]
    return f"; try {' or '.join(f'--to={one}' for one in revisions)}" if revisions else ""


def _load_applier_plugins(spec: str) -> Sequence[ApplierWrapper]:
    try:
        return ApplierPlugins("").applier_wrappers(spec)
    except MemberError as error:
        raise BackupError(
            f"install the applier plugins {spec!r} to replay the backup: {error.__cause__}"
        ) from error
