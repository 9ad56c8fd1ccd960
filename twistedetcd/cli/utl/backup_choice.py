"""Chooses the timelines from which ``backup restore`` takes a point."""

from collections.abc import Iterator

from twistedetcd.backup.coverage import Coverage
from twistedetcd.backup.histories import BackupHistory
from twistedetcd.backup.planning import (
    RestorePlan,
    RestorePoint,
    no_snapshot_message,
    plan_restores,
)
from twistedetcd.cli.utl.backup_list import UNCLEAR_CHOICE, describe_end
from twistedetcd.cli.utl.backup_source import BackupSource
from twistedetcd.cli.utl.backup_standing import State
from twistedetcd.errors import BackupError


def choose_history(source: BackupSource, point: RestorePoint) -> BackupHistory:
    """Return the history of ``--timeline`` or the current one, or raise `BackupError`."""
    histories = [
        candidate
        for candidate in source.histories
        if set(candidate.timelines) & set(source.selected_timelines)
    ]
    usable = [candidate for candidate in histories if candidate.has_snapshot]
    if len(usable) > 1 and source.is_timeline_named:
        directories = ", ".join(coverage.timeline.directory for coverage in source.selected_timelines)
        raise BackupError(f"{directories} have one ID, but differ; give one of them as the source")
    if len(usable) > 1:
        if (current := source.current_history) is None:
            raise BackupError(
                f"the source has several timelines; {UNCLEAR_CHOICE}. "
                f"Choose a --timeline with `{source.list_command}`"
            )
        # A restore without a bump reuses revisions, so a second attempt may mean those from before the first.
        for candidate in usable:
            if source.standing_of(candidate).state is State.REPLACED and _has_point(candidate, point):
                raise BackupError(
                    "an earlier history has the requested point; "
                    f"give --timeline={candidate.timelines[0].timeline.id} for that one, "
                    f"or --timeline={current.timelines[0].timeline.id} for the current one"
                )
        source.print_notice(
            f"using the current history, of timeline {current.timelines[0].timeline.id}; "
            f"`{source.list_command}` shows the earlier ones"
        )
        return current
    for history in histories:
        if usable and history not in usable:
            source.warn(f"{no_snapshot_message(history.timelines[0].timeline.id)}, and may be newer")
    return (usable or histories)[0]


def _has_point(history: BackupHistory, point: RestorePoint) -> bool:
    """Return whether a history's ranges include a revision or a time.  The latest state is neither."""
    ranges = [restorable for coverage in history.timelines for restorable in coverage.ranges]
    if point.time_ms is not None:
        return any(start <= point.time_ms <= end for restorable in ranges for start, end in restorable.times)
    if point.revision is not None:
        return any(
            restorable.first_revision <= point.revision <= restorable.last_revision for restorable in ranges
        )
    return False


def plan_attempts(
    source: BackupSource, history: BackupHistory, point: RestorePoint
) -> Iterator[tuple[Coverage, RestorePlan]]:
    """Yield the ways to reach a point, ``--timeline`` first; raise `BackupError` if there is none."""
    if not source.is_timeline_named or len(history.timelines) == 1:
        yield from plan_restores(history, point, source.warn)
        return
    best = history.timelines[0]
    named = next(coverage for coverage in history.timelines if coverage in source.selected_timelines)
    # The end of a timeline that stopped early is a point of its own, which the others must not replace.
    has_alternatives = point != RestorePoint() or (
        named.timeline.last_index >= best.timeline.last_index
        and named.highest_revision <= best.highest_revision
    )
    try:
        [(_, plan)] = plan_restores(history._replace(timelines=[named]), point, source.warn)
    except BackupError as error:
        if not has_alternatives:
            raise BackupError(f"{error}; omit --timeline to use the others of its history") from error
        source.warn(f"{error}; trying the other timelines of its history")
    else:
        if plan.is_open_ended and best.timeline.last_index > named.timeline.last_index:
            if point.revision is not None:
                source.warn("this timeline ends at that revision, and may lack changes to users and leases")
            elif best.highest_revision > named.highest_revision:
                source.warn(f"this timeline lacks later writes; use --timeline={describe_end(best)}")
        yield named, plan
    if has_alternatives:
        yield from (
            alternative
            for alternative in plan_restores(history, point, source.warn)
            if alternative[0] is not named
        )
