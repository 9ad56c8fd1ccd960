"""
The periodic listings of a running member.  All of this blocks.

The arguments and results are small and picklable, so that a child process can do the work.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import NamedTuple

from twistedetcd.backup.catalog import Timeline, find_timelines
from twistedetcd.backup.names import SegmentFile, SnapshotFile
from twistedetcd.backup.restore_decision import TargetFacts
from twistedetcd.backup.survey import survey_timelines
from twistedetcd.backup.targets import Target
from twistedetcd.config import Config


class ChainEnd(NamedTuple):
    """A member's timeline, and the newest files that it had written there before a listing began."""

    directory: str
    last_segment: SegmentFile | None
    snapshot: SnapshotFile | None


class ChainStatus(Enum):
    """Whether a listing has all the files that lead to a `ChainEnd`, and whether it has a history record."""

    INTACT = auto()
    BROKEN = auto()
    WITHOUT_RECORD = auto()


class TargetListing(NamedTuple):
    """What a listing of the whole target has shown."""

    chain_status: ChainStatus
    facts: TargetFacts
    uploads_by_member: Mapping[str, int]
    """The number of segments that each member has uploaded to the caller's history, by hexadecimal ID."""


def list_chain(target: Target, end: ChainEnd) -> ChainStatus:
    """List only a member's own timeline, and return whether the files that lead to ``end`` still exist."""
    return _chain_status(target, end, find_timelines(target, end.directory, is_unlinked_kept=True))


def list_whole_target(config: Config, target: Target, end: ChainEnd, history_id: str) -> TargetListing:
    """
    List the target once, for both the rehearsal and the check of the member's chain.

    The result also counts, for each member, the segments that it has uploaded to the history ``history_id``,
    summed over its timelines.  The rehearsal uses this to find seeds whose uploads do not arrive.
    """
    timelines = find_timelines(target, is_unlinked_kept=True)
    facts = survey_timelines(config, target, timelines).facts
    # Each item maps timeline IDs to their numbers of segments.  There is usually one, but several histories
    # have the caller's ID after a rollback of all members.
    counts = [history.upload_counts for history in facts.histories if history_id in history.ids]
    uploads = Counter[str]()
    for timeline in timelines:
        uploads[timeline.member_id] += sum(by_timeline.get(timeline.id, 0) for by_timeline in counts)
    return TargetListing(_chain_status(target, end, timelines), facts, uploads)


def _chain_status(target: Target, end: ChainEnd, timelines: Sequence[Timeline]) -> ChainStatus:
    """
    Return whether a listing has the snapshot of ``end``, the segments from there on, and a history record.

    The check stops at ``end``, and not at the newest listed segment, because uploads continue during a
    listing.
    """
    # A timeline that is not listed has no files, so its chain is broken.
    names = next((listed.file_names for listed in timelines if listed.directory == end.directory), ())
    timeline, snapshot = Timeline(target, end.directory, names, end.last_segment), end.snapshot
    if snapshot is None or snapshot not in timeline.present_snapshots:
        return ChainStatus.BROKEN
    if not timeline.is_linked_to_end(snapshot):
        return ChainStatus.BROKEN
    return ChainStatus.INTACT if timeline.record_names else ChainStatus.WITHOUT_RECORD
