"""Asks ``restore_decision``, while the cluster is healthy, what its total loss would do."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from math import inf

from twistedetcd.backup.catalog import Timeline
from twistedetcd.backup.environment import BackupEnvironment
from twistedetcd.backup.restore_advice import (
    describe_cause,
    describe_choice,
    describe_end,
    describe_recovery,
    describe_revival,
    describe_rivals,
    format_backup_command,
)
from twistedetcd.backup.restore_decision import Action, Reason, Situation, TargetFacts, decide
from twistedetcd.backup.survey import requested_point, survey_timelines
from twistedetcd.config import Config
from twistedetcd.conventions.history import History
from twistedetcd.server.coordination.history_names import HistoryNamer
from twistedetcd.server.member import EtcdServer
from twistedetcd.server.warnings.warning_list import MemberWarning, WarningKind

REHEARSAL_INTERVAL_SECONDS = 600.0
RETRY_SECONDS = 20.0
"""A listing beside an upload or a deletion can mislead, so a finding counts once a second one confirms it."""

_PREFIX = "The cluster would not restore itself after a total loss"


def rehearse(config: Config, target: TargetFacts, local: History, revision: int) -> Iterator[tuple[str, str]]:
    """Yield the subject and text of each warning for a member that serves a history at a revision."""
    restart = Situation(target=target, local=local)
    others = [one for one in target.histories if one.is_ours and local.id not in one.ids]
    if (reason := decide(restart).reason) is not None:
        recovery = describe_revival(config, restart)
        cause = describe_cause(config, restart, reason)
        step = f"To continue that history, move every member's data aside. To keep this one, {recovery}."
        yield "replaced", f"This member serves stale data: {cause}{describe_rivals(restart)}. {step}"
        return
    yield from _rehearse_loss(config, target, local)  # first, because it has the way back to another history
    own = [one for one in target.histories if local.id in one.ids]
    issued = max((one.highest_revision for one in others), default=0)
    if issued > max([revision, *(one.highest_revision for one in own)]):  # This member may only be lagging.
        recovery = describe_recovery(config, target.highest_revision)
        cause = f"This member may be stale: another history of this cluster has issued revision {issued}"
        step = f"If it had clients, and this history is the one to keep, {recovery}."
        yield "revisions", f"{cause}, so its clients can miss changes here. {step}"


def _rehearse_loss(config: Config, target: TargetFacts, local: History) -> Iterator[tuple[str, str]]:
    own = [one for one in target.histories if local.id in one.ids]
    loss = Situation(target=target, point=requested_point(config))
    action, reason = decide(loss)
    has_rivals = any(one.is_ours and one not in own for one in loss.current)
    if reason is not None:
        cause = describe_cause(config, loss, reason)
    elif action is Action.FORM:
        cause = "the target has no backup of it, so it would start empty"
    elif local.id not in loss.chosen.ids:
        cause = f"it would restore another history, which {describe_end(loss.chosen)}"
    else:
        return
    if reason is Reason.UNREACHABLE:
        step = "Allow this member to list and read the whole target"
    elif reason is Reason.DAMAGED and (not own or own[0].damage or local.id in target.damaged_restores):
        step = (
            f"Run `{format_backup_command('verify', config.backup_to)}`. If no member uses the damaged "
            "timeline, prune it. Otherwise replace the file with a copy, or to begin a new history, "
            + describe_recovery(config, target.highest_revision)
        )
    elif reason is Reason.UNLINKED_SNAPSHOT:
        # Deleting the file would also delete the evidence of its revision.
        recovery = describe_recovery(config, target.highest_revision)
        step = f"Complete that timeline, or if this history is the one to keep, {recovery}"
    elif not any(one.has_had_snapshot for one in own):
        step = "Run `twistedetcdctl backup now`, which reports why it fails"
    elif has_rivals or reason in (Reason.MOVED, Reason.DAMAGED):
        step = describe_choice(config, loss, local.id)
    elif reason is Reason.POINT_UNAVAILABLE:
        step = "Restart the members with --restore-if-empty=latest, or if they have it, take a new snapshot"
    else:
        step = f"See `{format_backup_command('list', config.backup_to)}`"
    yield "rehearsal", f"{_PREFIX}: {cause}. {step}."


class Rehearsal:
    """Repeats `rehearse` for a member with ``--restore-if-empty``, and keeps its warnings."""

    def __init__(
        self, member: EtcdServer, config: Config, environment: BackupEnvironment, namer: HistoryNamer
    ) -> None:
        self._member, self._config, self._environment, self._namer = member, config, environment, namer
        self._due_at, self._first_run_at = -inf, inf
        self._has_assumed_snapshot = self._has_findings = False
        self._warnings: list[MemberWarning] = []

    def is_due(self, has_snapshot: bool) -> bool:
        """Return whether it is time for `run`, given whether the member's timeline has a snapshot."""
        is_time = self._member.clock.seconds() >= self._due_at or (
            self._has_assumed_snapshot and has_snapshot
        )
        return is_time and bool(self._config.restore_if_empty)

    async def run(self, list_timelines: Callable[[], list[Timeline]], is_taking_snapshot: bool) -> bool:
        """Rehearse, and return whether the listing succeeded.  The member's timeline must be in it."""
        config, environment, local = self._config, self._environment, self._namer.history
        now = self._member.clock.seconds
        self._first_run_at, self._has_assumed_snapshot = min(self._first_run_at, now()), False
        may_lack_snapshot = now() < self._first_run_at + REHEARSAL_INTERVAL_SECONDS or is_taking_snapshot
        try:
            survey = await environment.run_in_thread(
                lambda: survey_timelines(config, environment.target, list_timelines())
            )
            facts = survey.facts
        except OSError as error:
            facts = TargetFacts(error=str(error))
        if may_lack_snapshot:
            young = [one for one in facts.histories if local.id in one.ids and not one.has_had_snapshot]
            histories = [
                replace(one, has_had_snapshot=True) if one in young else one for one in facts.histories
            ]
            facts, self._has_assumed_snapshot = replace(facts, histories=histories), bool(young)
        findings = dict(rehearse(config, facts, local, self._member.store.revision))
        is_unconfirmed, self._has_findings = bool(findings) and not self._has_findings, bool(findings)
        self._due_at = now() + (
            RETRY_SECONDS if is_unconfirmed or facts.error else REHEARSAL_INTERVAL_SECONDS
        )
        if not is_unconfirmed:
            self._warnings = [
                MemberWarning(WarningKind.BACKUP, text, name) for name, text in findings.items()
            ]
        return not facts.error

    def warnings(self) -> list[MemberWarning]:
        """Return the warnings of the last run."""
        return self._warnings
