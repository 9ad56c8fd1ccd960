"""Warns, while the cluster is healthy, if it would not restore itself after losing all its disks."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import partial
from math import inf

from twistedetcd.backup.environment import BackupEnvironment
from twistedetcd.backup.listings import TargetListing, list_whole_target
from twistedetcd.backup.restore_advice import (
    describe_cause,
    describe_end,
    describe_recovery,
    format_list_command,
)
from twistedetcd.backup.restore_decision import LATEST, Action, Reason, Situation, TargetFacts, decide
from twistedetcd.backup.seed_uploads import SeedUploads, track_uploads
from twistedetcd.backup.survey import requested_point
from twistedetcd.backup.writer import TimelineWriter
from twistedetcd.cluster.members import Member
from twistedetcd.config import Config
from twistedetcd.conventions.history import History
from twistedetcd.server.auto.recognition import have_common_url
from twistedetcd.server.identity.history_names import HistoryNamer
from twistedetcd.server.member import EtcdServer
from twistedetcd.server.warning_list import MemberWarning, WarningKind
from twistedetcd.server.warnings.commands import format_member_command
from twistedetcd.util.tracebacks import drop_traceback

REHEARSAL_INTERVAL_SECONDS = 600.0
RETRY_SECONDS = 20.0
"""The delay of the run that confirms a finding.  One listing can mislead if files change while it runs."""

_HISTORY_SUBJECTS = frozenset(("replaced", "revisions", "rehearsal"))
"""
The findings about histories.  Any of them in one run confirms any of them in the next run.

One problem can change its subject between runs: a replaced history becomes a rival as its member uploads.
"""

_PREFIX = "The cluster would not restore itself after a total loss"
_ADD_KEY = "Restart this member with that key in --backup-key-file"
_UNREADABLE_TIMELINE = (
    "This member can neither restore nor expire a part of the backup: {cause}. {step}, or if the key is lost "
    "for good, remove the directory of that timeline."
)
_FORGOTTEN_POINT = (
    "This member runs with --restore-if-empty={point}, so a total loss would return to that point and drop "
    "all later writes. Restart the members with --restore-if-empty=latest."
)
_GAINED_PEERS = (
    "This member has --restore-if-empty as a single member, but now has peers, so it could restore itself "
    "beside them as a second cluster. Restart it without --restore-if-empty, or convert the cluster to a "
    "self-managing one."
)
_UNSHARED_TARGET = (
    "A total loss can wait for an operator, because {target} receives no uploads from these running seeds: "
    "{seeds}. Give all seeds the same bucket or shared mount in --backup-to; if they have it, see their own "
    "warnings."
)


def rehearse(config: Config, target: TargetFacts, local: History, revision: int) -> Iterator[tuple[str, str]]:
    """Yield each obstacle to a restore, or sign that the ``local`` history is stale, as subject and text."""
    # First ask whether this member could restart on its own data.  If not, that is the only warning.
    restart = Situation(target=target, local=local)
    others = [history for history in target.histories if history.is_ours and local.id not in history.ids]
    if (reason := decide(restart).reason) is not None:
        recovery = describe_recovery(config, target.highest_revision)
        cause = describe_cause(config, restart, reason)
        step = f"To continue that history, move every member's data aside; to keep this one, {recovery}."
        yield "replaced", f"This member serves stale data: {cause}. {step}"
        return
    # This warning precedes the ones below, because it says how to return to another history.
    yield from _rehearse_loss(config, target, local)
    own = [history for history in target.histories if local.id in history.ids]
    if unreadable := [text for history in own for text in history.unreadable_timelines]:
        yield "key", _UNREADABLE_TIMELINE.format(cause=min(unreadable), step=_ADD_KEY)
    issued = max((history.highest_revision for history in others), default=0)
    # The member's own revision is not enough for this comparison, because it may only be lagging.
    if issued > max([revision, *(history.highest_revision for history in own)]):
        recovery = describe_recovery(config, target.highest_revision)
        cause = f"This member may be stale: another history of this cluster has issued revision {issued}"
        step = f"If it had clients, and this history is the one to keep, {recovery}."
        yield "revisions", f"{cause}, so its clients can miss changes here. {step}"


def _rehearse_loss(config: Config, target: TargetFacts, local: History) -> Iterator[tuple[str, str]]:
    """Yield a warning unless an empty member would restore the latest state of the local history."""
    loss = Situation(target=target, point=requested_point(config))
    action, reason = decide(loss)
    if reason is Reason.POINT_UNAVAILABLE:
        # The planner's details depend on when a member listed the target, and do not change the remedy.
        cause = f"--restore-if-empty={loss.point} cannot be restored from the newest history"
    elif reason is not None:
        cause = describe_cause(config, loss, reason)
    elif action is Action.FORM:
        cause = "the target has no backup of it, so it would start empty"
    elif local.id not in loss.chosen.ids:
        cause = f"it would restore another history, which {describe_end(loss.chosen)}"
    else:
        if loss.point != LATEST:
            yield "point", _FORGOTTEN_POINT.format(point=loss.point)
        return
    yield "rehearsal", f"{_PREFIX}: {cause}. {_describe_remedy(config, loss, reason, local)}."


def _describe_remedy(config: Config, loss: Situation, reason: Reason | None, local: History) -> str:
    """Return what an operator can do, while the cluster runs, so that it would restore the local history."""
    target = loss.target
    own = [history for history in target.histories if local.id in history.ids]
    has_rivals = any(history.is_ours and history not in own for history in loss.current)
    may_own_be_damaged = not own or own[0].damage or local.id in target.damaged_restores
    backup_now = format_member_command(config.advertise_client_urls, "backup now")
    if reason is Reason.UNREACHABLE:
        step = "Allow this member to list and read the whole target"
    elif reason is Reason.DAMAGED and may_own_be_damaged:
        recovery = describe_recovery(config, target.highest_revision)
        step = f"Replace the file with a copy, or prune its timeline if that is unused; otherwise {recovery}"
    elif reason is Reason.MISSING_KEY:
        step = _ADD_KEY
    elif reason is Reason.UNLINKED_SNAPSHOT:
        # Deleting the file would also delete the evidence of its revision.
        recovery = describe_recovery(config, target.highest_revision)
        step = f"Complete that timeline, or if this history is the one to keep, {recovery}"
    elif not any(history.has_had_snapshot for history in own):
        step = f"Run `{backup_now}`, which reports why it fails"
    elif has_rivals or reason in (Reason.MOVED, Reason.DAMAGED):
        step = f"Choose a history with `{format_list_command(config)}`"
    elif reason is Reason.POINT_UNAVAILABLE and loss.point == LATEST:
        step = f"Take a new snapshot with `{backup_now}`"
    elif reason is Reason.POINT_UNAVAILABLE:
        step = "Restart the members with --restore-if-empty=latest"
    else:
        step = f"See `{format_list_command(config)}`"
    return step


class Rehearsal:
    """Repeats `rehearse` for a member with ``--restore-if-empty``, and keeps its warnings."""

    def __init__(
        self, member: EtcdServer, config: Config, environment: BackupEnvironment, namer: HistoryNamer
    ) -> None:
        self._member, self._config, self._environment, self._namer = member, config, environment, namer
        self._due_at, self._first_run_at = -inf, inf
        self._has_assumed_snapshot = False
        self._found_subjects: set[str] = set()
        self._seen_voter_ids: set[int] = set()
        self._seed_uploads: dict[str, SeedUploads] = {}
        self._warnings: list[MemberWarning] = []

    def is_due(self, has_snapshot: bool) -> bool:
        """Return whether it is time for `run`, given whether the member's timeline has a snapshot."""
        if not self._config.restore_if_empty:
            return False
        now = self._member.clock.seconds()
        if new_ids := {voter.id for voter in self._connected_voters()} - self._seen_voter_ids:
            # The operator who has just set up a seed should not learn of a mistake ten minutes later.
            self._seen_voter_ids |= new_ids
            self._due_at = min(self._due_at, now + RETRY_SECONDS)
        # A run that had to assume the first snapshot is repeated as soon as that exists.
        return now >= self._due_at or (self._has_assumed_snapshot and has_snapshot)

    async def run(self, writer: TimelineWriter, has_gap: bool, is_taking_snapshot: bool) -> bool:
        """
        List the target, update the warnings and schedule the next run.  Return whether the listing succeeded.

        Args:
            writer: The member's writer.  Its timeline must already have a record and a segment.
            has_gap: Whether the archive has a known gap, which the listing must not report as lost files.
            is_taking_snapshot: Whether a snapshot is in progress and not overdue.
        """
        config, environment, local = self._config, self._environment, self._namer.history
        now = self._member.clock.seconds
        self._first_run_at = min(self._first_run_at, now())
        self._has_assumed_snapshot = False
        # A missing first snapshot is no finding during the first interval, or while one is being taken.
        may_lack_snapshot = now() < self._first_run_at + REHEARSAL_INTERVAL_SECONDS or is_taking_snapshot
        findings: dict[str, str] = {}
        try:
            listing = await environment.run_in_thread(partial(self._list_target, writer, has_gap, local.id))
            facts = listing.facts
            findings.update(self._check_seed_uploads(listing.uploads_by_member))
        except OSError as error:
            facts = TargetFacts(error=str(error))
            drop_traceback(error)
        if environment.keys and (problem := await environment.run_in_thread(environment.keys.check_file)):
            findings["key_file"] = f"{_PREFIX}: {problem}. Put the key back before this member stops."
        if may_lack_snapshot:
            facts = self._assume_first_snapshot(facts, local)
        findings.update(rehearse(config, facts, local, self._member.store.revision))
        # A new finding becomes a warning only if the next run repeats it, so that run comes soon.
        is_unconfirmed = not findings.keys() <= self._found_subjects
        must_retry = is_unconfirmed or facts.error
        self._due_at = now() + (RETRY_SECONDS if must_retry else REHEARSAL_INTERVAL_SECONDS)
        self._record_findings(findings)
        return not facts.error

    def _assume_first_snapshot(self, facts: TargetFacts, local: History) -> TargetFacts:
        """Return the facts as if the local history had its first snapshot, so that no warning comes early."""
        young = [
            history for history in facts.histories if local.id in history.ids and not history.has_had_snapshot
        ]
        self._has_assumed_snapshot = bool(young)
        histories = [
            replace(history, has_had_snapshot=True) if history in young else history
            for history in facts.histories
        ]
        return replace(facts, histories=histories)

    def _record_findings(self, findings: Mapping[str, str]) -> None:
        """Warn of the subjects that the previous run found too; see `RETRY_SECONDS`."""
        self._warnings = [
            MemberWarning(WarningKind.BACKUP, text, subject)
            for subject, text in findings.items()
            if subject in self._found_subjects
        ]
        self._found_subjects = set(findings)
        if self._found_subjects & _HISTORY_SUBJECTS:
            self._found_subjects |= _HISTORY_SUBJECTS

    def warnings(self) -> Iterator[MemberWarning]:
        """Yield the last run's warnings, and warn if a single member that restores itself now has peers."""
        yield from self._warnings
        is_single = self._config.restore_if_empty and self._config.initial_cluster_state != "auto"
        if is_single and len(self._member.cluster.members) > 1:
            yield MemberWarning(WarningKind.BACKUP, _GAINED_PEERS, "peers")

    def _list_target(self, writer: TimelineWriter, has_gap: bool, history_id: str) -> TargetListing:
        """List the target, and check the member's chain unless that has a known gap.  This blocks."""
        end = writer.read_chain_end()
        listing: TargetListing = self._environment.call_in_child_process(
            partial(list_whole_target, self._config, self._environment.target, end, history_id)
        )
        if not has_gap:
            writer.handle_chain_status(end, listing.chain_status)
        return listing

    def _connected_voters(self) -> list[Member]:
        """Return the other voters that are connected.  A learner may be too far behind to upload anything."""
        member = self._member
        others = (
            peer for peer in member.cluster.members if peer.id != member.identity.id and not peer.is_learner
        )
        return [peer for peer in others if member.clustering.peers.active_since(peer.id) is not None]

    def _check_seed_uploads(self, uploads_by_member: Mapping[str, int]) -> Iterator[tuple[str, str]]:
        """Yield a finding if a connected seed does not upload to this member's target."""
        counts = {
            voter.peer_urls[0]: uploads_by_member.get(f"{voter.id:x}", 0)
            for voter in self._connected_voters()
            if have_common_url(voter.peer_urls, self._config.configured_seed_urls)
        }
        now = self._member.clock.seconds()
        self._seed_uploads = track_uploads(self._seed_uploads, counts, now)
        if absent := sorted(url for url, uploads in self._seed_uploads.items() if uploads.is_absent(now)):
            yield "targets", _UNSHARED_TARGET.format(target=self._config.backup_to, seeds=", ".join(absent))
