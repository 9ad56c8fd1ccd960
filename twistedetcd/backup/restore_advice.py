"""What an operator is told about a decision of ``restore_decision``: the cause, and the command to run."""

from __future__ import annotations

import posixpath
import shlex
from collections.abc import Mapping, Sequence

from twistedetcd.backup.coverage import format_time
from twistedetcd.backup.restore_decision import LATEST, QUIET_SECONDS, HistoryFacts, Reason, Situation
from twistedetcd.config import Config

REVISION_BUMP = 1_000_000_000
"""More revisions than the lost cluster can have issued after its last upload."""


def explain_wait(config: Config, situation: Situation, reason: Reason) -> str:
    """Return why a member waits, and what ends that.  The text stays the same while the facts do."""
    cause = describe_cause(config, situation, reason)
    return f"{cause}; {step}" if (step := _describe_step(config, situation, reason)) else cause


def describe_cause(config: Config, situation: Situation, reason: Reason) -> str:
    """Return the first half of `explain_wait`."""
    it, target, local_id = situation, config.backup_to, situation.local.id if situation.local else ""
    match reason:
        case Reason.UNRECORDED:
            return f"cannot record the restore in {target}: {it.target.error}"
        case Reason.REPLACED if record := it.replacing_restore:
            return (
                f"its data belongs to history {local_id}, which the seeds replaced with {record.history_id} "
                f"by an automatic restore at {format_time(record.time_ms)}"
            )
        case Reason.RESTORED_TWICE if record := it.twin_restore:
            return (
                f"it has restored history {local_id}, but another process has restored {record.history_id} "
                "from the same backup"
            )
        case Reason.POINTS_DIFFER if seed := it.disagreeing_seed:
            return f"this seed has --restore-if-empty={it.point}, but seed {seed.url} has {seed.point!a}"
        case Reason.UNREACHABLE:
            return f"cannot restore from {target}: {it.target.error}"
        case Reason.DAMAGED:
            return it.damage
        case Reason.UNLINKED_SNAPSHOT if snapshot := it.unlinked_snapshot:
            return (
                f"{target} has the snapshot {snapshot.path}, but lacks its segments, as in an unfinished copy"
            )
        case Reason.SEVERAL_HISTORIES:
            return "the target has several histories of this cluster, and none replaces the others"
        case Reason.NO_SNAPSHOT:
            return f"timeline {it.unfinished[0].timeline_ids[0]} took writes, but has no verified snapshot"
        case Reason.OTHER_BACKUPS if (
            any(one.is_ours for one in it.target.histories) or it.target.our_restores
        ):
            return f"this cluster's backup in {target} has no verified snapshot"
        case Reason.OTHER_BACKUPS:
            return (
                f"{target} has backups, but none that records this --initial-cluster-token and these seeds "
                "(release 0.3.0 recorded neither)"
            )
        case Reason.POINT_WITHOUT_BACKUP:
            return f"--restore-if-empty={config.restore_if_empty} cannot be restored: {target} has no backup"
        case Reason.MOVED if moved := it.moved:
            return (
                f"this cluster's newest backup, which ends at {format_time(it.chosen.end_ms)}, may be stale: "
                f"timeline {moved.timeline_ids[0]} has continued it with another token or other seeds"
            )
        case Reason.POINT_UNAVAILABLE:
            return (
                f"--restore-if-empty={config.restore_if_empty} cannot be restored from the newest history: "
                f"{it.chosen.obstacle}"
            )
        case Reason.STILL_WRITTEN:
            return f"a member is still writing to this cluster's backup in {target}"
        case Reason.NOT_QUIET_YET:
            return f"checking for {QUIET_SECONDS:g} s that no member still writes to the backup in {target}"
        case Reason.NEWER_ELSEWHERE if seed := it.newer_seed:
            return (
                f"the backup in {target} ends at revision {it.target.our_revision}, but the target of seed "
                f"{seed.url} reaches {seed.revision}"
            )
    raise AssertionError(f"the situation does not match {reason}")


def _describe_step(config: Config, situation: Situation, reason: Reason) -> str:
    revision = situation.target.highest_revision
    by_hand = describe_manual_restore(config, revision)
    match reason:
        case Reason.REPLACED | Reason.RESTORED_TWICE:
            paths = " and ".join(filter(None, (config.data_dir, config.wal_dir)))
            return (
                f"to continue that history, move the data in {paths} aside; to keep this one "
                f"instead, {describe_recovery(config, revision)}"
            )
        case Reason.UNLINKED_SNAPSHOT if snapshot := situation.unlinked_snapshot:
            path, download = posixpath.join(config.backup_to, snapshot.path), ""
            if config.backup_to.startswith("s3://"):
                path, download = posixpath.basename(path), ", download the file"
            command = _format_command(["snapshot", "restore", path], _new_member_flags(config, revision))
            return (
                "finish the copy; or to lose any later write, stop this member, remove "
                f"{config.data_dir}{download} and run `{command}`"
            )
        case Reason.POINTS_DIFFER:
            return "restart the seeds with the same value"
        case Reason.SEVERAL_HISTORIES:
            options = "; or ".join(
                f"for the one that {describe_end(one)}, {_describe_restore_of(config, revision, one)} "
                f"(or discard it with `{format_prune_command(config, [one])}`)"
                for one in situation.candidates or situation.restorable
            )
            if situation.point != LATEST:
                options += ". Their --to is the value of --restore-if-empty; omit it for the latest state"
            return f"{options}. When only one is left, this member restores it"
        case Reason.NO_SNAPSHOT if situation.candidates:
            return (
                f"to lose those writes and restore its parent, which {describe_end(situation.chosen)}, run "
                f"`{format_prune_command(config, situation.unfinished)}`, and this member continues; or "
                f"{_describe_restore_of(config, revision, situation.chosen)}"
            )
        case Reason.NO_SNAPSHOT | Reason.OTHER_BACKUPS:
            return f"for an empty cluster, start all seeds once without --restore-if-empty; {by_hand}"
        case Reason.POINT_WITHOUT_BACKUP:
            return "check --backup-to, or for an empty cluster, remove the flag's value"
        case Reason.POINT_UNAVAILABLE if situation.point != LATEST:
            return f"change the flag, or {by_hand}"
        case Reason.POINT_UNAVAILABLE | Reason.DAMAGED | Reason.MOVED:
            return by_hand
        case Reason.STILL_WRITTEN:
            return "stop it, or for a drill, use a copy of the target"
        case Reason.NEWER_ELSEWHERE:
            return "give all seeds that target, or restart this one without --restore-if-empty"
    return ""


def describe_end(history: HistoryFacts) -> str:
    """Return the end of a sentence that tells a history from others."""
    return f"reaches revision {history.highest_revision} at {format_time(history.last_activity_ms)}"


def describe_recovery(config: Config, highest_revision: int) -> str:
    """Return the step that makes this member's data a new history above ``highest_revision``."""
    flags = {"wal-dir": config.wal_dir, "bump-revision": highest_revision + REVISION_BUMP}
    command = _format_command(["recover", config.data_dir, "--yes"], flags)
    return f"stop all members, run `{command}` on one, and move the data of the others aside"


def format_prune_command(config: Config, histories: Sequence[HistoryFacts]) -> str:
    """Return the shell command that deletes histories from the target."""
    words = ["twistedetcdutl", "backup", "prune", config.backup_to, "--yes"]
    return " && ".join(
        shlex.join([*words, f"--timeline={name}"]) for one in histories for name in one.timeline_ids
    )


def describe_manual_restore(config: Config, highest_revision: int) -> str:
    """Return the steps that restore this member by hand, as a cluster of one above ``highest_revision``."""
    listing = shlex.join(["twistedetcdutl", "backup", "list", config.backup_to])
    return (
        f"to restore by hand, stop this member, remove {config.data_dir}, choose a timeline with "
        f"`{listing}`, and run `{_format_restore_command(config, highest_revision, 'ID')}`"
    )


def _describe_restore_of(config: Config, highest_revision: int, history: HistoryFacts) -> str:
    command = _format_restore_command(config, highest_revision, history.timeline_ids[0])
    return f"stop this member, remove {config.data_dir} and run `{command}`"


def _format_restore_command(config: Config, highest_revision: int, timeline_id: str) -> str:
    point = "" if config.restore_if_empty == LATEST else config.restore_if_empty
    flags = {"timeline": timeline_id, "to": point, **_new_member_flags(config, highest_revision)}
    return _format_command(["backup", "restore", config.backup_to], flags)


def _new_member_flags(config: Config, highest_revision: int) -> dict[str, object]:
    urls = config.initial_advertise_peer_urls
    return {
        "name": config.name,
        "data-dir": config.data_dir,
        "wal-dir": config.wal_dir,
        "backend": config.backend,
        "wal": "" if config.wal == "segments" else config.wal,
        "initial-cluster": ",".join(f"{config.name}={url}" for url in urls),
        "initial-cluster-token": config.initial_cluster_token,
        "initial-advertise-peer-urls": ",".join(urls),
        "bump-revision": highest_revision + REVISION_BUMP,
    }


def _format_command(words: Sequence[str], flags: Mapping[str, object]) -> str:
    given = (f"--{name}={value}" for name, value in flags.items() if value)
    return shlex.join(["twistedetcdutl", *words, *given, "--mark-compacted"])
