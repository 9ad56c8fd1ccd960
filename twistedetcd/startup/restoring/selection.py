"""Chooses the backup for ``--restore-if-empty``, or says why only an operator can.  All of this blocks."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Sequence
from typing import NamedTuple

from twistedetcd.backup.coverage import Coverage, format_time
from twistedetcd.backup.histories import BackupHistory, find_histories
from twistedetcd.backup.planning import RestorePlan, RestorePoint, plan_restores
from twistedetcd.backup.records import HistoryRecord, read_restore_records
from twistedetcd.backup.targets import Target
from twistedetcd.config import Config
from twistedetcd.config.backup import parse_restore_point
from twistedetcd.conventions.history import ANCESTORS_MAX
from twistedetcd.errors import BackupError

REVISION_BUMP = 1_000_000_000
"""More revisions than the lost cluster can have issued after its last upload."""
FIRST_SNAPSHOT_MS_MAX = 600_000
"""A history that has taken writes for longer without a snapshot has a broken backup, not a young one."""


class Selection(NamedTuple):
    """
    What to restore.

    Attributes:
        plans: The ways to reach the point, best first.
        ancestor_ids: The histories that the new one replaces, beginning with the restored one.
        highest_revision: The highest revision that anything in the target has issued.
        history: The restored history.
    """

    plans: Sequence[tuple[Coverage, RestorePlan]]
    ancestor_ids: tuple[str, ...]
    highest_revision: int
    history: BackupHistory

    @property
    def fingerprint(self) -> object:
        """Changes if the target has received something since, which a restore would have to include."""
        return self.ancestor_ids, self.highest_revision, _last_index(self.history)


def select_backup(config: Config, target: Target, warn: Callable[[str], None]) -> Selection | None:
    """
    Return what to restore, or ``None`` if the target has no backup at all.

    Raises:
        BackupError: It is not certain what to restore.  The message has the command for an operator.
        OSError: The target is unreachable.
    """
    damage: list[str] = []
    histories, restores = find_histories(target, damage.append), read_restore_records(target)
    revisions = [*map(_highest_revision, histories), *(record.first_revision for record in restores)]
    highest_revision = max(revisions, default=0)
    manual_restore = describe_manual_restore(config, highest_revision)
    if damage:  # A history whose record is unreadable may be the newest.
        raise BackupError(f"{damage[0]}; {manual_restore}")
    ours = [one for one in histories if any(is_our_record(config, record) for record in one.records)]
    our_restores = [record for record in restores if is_our_record(config, record)]
    restorable = [one for one in ours if _has_had_snapshot(one)]
    if not restorable:
        if restores or any(one not in ours or _highest_revision(one) > 1 for one in histories):
            raise BackupError(f"{_describe_other_backups(config, ours)}; {manual_restore}")
        return None
    newest = [one for one in restorable if not any(other.replaces(one, our_restores) for other in restorable)]
    if len(newest) != 1:
        commands = "; or ".join(
            _describe_candidate(config, one, highest_revision) for one in newest or restorable
        )
        if config.restore_if_empty != "latest":
            commands += ". Their --to is the value of --restore-if-empty; omit it for the latest state"
        raise BackupError(
            f"the target has several histories of this cluster, and none replaces the others: {commands}. "
            "When only one is left, this member restores it"
        )
    [history] = newest
    for other in histories:
        if other is not history and (reason := _describe_successor(other, history, other in ours, restores)):
            timeline_id = other.timelines[0].timeline.id
            raise BackupError(
                f"this cluster's newest backup, which ends at {format_time(history.end_ms)}, may be stale: "
                f"timeline {timeline_id} {reason}; {manual_restore}"
            )
    point = RestorePoint(*parse_restore_point(config.restore_if_empty))
    try:
        # The restored cluster could reach a later time, and would return to it at the next disaster.
        if point.time_ms is not None and point.time_ms > history.end_ms:
            raise BackupError(f"the backup ends at {format_time(history.end_ms)}")
        plans = plan_restores(history, point, warn)
    except BackupError as error:
        raise BackupError(
            f"--restore-if-empty={config.restore_if_empty} cannot be restored from the newest history: "
            f"{error}; change the flag, or {manual_restore}"
        ) from error
    # A restore that was lost before its first snapshot, or was pruned, is replaced too.
    latest_first = sorted(our_restores, key=lambda record: record.first_revision, reverse=True)
    lineage = history.lineage_ids
    lost = [*latest_first, *(record for one in ours if one not in restorable for record in one.records)]
    ancestor_ids = dict.fromkeys((lineage[0], *(record.history_id for record in lost), *lineage))
    return Selection(plans, tuple(ancestor_ids)[:ANCESTORS_MAX], highest_revision, history)


def is_our_record(config: Config, record: HistoryRecord) -> bool:
    """Return whether a member with this one's token and seeds wrote a record."""
    return record.belongs_to(config.initial_cluster_token, config.configured_seed_urls)


def describe_manual_restore(config: Config, highest_revision: int, timeline_id: str = "") -> str:
    """Return the step that restores this member by hand, as a cluster of one above ``highest_revision``."""
    urls = config.initial_advertise_peer_urls
    flags = {
        "timeline": timeline_id or "ID",
        "to": "" if config.restore_if_empty == "latest" else config.restore_if_empty,
        "name": config.name,
        "data-dir": config.data_dir,
        "wal-dir": config.wal_dir,
        "backend": config.backend,
        "initial-cluster": ",".join(f"{config.name}={url}" for url in urls),
        "initial-cluster-token": config.initial_cluster_token,
        "initial-advertise-peer-urls": ",".join(urls),
        "bump-revision": highest_revision + REVISION_BUMP,
    }
    words = ["twistedetcdutl", "backup", "restore", config.backup_to]
    command = shlex.join(
        [*words, *(f"--{name}={value}" for name, value in flags.items() if value), "--mark-compacted"]
    )
    if timeline_id:
        return f"run `{command}`"
    return (
        f"to restore by hand, stop this member, remove {config.data_dir}, choose a timeline with "
        f"`{shlex.join([*words[:2], 'list', config.backup_to])}`, and run `{command}`"
    )


def _describe_successor(
    other: BackupHistory, history: BackupHistory, is_ours: bool, restores: Sequence[HistoryRecord]
) -> str:
    """Return why a history that is no candidate may have later writes of the chosen one's cluster, if so."""
    if not is_ours:
        is_moved = other.replaces(history, restores)
        return "has continued it with another token or other seeds" if is_moved else ""
    last_ms = max(one.last_activity_ms for one in other.timelines)
    began_ms = max(history.end_ms, min(record.time_ms for record in other.records))
    has_writes = _highest_revision(other) > max(1, *(record.first_revision for record in other.records))
    if has_writes and not _has_had_snapshot(other) and last_ms > began_ms + FIRST_SNAPSHOT_MS_MAX:
        return f"ran until {format_time(last_ms)}, but has no verified snapshot"
    return ""


def _has_had_snapshot(history: BackupHistory) -> bool:
    """Return whether a history is restorable unless files were lost, which must not select its parent."""
    timelines = (one.timeline for one in history.timelines)
    return any(one.snapshots or any(file.snapshot_digest for file in one.segments) for one in timelines)


def _highest_revision(history: BackupHistory) -> int:
    return max(timeline.highest_revision for timeline in history.timelines)


def _last_index(history: BackupHistory) -> int:
    return max(one.timeline.last_index for one in history.timelines)


def _describe_other_backups(config: Config, ours: Sequence[BackupHistory]) -> str:
    if ours:
        return f"this cluster's backup in {config.backup_to} has no verified snapshot"
    return (
        f"{config.backup_to} has backups, but none that records this --initial-cluster-token and these seeds "
        "(release 0.3.0 recorded neither); for an empty cluster, start all seeds once without "
        "--restore-if-empty"
    )


def _describe_candidate(config: Config, history: BackupHistory, highest_revision: int) -> str:
    command = describe_manual_restore(config, highest_revision, history.timelines[0].timeline.id)
    prune = ["twistedetcdutl", "backup", "prune", config.backup_to, "--yes"]
    prunes = " && ".join(shlex.join([*prune, f"--timeline={one.timeline.id}"]) for one in history.timelines)
    return (
        f"for the one that reaches revision {_highest_revision(history)} at {format_time(history.end_ms)}, "
        f"stop this member, remove {config.data_dir} and {command} (or discard it with `{prunes}`)"
    )
