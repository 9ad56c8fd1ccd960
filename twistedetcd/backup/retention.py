"""
Decides which files of a timeline, and which abandoned timelines, have expired.

Snapshots that are an interval apart make up the retention window.  Gaps in the archive and ``backup now``
add snapshots between those.  These extra ones are limited separately, so that they neither shorten the
window nor fill the target.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from twistedetcd.backup.catalog import Timeline
from twistedetcd.backup.coverage import Coverage
from twistedetcd.backup.histories import BackupHistory
from twistedetcd.backup.names import (
    CHECKSUM_SUFFIX,
    FORMAT_1_POINTER_FILE,
    FORMAT_MARKER_FILE,
    UPLOAD_CHECK_PREFIX,
    SnapshotFile,
    parse_snapshot_names,
)
from twistedetcd.backup.targets import PARTIAL_SUFFIX

EXTRA_SNAPSHOTS_MAX = 2
"""
The most snapshots to keep between the scheduled ones.

A timeline also has ``--backup-keep`` plus one scheduled snapshots, and one more during an upload.
"""
_INTERVAL_JITTER = 0.05  # Snapshots are dated when they are ready, which is not exactly on schedule.


class RetentionPolicy(NamedTuple):
    """The values of ``--backup-interval`` and ``--backup-keep``."""

    interval_seconds: float
    snapshot_count: int

    @property
    def window_seconds(self) -> float:
        """How far back a restore is meant to reach."""
        return self.interval_seconds * self.snapshot_count

    def select_snapshots(self, timeline: Timeline, snapshots: Sequence[SnapshotFile]) -> list[SnapshotFile]:
        """Return those of a timeline's usable ``snapshots`` that stay.  The newest one always does."""
        spacing_ms = 1000 * self.interval_seconds * (1 - _INTERVAL_JITTER)
        scheduled: list[SnapshotFile] = []
        for snapshot in snapshots:
            # The difference is negative if the clock was set back.
            if not scheduled or abs(snapshot.time_ms - scheduled[-1].time_ms) >= spacing_ms:
                scheduled.append(snapshot)
        # The window has ``snapshot_count`` intervals, and needs a snapshot at each end.
        del scheduled[: -(self.snapshot_count + 1)]
        kept = list(snapshots[snapshots.index(scheduled[0]) :]) if scheduled else []
        reach = {snapshot: timeline.last_reachable_index(snapshot) for snapshot in kept}

        def restorable_ms_lost_without(position: int) -> int:
            snapshot = kept[position]
            if reach[kept[position - 1]] >= snapshot.last_index:
                return 0  # A replay from the previous snapshot gives the same states.
            return abs(kept[position + 1].time_ms - snapshot.time_ms)

        # Drop the least useful extra snapshots.  The newest is no candidate.
        while len(kept) > len(scheduled) + min(EXTRA_SNAPSHOTS_MAX, self.snapshot_count):
            extras = [at for at, snapshot in enumerate(kept[:-1]) if snapshot not in scheduled]
            del kept[min(extras, key=restorable_ms_lost_without)]
        return kept


def expired_file_names(timeline: Timeline, kept: Sequence[SnapshotFile]) -> Iterator[str]:
    """Yield the files that the ``kept`` snapshots do not need.  Deleting them in order breaks no chain."""
    yield from snapshot_file_names(snapshot for snapshot in timeline.snapshots if snapshot not in kept)
    has_first_segment = timeline.segments and timeline.segments[0].sequence == 1
    if kept[0] == timeline.snapshots[0] and has_first_segment:
        return  # The entries before a timeline's first snapshot show which history it continues.
    # A segment is needed if it has entries after the oldest kept snapshot, or links a kept one.
    digests = {snapshot.name_digest for snapshot in kept if not snapshot.is_format_1}
    needed = (
        file
        for file in timeline.segments
        if file.last_index > kept[0].last_index or file.snapshot_digest in digests
    )
    if (first_needed := next(needed, None)) is None:
        return
    if first_needed.sequence > 1 and any(snapshot.is_format_1 for snapshot in kept):
        return  # A snapshot of format 1 belongs to the chain only through the first segment.
    for file in timeline.all_segments:
        # The segments of format 1 all have the sequence number 0, so their indexes decide.
        is_expired_format_1 = file.is_format_1 and file.last_index <= kept[0].last_index
        if file.sequence < first_needed.sequence or is_expired_format_1:
            yield file.name
    if not first_needed.is_format_1 and FORMAT_1_POINTER_FILE in timeline.file_names:
        yield FORMAT_1_POINTER_FILE


def expired_timelines(
    history: BackupHistory, own: Coverage, is_removed: Callable[[str], bool], now_ms: int
) -> Iterator[Timeline]:
    """
    Yield the timelines of a member's history that have no writer, and are older than the retention window.

    Args:
        history: The backups of the history.
        own: The member's own timeline among them, which must have a snapshot.
        is_removed: Returns whether the member with a hexadecimal ID was removed from the cluster.
        now_ms: The member's wall clock.
    """
    # While snapshots fail, the member's timeline may continue after a gap, with entries that restore nothing.
    restorable_index = own.timeline.last_reachable_index(own.timeline.snapshots[-1])
    for coverage in history.timelines:
        timeline = coverage.timeline
        if timeline.directory == own.timeline.directory or timeline.is_copy or timeline.missing_key:
            continue
        # Members can have different settings, so the longer window applies.  A window of 0 is unknown.
        window_ms = 1000 * max(own.window_seconds, coverage.window_seconds)
        are_windows_known = own.window_seconds and coverage.window_seconds
        is_old = are_windows_known and coverage.last_activity_ms < now_ms - window_ms
        # The log must agree with the times, because the member's clock may have been set back.
        has_successor = any(
            other.timeline.member_id == timeline.member_id
            and other.last_activity_ms > coverage.last_activity_ms
            and other.timeline.last_index >= timeline.last_index
            for other in history.timelines
        )
        # A timeline stays until the member's own can restore at least as much of the log.
        is_passed = timeline.last_index <= restorable_index
        # A member that is only down may return to its timeline, unless it has begun another or was removed.
        if is_old and is_passed and (has_successor or is_removed(timeline.member_id)):
            yield timeline


def timeline_file_names(timeline: Timeline) -> Iterator[str]:
    """
    Yield the files that a member wrote to a timeline, in the order in which to delete them.

    The deletion may be interrupted.  Snapshots go first, so that the rest cannot restore an outdated state.
    History records go last, because retention needs them to recognize the timeline and finish the deletion.
    """
    names = timeline.file_names
    yield from filter(names.__contains__, snapshot_file_names(parse_snapshot_names(names)))
    partial_suffixes = tuple(suffix + PARTIAL_SUFFIX for suffix in (".db", CHECKSUM_SUFFIX, ".log", ".json"))
    yield from sorted(name for name in names if name.endswith(partial_suffixes))
    yield from upload_check_names(timeline)
    yield from (name for name in (FORMAT_1_POINTER_FILE, FORMAT_MARKER_FILE) if name in names)
    yield from (file.name for file in timeline.all_segments)
    yield from timeline.record_names


def upload_check_names(timeline: Timeline) -> list[str]:
    """Return the test files that an S3 target has uploaded to a timeline, and has failed to delete."""
    return sorted(name for name in timeline.file_names if name.startswith(UPLOAD_CHECK_PREFIX))


def abandoned_snapshots(timeline: Timeline) -> list[SnapshotFile]:
    """
    Return the leftovers of interrupted uploads: snapshots without a checksum file, or that no segment names.

    A good snapshot looks the same if its checksum file or that segment was lost.  So while the timeline has
    no usable snapshot, one such snapshot is left out of the result.
    """
    names = timeline.file_names
    # A snapshot of format 1 has an empty digest, and needs no link.
    digests = {"", *(file.snapshot_digest for file in timeline.all_segments)}
    abandoned = [
        snapshot
        for snapshot in parse_snapshot_names(names)
        if snapshot.name_digest not in digests or snapshot.name + CHECKSUM_SUFFIX not in names
    ]
    if not timeline.present_snapshots and (
        complete := [snapshot for snapshot in abandoned if snapshot.name in names]
    ):
        # Spare the newest one that was verified, or else the newest.
        abandoned.remove(
            max(complete, key=lambda snapshot: (snapshot.name + CHECKSUM_SUFFIX in names, snapshot))
        )
    return abandoned


def snapshot_file_names(snapshots: Iterable[SnapshotFile]) -> Iterator[str]:
    """
    Yield the files of snapshots, in the order in which to delete them.

    The checksum file comes first, because one that is left without its database looks like a lost snapshot.
    """
    for snapshot in snapshots:
        yield snapshot.name + CHECKSUM_SUFFIX
        yield snapshot.name
