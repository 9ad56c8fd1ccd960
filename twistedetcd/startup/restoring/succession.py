"""
Keeps a member from serving a history that an automatic restore has replaced, or is in doubt about.

The restored member records its history and its ancestors in the target before it opens.  A member that still
has data of an ancestor, because its volume was only late, finds that record.  A history whose
backup has continued after the restore was not lost, as in a drill beside it, and its members start.
"""

from __future__ import annotations

from contextlib import suppress
from math import inf

from twisted.internet.defer import TimeoutError
from twisted.logger import Logger

from twistedetcd.backup.catalog import find_timelines
from twistedetcd.backup.coverage import Coverage, format_time
from twistedetcd.backup.histories import CLOCK_SKEW_MS_MAX
from twistedetcd.backup.records import HistoryRecord, read_restore_records, write_restore_record
from twistedetcd.config import Config
from twistedetcd.conventions.history import Beginning, History
from twistedetcd.errors import BackupError, DataDamagedError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.history import read_history
from twistedetcd.files.identity import read_identity
from twistedetcd.files.small import read_checked_json, replace_checked_json
from twistedetcd.server.auto.leader import MustWait
from twistedetcd.startup.auto.waiting import AutoEnvironment, WaitLog
from twistedetcd.startup.restoring.selection import is_our_record

TARGET_TIMEOUT_SECONDS = 5.0
RECORD_TIMEOUT_SECONDS = 120.0
RETRY_SECONDS = 3.0
LISTING_INTERVAL_SECONDS = 60.0
_log = Logger()


def mark_unrecorded(directory: DataDirectory, cluster_id: int, time_ms: int) -> None:
    """Note that this restored member must record its history in the target before it opens.  Blocks."""
    fields = {"cluster": f"{cluster_id:x}", "time_ms": time_ms}
    replace_checked_json(directory.files, directory.unrecorded_restore_path, fields)


def _read_history(directory: DataDirectory) -> tuple[History, int]:
    """Return a directory's history, and the time of its restore if the target has no record of that yet."""
    with suppress(DataDamagedError):  # Opening the member reports it.
        identity = read_identity(directory)
        marker = read_checked_json(directory.files, directory.unrecorded_restore_path)
        if identity is not None and identity.owner is not None:
            # A marker is left only if the operator has recovered this member, or started it without the
            # target.
            return read_history(directory, identity.owner[1], identity), 0
        if marker is not None:
            history = read_history(directory, int(marker["cluster"], 16), identity)
            return history, marker["time_ms"] if history.origin.startswith(Beginning.RESTORED) else 0
    return History(0), 0


async def wait_until_history_is_current(
    config: Config, environment: AutoEnvironment, directory: DataDirectory
) -> bool:
    """
    Return once the directory's data may be opened, or is gone.  Return whether that had to wait.

    Raises:
        OSError: Disk I/O failed.
    """
    backups, waits, known_reason = environment.backups, WaitLog(environment.clock), ""
    ends = _BackupEnds(environment)
    while backups is not None:
        history, restored_at_ms = _read_history(directory)
        if not history.id:
            break
        try:
            await _check(config, environment, ends, history, restored_at_ms)
        except MustWait as wait:
            reason = known_reason = str(wait)
        except (OSError, BackupError, TimeoutError) as error:
            cause = "no response" if isinstance(error, TimeoutError) else str(error)
            if not (restored_at_ms or known_reason):
                _log.warn(
                    "cannot check in the backup target whether this data is current: {reason}", reason=cause
                )
                break
            reason = known_reason or f"cannot record the restore in {config.backup_to}: {cause}"
        else:
            if restored_at_ms and _read_history(directory) == (history, restored_at_ms):
                directory.files.remove(directory.unrecorded_restore_path)
                directory.files.sync_directory(directory.member)
            break
        if not waits.has_waited:
            environment.on_waiting("backup")
        await waits.wait("serve its data", reason, RETRY_SECONDS)
    return waits.has_waited


class _BackupEnds:
    """Finds out until when a history has run.  That lists all its files, so the result is cached."""

    def __init__(self, environment: AutoEnvironment) -> None:
        self._environment = environment
        self._history_id, self._end_ms, self._expires_at = "", 0, -inf

    async def end_ms(self, history: History) -> int:
        """Return the last time at which a quorum confirmed a history's backup; 0 if that is unknown."""
        clock, backups = self._environment.clock, self._environment.backups
        assert backups is not None, "a record was found in the target"

        def read() -> int:
            timelines = find_timelines(backups.target, f"{history.cluster_id:x}/")
            # A damaged file makes the backup end earlier at most, and ``backup verify`` reports it.
            coverages = [Coverage(one, lambda _: None) for one in timelines]
            own = (one for one in coverages if any(record.history_id == history.id for record in one.records))
            return max((period.end_ms for one in own for period in one.periods), default=0)

        if history.id != self._history_id or clock.seconds() >= self._expires_at:
            self._history_id, self._end_ms = history.id, 0
            try:
                self._end_ms = await backups.run_in_thread(read).addTimeout(RECORD_TIMEOUT_SECONDS, clock)
            except (OSError, BackupError, TimeoutError) as error:
                _log.warn("cannot list the backups of {id}: {error!r}", id=history.id, error=error)
            self._expires_at = clock.seconds() + LISTING_INTERVAL_SECONDS
        return self._end_ms


async def _check(
    config: Config, environment: AutoEnvironment, ends: _BackupEnds, history: History, restored_at_ms: int
) -> None:
    backups = environment.backups
    assert backups is not None, "only a member with a target is checked"

    def read_records() -> list[HistoryRecord]:
        if restored_at_ms:
            backups.require_target()
            write_restore_record(backups.target, _build_record(config, history, restored_at_ms))
        return read_restore_records(backups.target)

    seconds = RECORD_TIMEOUT_SECONDS if restored_at_ms else TARGET_TIMEOUT_SECONDS
    records = await backups.run_in_thread(read_records).addTimeout(seconds, environment.clock)
    for record in sorted(records, key=lambda one: one.first_revision, reverse=True):
        if record.history_id == history.id or not is_our_record(config, record):
            continue
        remedy = (
            f"to continue {record.history_id}, move the data in {config.data_dir} aside; to keep "
            f"{history.id} instead, stop all members and run `twistedetcdutl recover` on one that has it"
        )
        if history.id in record.ancestor_ids:
            if await ends.end_ms(history) > record.time_ms + CLOCK_SKEW_MS_MAX:
                _log.warn(
                    "{restored} was restored from this history, which has continued since; while the target "
                    "has backups of both, an automatic restore waits for an operator",
                    restored=record.history_id,
                )
                continue
            raise MustWait(
                f"its data belongs to history {history.id}, which the seeds replaced with "
                f"{record.history_id} by an automatic restore at {format_time(record.time_ms)}; {remedy}"
            )
        # Two processes with the first seed's URL may have restored at once.  Each records before it reads.
        is_sibling = record.ancestor_ids[:1] == history.ancestor_ids[:1]
        if restored_at_ms and is_sibling and record.history_id not in history.ancestor_ids:
            raise MustWait(
                f"it has restored history {history.id}, but another process has restored {record.history_id} "
                f"from the same backup; {remedy}"
            )


def _build_record(config: Config, history: History, restored_at_ms: int) -> HistoryRecord:
    return HistoryRecord(
        history_id=history.id,
        token=config.initial_cluster_token,
        seed_urls=config.configured_seed_urls,
        ancestor_ids=history.ancestor_ids,
        first_revision=history.first_revision,
        time_ms=restored_at_ms,
    )
