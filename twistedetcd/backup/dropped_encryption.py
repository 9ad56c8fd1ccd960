"""
Warns if a restored member uploads plain files, although the backup before the restore was encrypted.

The evidence is in the target, because a restore through a snapshot file leaves none in the data directory.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from math import inf
from typing import NamedTuple

from twistedetcd.backup.catalog import find_timelines
from twistedetcd.backup.coverage import Coverage
from twistedetcd.backup.environment import BackupEnvironment
from twistedetcd.backup.targets import Target
from twistedetcd.config import Config
from twistedetcd.conventions.history import History, is_fork
from twistedetcd.server.identity.history_names import HistoryNamer
from twistedetcd.server.member import EtcdServer
from twistedetcd.server.warning_list import MemberWarning, WarningKind


class EarlierTimeline(NamedTuple):
    """A timeline of another history than the member's.  ``key_id`` is empty if it is plain."""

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


def find_earlier_key(config: Config, target: Target, history: History) -> str:
    """
    Return the ID of the key that the cluster used before ``history`` began; empty if none.  This blocks.

    `choose_earlier_key` decides among the timelines whose newest record names another history.
    """
    timelines, earlier = find_timelines(target), []
    if not any(one.key_id for one in timelines):
        return ""
    for timeline in timelines:
        coverage = Coverage(timeline, warn=lambda _: None)
        if coverage.records and (record := coverage.records[-1]).history_id != history.id:
            is_ancestor = record.history_id in history.ancestor_ids
            has_our_seeds = record.belongs_to(config.initial_cluster_token, config.configured_seed_urls)
            is_ours = is_ancestor or has_our_seeds
            earlier.append(EarlierTimeline(is_ours, coverage.last_activity_ms, timeline.key_id))
    return choose_earlier_key(earlier)


class DroppedEncryption:
    """
    Lists the target once, if a restored or recovered member begins a timeline without a key.

    Attributes:
        is_due: Whether `search` has yet to succeed.
    """

    def __init__(
        self,
        member: EtcdServer,
        config: Config,
        environment: BackupEnvironment,
        namer: HistoryNamer,
        is_first_run: bool,
    ) -> None:
        self._clock, self._config, self._environment, self._namer = member.clock, config, environment, namer
        self.is_due = is_first_run and environment.keys is None and is_fork(namer.history.origin)
        self._key_id = ""
        self._found_time = -inf

    async def search(self) -> None:
        """Look for the earlier key, or raise `OSError`.  The member's history must have its ID."""
        environment = self._environment
        find = partial(find_earlier_key, self._config, environment.target, self._namer.history)
        self._key_id = await environment.run_in_thread(partial(environment.call_in_child_process, find))
        self._found_time = self._clock.seconds()
        self.is_due = False

    def warnings(self, reminder_seconds: float) -> Iterator[MemberWarning]:
        """Yield the warning.  Dropping the key may be intended, so it ends after ``reminder_seconds``."""
        if self._key_id and self._clock.seconds() < self._found_time + reminder_seconds:
            message = (
                "This restored member uploads its backup unencrypted, but the earlier backup in its target "
                f"has the key {self._key_id}. Unless you intend that, restart it with that key in "
                "--backup-key-file."
            )
            yield MemberWarning(WarningKind.BACKUP, message, "earlier_key")
