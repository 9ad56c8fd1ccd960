"""
Keeps a member from serving a history that an automatic restore has replaced, or may have replaced.

Before a restored member opens, it writes a record to the backup target that names the histories that it
replaces.  Another member may still have data of such a history, because its volume was only mounted late.
That member finds the record at its start, and asks ``restore_decision`` whether it may serve.
"""

from contextlib import suppress
from dataclasses import replace
from math import inf

from twistedetcd.backup.records import HistoryRecord, write_restore_record
from twistedetcd.backup.restore_advice import explain_wait
from twistedetcd.backup.restore_decision import Reason, Situation, TargetFacts, decide
from twistedetcd.backup.survey import read_restores, survey_target
from twistedetcd.config import Config
from twistedetcd.conventions.history import Beginning, History
from twistedetcd.errors import BackupError, DataDamagedError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.history import read_history
from twistedetcd.files.identity import read_identity
from twistedetcd.files.small import read_checked_json, replace_checked_json
from twistedetcd.runtime.joining.restoring.target_work import STALLED_SECONDS_MAX, TargetWork
from twistedetcd.runtime.joining.waiting import AutoEnvironment
from twistedetcd.server.auto.leader import MustWait
from twistedetcd.util.logger import Logger
from twistedetcd.util.tracebacks import drop_traceback

TARGET_TIMEOUT_SECONDS = 5.0
"""How long a target that does not respond delays a member whose data is probably current."""
LISTING_INTERVAL_SECONDS = 60.0


def mark_unrecorded(directory: DataDirectory, cluster_id: int, time_ms: int, counts: dict[str, int]) -> None:
    """Note that this restored member must record its history in the target before it opens.  Blocks."""
    fields = {"cluster": f"{cluster_id:x}", "time_ms": time_ms, "upload_counts": counts}
    replace_checked_json(directory.files, directory.unrecorded_restore_path, fields)


class HistoryCheck:
    """Checks in the backup target whether a restore has replaced the history in a data directory."""

    _log = Logger()

    def __init__(self, config: Config, environment: AutoEnvironment, directory: DataDirectory) -> None:
        self._config, self._environment, self._directory = config, environment, directory
        self._known = TargetFacts()
        """The restore records that were last read.  They still apply during an outage of the target."""
        self._listings: dict[tuple[str, str], tuple[TargetFacts, float]] = {}
        """Each listing with the time at which it expires, by the local history's ID and the directory."""

    async def require_current(self) -> None:
        """Raise `MustWait` if the directory has data that must not be served yet.  May raise `OSError`."""
        history, record = before = self._read_history()
        if self._environment.backups is None or not history.id:
            return
        situation = Situation(
            target=await self._read_restores(record), local=history, is_unrecorded=bool(record)
        )
        if decide(situation).reason is Reason.REPLACED:
            own = await self._list(history, f"{history.cluster_id:x}/")
            situation = replace(situation, target=replace(situation.target, histories=own.histories))
        if (reason := decide(situation).reason) is not None:
            raise MustWait(await self._explain(situation, history, reason))
        if self._read_history() != before:
            raise MustWait("the data directory has changed")
        if problem := situation.target.error or next(iter(situation.target.damaged_restores.values()), ""):
            self._log.warn(
                "cannot check in the backup target whether this data is current: {reason}", reason=problem
            )
        for restore in situation.later_restores:
            self._log.warn(
                "{restored} was to replace this history, which has continued since; while the target "
                "has backups of both, an automatic restore waits for an operator",
                restored=restore.history_id,
            )
        if record is not None:
            self._directory.files.remove(self._directory.unrecorded_restore_path)
            self._directory.files.sync_directory(self._directory.member)

    def _read_history(self) -> tuple[History, HistoryRecord | None]:
        """Return the directory's history, and the record of its restore if the target lacks that."""
        directory, config = self._directory, self._config
        with suppress(DataDamagedError):  # Opening the member reports it.
            identity = read_identity(directory)
            marker = read_checked_json(directory.files, directory.unrecorded_restore_path)
            if identity is not None and identity.owner is not None:
                # The member has opened before, so ignore any marker.  A marker remains only if the operator
                # has recovered this member, or has started it without the target.
                return read_history(directory, identity.owner[1], identity), None
            if marker is not None:
                history = read_history(directory, int(marker["cluster"], 16), identity)
                record = HistoryRecord(
                    history_id=history.id,
                    token=config.initial_cluster_token,
                    seed_urls=config.configured_seed_urls,
                    ancestor_ids=history.ancestor_ids,
                    first_revision=history.first_revision,
                    time_ms=marker["time_ms"],
                    upload_counts=tuple(marker.get("upload_counts", {}).items()),
                )
                return history, record if history.origin.startswith(Beginning.RESTORED) else None
        return History(0), None

    def _new_work(self) -> TargetWork:
        assert self._environment.backups is not None, "only a member with a target is checked"
        return TargetWork(self._environment.clock, self._environment.backups)

    async def _read_restores(self, record: HistoryRecord | None) -> TargetFacts:
        work = self._new_work()

        def write_and_read() -> TargetFacts:
            if record is not None or self._config.restore_if_empty:
                work.watched.require_target()
            if record is not None:
                write_restore_record(work.target, record)
            return read_restores(self._config, work.target)

        try:
            self._known = await work.run(
                write_and_read, STALLED_SECONDS_MAX if record else TARGET_TIMEOUT_SECONDS
            )
        except (OSError, BackupError) as error:
            drop_traceback(error)
            return replace(self._known, error=str(error))
        return self._known

    async def _explain(self, situation: Situation, history: History, reason: Reason) -> str:
        if not situation.target.error:
            # List the whole target: the advised --bump-revision must exceed other cluster IDs' revisions too.
            whole = await self._list(history, "")
            # The local history stays as the decision has seen it, so that the text matches the reason.
            own = [other for other in situation.target.histories if history.id in other.ids]
            target = replace(
                situation.target,
                histories=[*own, *(other for other in whole.histories if history.id not in other.ids)],
                unlinked_snapshots=whole.unlinked_snapshots,
                error=whole.error,
            )
            situation = replace(situation, target=target)
        return explain_wait(self._config, situation, reason)

    async def _list(self, history: History, below: str) -> TargetFacts:
        """Return the backups below a directory.  That lists all their files, so it is cached."""
        now, work = self._environment.clock.seconds, self._new_work()
        facts, expires_at = self._listings.get((history.id, below), (TargetFacts(), -inf))
        if now() >= expires_at:
            try:
                facts = (await work.run(lambda: survey_target(self._config, work.target, below))).facts
            except (OSError, BackupError) as error:
                self._log.warn("cannot list the backups of {id}: {error}", id=history.id, error=str(error))
                facts = TargetFacts(error=str(error))
            self._listings[history.id, below] = facts, now() + LISTING_INTERVAL_SECONDS
        return facts
