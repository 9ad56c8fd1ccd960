"""``backup prune``: deletes the timelines to which no member writes any more."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from functools import cache, partial

from twistedetcd.backup.catalog import Timeline
from twistedetcd.backup.coverage import Coverage, format_time
from twistedetcd.backup.histories import group_by_history
from twistedetcd.backup.names import (
    FORMAT_1_POINTER_FILE,
    FORMAT_MARKER_FILE,
    parse_snapshot_names,
)
from twistedetcd.backup.retention import snapshot_file_names
from twistedetcd.backup.targets import PARTIAL_SUFFIX
from twistedetcd.cli.utl.backup_source import BackupSource
from twistedetcd.errors import BackupError

NAMED_TIMELINE_DEAD_AFTER_SECONDS = 120.0
"""A running member writes several times in this period, unless it is idle and runs release 0.2.0."""


def prune_timelines(
    source: BackupSource, cutoff_ms: int, is_named: bool, is_confirmed: bool, report: Callable[[str], None]
) -> None:
    """
    Report which of the selected timelines are dead, and delete them if ``is_confirmed``.

    Args:
        source: The backups.
        cutoff_ms: A timeline that has nothing after this time is dead.
        is_named: Whether the user has named the timeline, and so has decided that its history can go.
        is_confirmed: Whether to delete anything.
        report: Receives the plan.

    Raises:
        BackupError: The named timeline must be kept.
    """
    # The branches that two copies of a member wrote share their files, so they are deleted together.
    live_directories = {
        one.timeline.directory for one in source.all_timelines if _last_activity_ms(one) > cutoff_ms
    }
    live = [one for one in source.all_timelines if one.timeline.directory in live_directories and one.ranges]
    is_restorable = cache(partial(_has_intact_snapshot, warn=source.warn))
    doomed: dict[str, Timeline] = {}
    for coverage in source.selected_timelines:
        timeline = coverage.timeline
        if is_named:
            survivors = [one for one in source.all_timelines if one.timeline.directory != timeline.directory]
        else:
            survivors = [one for one in live if one.timeline.cluster_id == timeline.cluster_id]
        if timeline.directory in live_directories:
            reason = f"it was in use after {format_time(cutoff_ms)}; see --older-than"
        elif not is_named and not survivors:
            reason = "no timeline of its cluster is in use; name it with --timeline to delete it"
        elif not is_named and coverage.highest_revision > max(one.highest_revision for one in survivors):
            reason = "it has later revisions than the timelines in use; name it with --timeline to delete it"
        elif not any(map(is_restorable, survivors)):
            reason = "no other timeline has an intact snapshot"
        else:
            doomed[timeline.directory] = timeline
            continue
        if is_named:
            raise BackupError(f"timeline {timeline.id} cannot be deleted: {reason}")
        report(f"keep timeline {timeline.id}: {reason}")
    continued = [
        one
        for best, *others in group_by_history(source.all_timelines)
        for one in others
        if best.timeline.directory not in doomed
    ]
    for coverage in source.all_timelines:
        if coverage.timeline.directory in doomed:
            end = f"revision {coverage.highest_revision} at {format_time(_last_activity_ms(coverage))}"
            loss = "" if coverage in continued else "; NO OTHER TIMELINE IS KNOWN TO HAVE ITS WRITES"
            report(f"delete timeline {coverage.timeline.id}: it ends with {end}{loss}")
    if not doomed:
        report("Nothing to delete.")
    elif not is_confirmed:
        report("Nothing was deleted. To confirm, run the command again with --yes.")
    else:
        for timeline in doomed.values():
            for name in _backup_file_names(timeline):
                source.target.delete(timeline.directory + name)
            report(f"deleted {timeline.directory}")


def _has_intact_snapshot(coverage: Coverage, warn: Callable[[str], None]) -> bool:
    for snapshot in reversed(coverage.timeline.present_snapshots):
        try:
            deque(coverage.timeline.read_snapshot(snapshot), maxlen=0)
        except BackupError as error:
            warn(str(error))
        else:
            return True
    return False


def _last_activity_ms(coverage: Coverage) -> int:
    times_ms = [one.end_ms for one in coverage.periods] + [one.time_ms for one in coverage.timeline.snapshots]
    return max(times_ms, default=0)


def _backup_file_names(timeline: Timeline) -> Iterator[str]:
    """Yield the files that a member wrote.  Snapshots come first, so that no shortened backup is left."""
    yield from snapshot_file_names(parse_snapshot_names(timeline.file_names))
    yield from (
        name
        for name in timeline.file_names
        if name.endswith((".db" + PARTIAL_SUFFIX, ".log" + PARTIAL_SUFFIX))
    )
    yield from (name for name in (FORMAT_1_POINTER_FILE, FORMAT_MARKER_FILE) if name in timeline.file_names)
    yield from (file.name for file in timeline.all_segments)
