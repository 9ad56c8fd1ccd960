"""
Finds the key of a cluster's backup, so that a member without a key begins no plain timeline beside it.

The evidence is in the target, because a restore through a snapshot file leaves none in the data directory.
"""

import errno
from collections.abc import Sequence
from typing import NamedTuple

from twistedetcd.backup.catalog import find_timelines
from twistedetcd.backup.coverage import Coverage
from twistedetcd.backup.targets import Target
from twistedetcd.config import Config
from twistedetcd.conventions.history import History, is_fork


class EarlierTimeline(NamedTuple):
    """A timeline in the member's target.  ``key_id`` is empty if it is plain."""

    is_ours: bool
    last_activity_ms: int
    key_id: str


def choose_earlier_key(timelines: Sequence[EarlierTimeline]) -> str:
    """
    Return the key that the cluster encrypted with before its restore, if any.

    The latest timeline decides, since encryption may have been turned off long ago.  Those of other clusters
    count only if none is ours: a restore from a snapshot file onto new hosts keeps no link to its source.
    """
    if not timelines:
        return ""
    return max(timelines, key=lambda one: (one.is_ours, one.last_activity_ms, one.key_id)).key_id


def find_earlier_key(config: Config, target: Target, history: History, member_directory: str) -> str | None:
    """Return the ID of the cluster's last key: empty if none, `None` without any timeline.  This blocks."""
    try:
        timelines = find_timelines(target)
    except OSError as error:
        if error.errno != errno.EACCES:
            raise
        timelines = find_timelines(target, member_directory)  # The member may list only its own files.
    if not any(one.key_id for one in timelines):
        return "" if timelines else None
    earlier = []
    for timeline in timelines:
        coverage = Coverage(timeline, warn=lambda _: None)
        if coverage.records:
            record = coverage.records[-1]
            has_our_seeds = record.belongs_to(config.initial_cluster_token, config.configured_seed_urls)
            is_ours = has_our_seeds or record.history_id in history.lineage_ids
            if is_ours or is_fork(history.origin):
                earlier.append(EarlierTimeline(is_ours, coverage.last_activity_ms, timeline.key_id))
    return choose_earlier_key(earlier)
