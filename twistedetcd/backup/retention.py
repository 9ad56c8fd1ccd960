"""
Decides which files of a timeline have expired.

Snapshots that are an interval apart make up the retention window.  Gaps in the archive and ``backup now``
add snapshots between those.  These extra ones are limited separately, so that they neither shorten the
window nor fill the target.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from twistedetcd.backup.catalog import Timeline
from twistedetcd.backup.names import (
    CHECKSUM_SUFFIX,
    FORMAT_1_POINTER_FILE,
    SnapshotFile,
    parse_snapshot_names,
)

EXTRA_SNAPSHOTS_MAX = 3
_INTERVAL_JITTER = 0.05  # Snapshots are dated when they are ready, which is not exactly on schedule.


class RetentionPolicy(NamedTuple):
    """The values of ``--backup-interval`` and ``--backup-keep``."""

    interval_seconds: float
    snapshot_count: int

    def select_snapshots(self, timeline: Timeline, snapshots: Sequence[SnapshotFile]) -> list[SnapshotFile]:
        """Return those of a timeline's usable ``snapshots`` that stay.  The newest one always does."""
        spacing_ms = 1000 * self.interval_seconds * (1 - _INTERVAL_JITTER)
        scheduled: list[SnapshotFile] = []
        for snapshot in snapshots:
            if not scheduled or abs(snapshot.time_ms - scheduled[-1].time_ms) >= spacing_ms:
                scheduled.append(snapshot)
        del scheduled[: -self.snapshot_count]
        kept = list(snapshots[snapshots.index(scheduled[0]) :]) if scheduled else []
        reach = {one: timeline.last_reachable_index(one) for one in kept}

        def restorable_ms_lost_without(position: int) -> int:
            snapshot = kept[position]
            if reach[kept[position - 1]] >= snapshot.last_index:
                return 0
            return abs(kept[position + 1].time_ms - snapshot.time_ms)

        while len(kept) > len(scheduled) + min(EXTRA_SNAPSHOTS_MAX, self.snapshot_count):
            extras = [at for at, one in enumerate(kept[:-1]) if one not in scheduled]
            del kept[min(extras, key=restorable_ms_lost_without)]
        return kept


def expired_file_names(timeline: Timeline, kept: Sequence[SnapshotFile]) -> Iterator[str]:
    """Yield the files that the ``kept`` snapshots do not need.  Deleting them in order breaks no chain."""
    yield from snapshot_file_names(one for one in timeline.snapshots if one not in kept)
    if kept[0] == timeline.snapshots[0] and timeline.segments[:1] and timeline.segments[0].sequence == 1:
        return  # The entries before a timeline's first snapshot show which history it continues.
    digests = {one.name_digest for one in kept if one.digest}
    needed = (
        file
        for file in timeline.segments
        if file.last_index > kept[0].last_index or file.snapshot_digest in digests
    )
    if (first_needed := next(needed, None)) is None:
        return
    if first_needed.sequence > 1 and not all(one.digest for one in kept):
        return  # A snapshot of format 1 belongs to the chain only through the first segment.
    for file in timeline.all_segments:
        if file.sequence < first_needed.sequence or (
            not file.sequence and file.last_index <= kept[0].last_index
        ):
            yield file.name
    if first_needed.sequence and FORMAT_1_POINTER_FILE in timeline.file_names:
        yield FORMAT_1_POINTER_FILE


def abandoned_snapshots(timeline: Timeline) -> list[SnapshotFile]:
    """
    Return the snapshots that were not verified, or that no branch of the chain refers to.

    A lost small file makes a good snapshot look like that, so one is spared until the timeline has another.
    """
    names, digests = timeline.file_names, {"", *(file.snapshot_digest for file in timeline.all_segments)}
    abandoned = [
        one
        for one in parse_snapshot_names(names)
        if one.name_digest not in digests or one.name + CHECKSUM_SUFFIX not in names
    ]
    if not timeline.present_snapshots and (complete := [one for one in abandoned if one.name in names]):
        abandoned.remove(max(complete, key=lambda one: (one.name + CHECKSUM_SUFFIX in names, one)))
    return abandoned


def snapshot_file_names(snapshots: Iterable[SnapshotFile]) -> Iterator[str]:
    """Yield the files of snapshots.  The checksum comes first: without the database, it signals a loss."""
    for snapshot in snapshots:
        yield snapshot.name + CHECKSUM_SUFFIX
        yield snapshot.name
