"""Opening the source that the ``backup`` commands take as their argument."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cache, cached_property

from twistedetcd.backup.catalog import find_timelines
from twistedetcd.backup.coverage import Coverage
from twistedetcd.backup.histories import BackupHistory, group_by_history
from twistedetcd.backup.targets import RetryingTarget, open_target
from twistedetcd.errors import BackupError


class BackupSource:
    """
    The backups at a location.

    Args:
        location: A directory or S3 URL.
        timeline_id: The only timeline to select; empty for all.
        print_notice: Receives warnings, and a line at the start of each long step.

    Attributes:
        all_timelines: What each timeline at the location can restore.
        selected_timelines: Those that ``timeline_id`` selects.
        is_timeline_named: Whether ``timeline_id`` was given.
        warn: Prints a warning, unless it has been printed before.

    Raises:
        MemberError: The location is invalid, or has no such backups.
        OSError: It cannot be listed.
    """

    def __init__(self, location: str, timeline_id: str, print_notice: Callable[[str], None]) -> None:
        self.print_notice = print_notice
        self.is_timeline_named = bool(timeline_id)
        self.warn = cache(lambda text: print_notice(f"Warning: {text}"))
        self.target = RetryingTarget(open_target(location))
        timelines = find_timelines(self.target)
        if not any(one.snapshots for one in timelines):
            raise BackupError(f"no backups found in {location}")
        self.all_timelines = [Coverage(one, self.warn) for one in timelines]
        self.selected_timelines = [one for one in self.all_timelines if timeline_id in ("", one.timeline.id)]
        if not self.selected_timelines:
            raise BackupError(
                f"{location} has no timeline {timeline_id}; "
                f"set --timeline to one of {format_timeline_ids(self.all_timelines)}"
            )

    @cached_property
    def histories(self) -> list[BackupHistory]:
        """All timelines, grouped by history."""
        return group_by_history(self.all_timelines)

    def history_of(self, coverage: Coverage) -> BackupHistory:
        """Return the history that a timeline belongs to."""
        return next(one for one in self.histories if coverage in one.timelines)


def format_timeline_ids(timelines: Iterable[Coverage]) -> str:
    """Return the IDs of timelines as a list for a message."""
    return ", ".join(one.timeline.id for one in timelines)
