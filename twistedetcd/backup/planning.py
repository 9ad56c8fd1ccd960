"""
Turns a requested revision or time into a plan for a restore.

A plan gives the state that the cluster had at the requested point.  Where the backup cannot give that state,
planning fails and names the nearest points that it can give.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from typing import NamedTuple

from twistedetcd.backup.coverage import Coverage, DatedPeriod, format_time
from twistedetcd.backup.names import SnapshotFile
from twistedetcd.backup.replay import ReplayGoal
from twistedetcd.errors import BackupError


class RestorePoint(NamedTuple):
    """A revision or a Unix time in milliseconds.  Without either, it is the latest state."""

    revision: int | None = None
    time_ms: int | None = None


class RestorePlan(NamedTuple):
    """
    How to reach a point.

    Attributes:
        snapshots: Any of these can start the replay; the best comes first.
        goal: Where the replay ends.
        time_ms: A time at which the cluster had that state; 0 if that is not known before the replay.
    """

    snapshots: Sequence[SnapshotFile]
    goal: ReplayGoal
    time_ms: int = 0


def plan_restore(coverage: Coverage, point: RestorePoint, warn: Callable[[str], None]) -> RestorePlan:
    """Return the plan for a point, or raise `BackupError`.  ``warn`` receives the limits of the result."""
    if not coverage.timeline.snapshots:
        raise BackupError(no_snapshot_message(coverage.timeline.id))
    try:
        if point.time_ms is not None:
            return _plan_for_time(coverage, point.time_ms, warn)
        if point.revision is not None:
            return _plan_for_goal(coverage, ReplayGoal(revision=point.revision))
        return _plan_for_latest_state(coverage)
    except BackupError as error:
        raise BackupError(f"{error}; {_describe_nearest_points(coverage, point)}") from error


def offers_point(coverage: Coverage, point: RestorePoint) -> bool:
    """Return whether ``backup list`` offers a revision or time."""
    if point.revision is not None:
        return any(one.first_revision <= point.revision <= one.last_revision for one in coverage.ranges)
    times = (interval for one in coverage.ranges for interval in one.times)
    return point.time_ms is not None and any(first <= point.time_ms <= last for first, last in times)


def no_snapshot_message(timeline_id: str) -> str:
    """Return the error message for a timeline that cannot restore anything."""
    return f"timeline {timeline_id} has no verified snapshot (a .db file with its .sha256 file)"


def _plan_for_latest_state(coverage: Coverage) -> RestorePlan:
    coverage.timeline.check_no_later_snapshot()
    goal = ReplayGoal(last_index=coverage.timeline.last_index)
    plan = _plan_for_goal(coverage, goal)
    if not any(file.sequence for file in coverage.timeline.segments):
        # Format 1 has a file that shows the loss of the newest segments.
        coverage.timeline.check_no_lost_segment(plan.snapshots[0])
    is_dated = any(period.end_index == goal.last_index for period in coverage.periods)
    return plan._replace(time_ms=coverage.end_ms if is_dated else 0)


def _plan_for_time(coverage: Coverage, time_ms: int, warn: Callable[[str], None]) -> RestorePlan:
    matches = [period for period in coverage.periods if period.start_ms <= time_ms <= period.end_ms]
    if any(first <= time_ms <= last for first, last in coverage.ambiguous_times):
        raise BackupError(
            f"the member's clock was set back, and may have shown {format_time(time_ms)} more than once"
        )
    if not all(period.is_confirmed for period in matches or coverage.periods[-1:]):
        warn(
            "release 0.2.0 wrote this part of the backup, and did not record whether its member was up to "
            "date; if the member was down or cut off at that time, the restored state is older than requested"
        )
    if matches:
        return _plan_for_goal(coverage, _goal_in_period(coverage, matches[0], time_ms))._replace(
            time_ms=time_ms
        )
    if _is_after_everything_archived(coverage, time_ms):
        plan, end_ms = _plan_for_latest_state(coverage), coverage.end_ms
        warn(
            f"the backup ends at {format_time(end_ms)}; the last {(time_ms - end_ms) / 1000:.1f} s before "
            "the requested time are not covered, and writes made in them may be missing"
        )
        return plan
    if all(time_ms < period.start_ms for period in coverage.periods):
        raise BackupError(f"the backup begins after {format_time(time_ms)}")
    raise BackupError(
        f"the state at {format_time(time_ms)} is unknown, because the member was down, cut off or lagging, "
        "or its clock was set"
    )


def _goal_in_period(coverage: Coverage, period: DatedPeriod, time_ms: int) -> ReplayGoal:
    if period.revision:
        return ReplayGoal(revision=period.revision, index_min=period.start_index)
    index = period.start_index
    for entry, learned_ms in coverage.timeline.read_entries(index, period.end_index):
        if entry.index != index + 1:
            break
        if learned_ms > time_ms:
            return ReplayGoal(last_index=index)
        index = entry.index
    if index < period.end_index:
        raise BackupError(f"the archive has a gap after log entry {index}")
    return ReplayGoal(last_index=index)


def _is_after_everything_archived(coverage: Coverage, time_ms: int) -> bool:
    """Return whether the latest state cannot include a write that was made after a time."""
    timeline, periods = coverage.timeline, coverage.periods
    if any(period.end_ms >= time_ms for period in periods):
        return False
    dated_index = periods[-1].end_index if periods else 0
    return all(one.time_ms <= time_ms for one in timeline.snapshots if one.last_index > dated_index) and all(
        learned_ms <= time_ms for _, learned_ms in timeline.read_entries(dated_index, timeline.last_index)
    )


def _plan_for_goal(coverage: Coverage, goal: ReplayGoal) -> RestorePlan:
    timeline = coverage.timeline
    earlier = [one for one in timeline.snapshots if not goal.may_be_passed_by(one)][::-1]
    if goal.revision != inf and not goal.index_min:
        # A snapshot at the wanted revision can hold later changes to leases and users, so it comes last.
        earlier += [one for one in timeline.snapshots if one.revision == goal.revision]
    usable = [one for one in earlier if goal.is_reached_at(*coverage.last_reachable_state(one))]
    if usable:
        return RestorePlan(usable, goal)
    if not earlier:
        raise BackupError("the backup begins after the requested point")
    timeline.check_no_lost_segment(earlier[0])
    if (index := timeline.last_reachable_index(earlier[0])) < timeline.last_index:
        raise BackupError(f"the archive has a gap after log entry {index}")
    raise BackupError("the backup ends before the requested point")


def _describe_nearest_points(coverage: Coverage, point: RestorePoint) -> str:
    ranges = coverage.ranges
    times = [interval for one in ranges for interval in one.times]
    if point.time_ms is not None and times:
        nearest = [format_time(one) for one in _nearest_values(times, point.time_ms)]
    else:
        revisions = [(one.first_revision, one.last_revision) for one in ranges]
        nearest = list(map(str, _nearest_values(revisions, point.revision or inf)))
    if not nearest:
        return "no other point can be restored"
    flags = " and ".join(f"--to={one}" for one in nearest)
    return f"the nearest restorable {'points are' if len(nearest) > 1 else 'point is'} {flags}"


def _nearest_values(intervals: Sequence[tuple[int, int]], wanted: float) -> list[int]:
    """Return the closest end of an interval below ``wanted``, and the closest start of one above it."""
    below = sorted(end for _, end in intervals if end < wanted)
    return below[-1:] + sorted(start for start, _ in intervals if start > wanted)[:1]
