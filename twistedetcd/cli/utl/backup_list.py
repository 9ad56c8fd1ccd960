"""``backup list``: the restorable ranges, and which timeline to restore."""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from twistedetcd.backup.coverage import Coverage, RestorableRange, format_time
from twistedetcd.backup.planning import no_snapshot_message
from twistedetcd.backup.targets import key_ids_of
from twistedetcd.cli.printing import format_table
from twistedetcd.cli.utl.backup_source import BackupSource
from twistedetcd.errors import BackupError

UNCLEAR_CHOICE = (
    "the histories of the timelines differ, or cannot be compared, and the newest is not always the right one"
)
_UNKNOWN_PERIODS_SHOWN_MAX = 5


class RangeRow(NamedTuple):
    """
    A restorable range as ``backup list`` prints it.

    Attributes:
        recommended: Whether this is the most complete timeline of the current history.
        unknown_times: The first and last time of each period in the range that cannot be restored by time.
        highest_revision: The highest that the whole source has seen, so it is equal in all rows.
    """

    cluster: str
    member: str
    timeline: str
    first_revision: int
    last_revision: int
    first_time: str
    last_time: str
    snapshots: int
    recommended: bool
    unknown_times: Sequence[tuple[str, str]]
    highest_revision: int


def list_ranges(source: BackupSource) -> list[RangeRow]:
    """Return the rows of the selected timelines, and print whether they belong to one history."""
    current = source.current_history
    recommended = current.timelines[0] if current and current.timelines[0].ranges else None
    rows = []
    for coverage in source.selected_timelines:
        if not coverage.ranges:
            source.warn(no_snapshot_message(coverage.timeline.id))
        try:
            coverage.timeline.check_no_later_snapshot()
        except BackupError as error:
            source.warn(str(error))
        if coverage.timeline.is_copy:
            source.print_notice(f"{coverage.timeline.directory} is a copy of timeline {coverage.timeline.id}")
        rows += [
            _build_row(coverage, restorable, coverage is recommended, source.highest_revision)
            for restorable in coverage.ranges
        ]
    if current is None:
        source.warn(f"{UNCLEAR_CHOICE}: a member that lost its data starts an empty history")
    elif recommended is not None and len(source.all_timelines) > 1:
        is_only = len(source.histories) == 1
        reason = "the timelines belong to one history" if is_only else "one history is current"
        source.print_notice(
            f"{reason}, so a restore needs no --timeline; the most complete is {describe_end(recommended)}"
        )
    for line in _describe_keys(source):
        source.print_notice(line)
    return rows


def _describe_keys(source: BackupSource) -> Iterator[str]:
    """Say which timelines need each key, and which are plain, unless nothing is encrypted."""
    used = sorted(timeline.key_id for timeline in source.listed if timeline.key_id)
    if not (key_ids := dict.fromkeys((*key_ids_of(source.target), *used))):
        return
    if any(timeline.target_root is None for timeline in source.listed):
        yield "to see which keys are needed, give the value of --backup-to as the source"
        return
    for key_id in key_ids:
        if ids := [timeline.id for timeline in source.listed if timeline.key_id == key_id]:
            yield f"key {key_id} is needed for these timelines: {', '.join(ids)}"
        else:
            yield f"key {key_id} is not needed for any timeline in {source.location}"
    if ids := [timeline.id for timeline in source.listed if not timeline.key_id]:
        yield f"these timelines are not encrypted: {', '.join(ids)}"


def _build_row(
    coverage: Coverage, restorable: RestorableRange, is_recommended: bool, highest_revision: int
) -> RangeRow:
    times, snapshot_ms = restorable.times, restorable.snapshots[-1].time_ms
    # Without dated periods, the columns show when the snapshot was taken, but do not offer that time.
    unknown = (
        [(end + 1, start - 1) for (_, end), (start, _) in pairwise(times)] if times else [(snapshot_ms,) * 2]
    )
    return RangeRow(
        coverage.timeline.cluster_id,
        coverage.timeline.member_id,
        coverage.timeline.id,
        restorable.first_revision,
        restorable.last_revision,
        format_time(times[0][0] if times else snapshot_ms),
        format_time(times[-1][1] if times else snapshot_ms),
        len(restorable.snapshots),
        is_recommended,
        [(format_time(first), format_time(last)) for first, last in unknown],
        highest_revision,
    )


def describe_end(coverage: Coverage) -> str:
    """Return a timeline's ID and its last restorable point."""
    if not coverage.ranges:
        return f"{coverage.timeline.id}, whose snapshots are missing"
    revision, time = coverage.ranges[-1].last_revision, format_time(coverage.end_ms)
    return f"{coverage.timeline.id}, which reaches revision {revision} at {time}"


def format_ranges(rows: Sequence[RangeRow]) -> str:
    """Format rows as a table, followed by the newest unknown periods and the highest revision."""
    cells = [[*map(str, row[:-3]), "yes" if row.recommended else ""] for row in rows]
    lines = [format_table(RangeRow._fields[:-2], cells)]
    for row in rows:
        shown = row.unknown_times[-_UNKNOWN_PERIODS_SHOWN_MAX:]
        if omitted_count := len(row.unknown_times) - len(shown):
            lines.append(f"timeline {row.timeline}: -w json lists {omitted_count} earlier unknown periods")
        lines += [
            f"timeline {row.timeline}: times from {first} to {last} are unknown" for first, last in shown
        ]
    lines += [f"highest revision that the target has seen: {row.highest_revision}" for row in rows[:1]]
    return "\n".join(lines)
