"""
Recognizes the uploads of members that the same ``backup restore`` has already restored on other hosts.

An earlier restore with the same flags had the same IDs, and may have had the same first revision.  What tells
the two apart is that this member took part in the earlier one.  So uploads count as those of the same restore
only if all of them come from this member's peers.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from twistedetcd.backup.catalog import Timeline
from twistedetcd.backup.coverage import Coverage
from twistedetcd.backup.histories import BackupHistory
from twistedetcd.cli.utl.backup_source import BackupSource
from twistedetcd.cli.utl.backup_standing import State
from twistedetcd.member_data.initial_cluster import JoinInfo

SILENCE_MS_MAX = 120_000
"""Even an idle member uploads several files in this time."""


class BegunHistory(NamedTuple):
    """The history of a restore that has not reached all its members, and its parent."""

    history: BackupHistory
    parent: BackupHistory


def find_peer_timelines(source: BackupSource, membership: JoinInfo, first_revision: int) -> list[Timeline]:
    """Return the timelines of the history that this restore begins at ``first_revision``."""
    timelines = [
        timeline
        for timeline in source.target_timelines
        if timeline.cluster_id == f"{membership.cluster_id:x}"
        and any(one.first_revision == first_revision for one in Coverage(timeline, source.warn).records)
    ]
    return timelines if _count_uploading_peers(timelines, membership) else []


def find_begun_history(source: BackupSource, membership: JoinInfo, now_ms: int) -> BegunHistory | None:
    """
    Return the history that a quorum of this member's peers has begun without it, and is still uploading.

    This member may also have run without backups.  If the cluster was lost only just now, the member then
    restores too old a state, but is refused: the peers find their own uploads, and the members that do not
    are too few for a quorum.
    """
    for begun in source.histories:
        timelines = [one.timeline for one in begun.timelines]
        if _count_uploading_peers(timelines, membership) <= len(membership.members) // 2:
            continue
        if source.standing_of(begun).state in (State.REPLACED, State.REJECTED):
            continue
        parent_ids = {record.ancestor_ids[0] for record in begun.records if record.ancestor_ids}
        is_silent = now_ms - max(one.last_activity_ms for one in begun.timelines) > SILENCE_MS_MAX
        for parent in source.histories:
            if parent.has_snapshot and any(record.history_id in parent_ids for record in parent.records):
                if not is_silent:
                    return BegunHistory(begun, parent)
                # The target cannot show whether the peers are lost, or are stopped, or have another clock.
                if not source.is_timeline_named:
                    source.warn(
                        "the other members have no recent uploads; if they were restored earlier and still "
                        "have that data, they refuse this member unless you restore it with "
                        f"--timeline={parent.timelines[0].timeline.id}"
                    )
                break
    return None


def _count_uploading_peers(timelines: Sequence[Timeline], membership: JoinInfo) -> int:
    """Return how many peers wrote the timelines, or 0 if any other member wrote one."""
    cluster_id = f"{membership.cluster_id:x}"
    peers = {
        (cluster_id, f"{one.id:x}") for one in membership.members if one.id != membership.local_member.id
    }
    uploaders = {(one.cluster_id, one.member_id) for one in timelines}
    return len(uploaders) if uploaders <= peers else 0
