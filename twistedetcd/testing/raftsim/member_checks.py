"""Per-member invariant checks that run after every call into Raft."""

from twistedetcd.raft.node import RawNode
from twistedetcd.raft.state import Raft
from twistedetcd.raft.types import NO_LIMIT, NO_MEMBER, Entry, EntryType, Message, Ready, Role
from twistedetcd.testing.raftsim.history import is_quorum
from twistedetcd.testing.raftsim.leader_checks import LeaderInvariantChecker
from twistedetcd.testing.raftsim.message_checks import check_queued_message
from twistedetcd.testing.raftsim.rules import Invariant, require_invariant
from twistedetcd.testing.raftsim.world import SharedState


def internal_raft_state(node: RawNode) -> Raft:
    """Return a node's internal Raft state: `RawNode.status` would copy all of it after every call."""
    return node._raft


class MemberInvariantChecker:
    """An invariant checker that compares a member's Raft state with its state at the previous check."""

    def __init__(self, shared_state: SharedState, node: RawNode) -> None:
        """
        Args:
            shared_state: Provides the cluster history and the disks.
            node: A member that has just started.
        """
        raft = internal_raft_state(node)
        self._shared_state, self._raft, self._disk = shared_state, raft, shared_state.disks[node.id]
        self._last_seen_role, self._last_seen_term, self._last_seen_vote = raft.role, raft.term, raft.vote
        first, last = raft.log.first_index(), raft.log.last_index()
        self._compacted_index, self._compacted_term = first - 1, raft.log.term_or_zero(first - 1)
        self._last_seen_entries: list[Entry] = list(raft.log.slice(first, last + 1, NO_LIMIT))
        self._last_seen_unstable_snapshot = raft.log.unstable.snapshot
        self._last_seen_commit_index, self._applying_index, self._applied_index = (
            raft.log.committed,
            raft.log.applying,
            raft.log.applied,
        )
        self._last_ready_index = last
        self._queued_messages: list[Message] = raft.messages
        self._checked_message_count = 0
        self._leader_checker: LeaderInvariantChecker | None = None

    @property
    def observed_last_index(self) -> int:
        """The member's last log index at the previous check."""
        return self._compacted_index + len(self._last_seen_entries)

    def check_after_raft_call(self) -> None:
        """Check the member's invariants after a call into Raft."""
        raft = self._raft
        self._check_term_change()
        elected_at = self.observed_last_index
        still_leader = raft.role is self._last_seen_role is Role.LEADER and raft.term == self._last_seen_term
        self._check_log_changes(still_leader)
        self._check_stable_entries_durable()
        log = raft.log
        if log.committed != self._last_seen_commit_index:
            self._check_commit_index(still_leader)
        if log.applied != self._applied_index or log.applying != self._applying_index:
            satisfied = self._applied_index <= log.applied and self._applying_index <= log.applying
            satisfied = satisfied and log.applied <= log.applying <= log.committed
            text = "member {}: bad log {}, applied was {}"
            require_invariant(satisfied, Invariant.INDEX_ORDER, text, raft.id, log, self._applied_index)
            self._applied_index, self._applying_index = log.applied, log.applying
        if not still_leader:
            self._check_role_change(elected_at)
        self._last_seen_role, self._last_seen_term, self._last_seen_vote = raft.role, raft.term, raft.vote
        if raft.messages is not self._queued_messages:
            self._queued_messages, self._checked_message_count = raft.messages, 0
        if len(raft.messages) > self._checked_message_count:
            for message in raft.messages[self._checked_message_count :]:
                check_queued_message(raft, message, self._shared_state.history)
            self._checked_message_count = len(raft.messages)
        if self._leader_checker is not None:
            self._leader_checker.check_after_raft_call()

    def _check_term_change(self) -> None:
        raft = self._raft
        if raft.term != self._last_seen_term:
            satisfied = raft.term > self._last_seen_term and raft.term >= self._disk.durable_hard_state.term
            text = "member {}: invalid term {} after {}"
            require_invariant(
                satisfied, Invariant.MONOTONIC_TERM, text, raft.id, raft.term, self._last_seen_term
            )
        elif raft.vote != self._last_seen_vote:
            text = "member {} changed its vote in term {} to {} from {}"
            require_invariant(
                self._last_seen_vote == NO_MEMBER,
                Invariant.SINGLE_VOTE,
                text,
                raft.id,
                raft.term,
                raft.vote,
                self._last_seen_vote,
            )

    def _check_role_change(self, elected_at: int) -> None:
        raft, role = self._raft, self._raft.role
        satisfied = not (role is Role.LEADER and raft.lead != raft.id)
        satisfied = satisfied and not (
            role in (Role.CANDIDATE, Role.PRE_CANDIDATE) and raft.lead != NO_MEMBER
        )
        satisfied = satisfied and not (raft.lead != NO_MEMBER and not raft.term)
        text = "member {} is {!r} with leader {} in term {}"
        require_invariant(satisfied, Invariant.LEAD_MATCHES_ROLE, text, raft.id, role, raft.lead, raft.term)
        if role is Role.CANDIDATE and raft.term != self._last_seen_term:
            self._shared_state.coverage["elections"] += 1
        if role is not Role.LEADER:
            self._leader_checker = None
        else:
            self._shared_state.coverage["leaders"] += 1
            history, durable = self._shared_state.history, self._disk.durable_hard_state
            text = "member {} leads term {}, but its durable state is {}"
            satisfied = durable.term == raft.term and durable.vote == raft.id
            require_invariant(satisfied, Invariant.OWN_VOTE_DURABLE, text, raft.id, raft.term, durable)
            history.record_leader(raft.id, raft.term)
            history.check_leader_completeness(
                raft.id, raft.term, raft.log.first_index(), raft.log.has_term_at_index
            )
            self._leader_checker = LeaderInvariantChecker(raft, self._disk, elected_at)

    # The log.

    def _check_log_changes(self, still_leader: bool) -> None:
        log = self._raft.log
        snapshot = log.unstable.snapshot
        if snapshot is not self._last_seen_unstable_snapshot:
            self._last_seen_unstable_snapshot = snapshot
            if snapshot is not None:
                self._compacted_index, self._compacted_term, self._last_seen_entries = (
                    snapshot.index,
                    snapshot.term,
                    [],
                )
                self._last_ready_index = snapshot.index
        last, known = log.last_index(), self.observed_last_index
        if last == known and log.last_term() == self._term_at_index(known):
            return
        common = min(last, known)
        while common > self._compacted_index and log.term(common) != self._term_at_index(common):
            common -= 1
        if common < known:
            self._check_log_truncation(common, still_leader)
        for entry in log.slice(common + 1, last + 1):
            self._check_appended_entry(entry, still_leader)

    def _check_stable_entries_durable(self) -> None:
        log = self._raft.log
        index = log.unstable.offset - 1
        if log.unstable.snapshot is None and index > self._compacted_index:
            satisfied = self._disk.has_durable_entry(index, self._term_at_index(index))
            text = "member {} considers unsynced index {} (term {}) stable; its durable log ends at {}"
            durable = self._disk.durable_storage
            require_invariant(
                satisfied,
                Invariant.STABLE_ENTRIES_DURABLE,
                text,
                self._raft.id,
                index,
                self._term_at_index(index),
                durable.last_index(),
            )

    def _term_at_index(self, index: int) -> int:
        position = index - self._compacted_index
        return self._last_seen_entries[position - 1].term if position else self._compacted_term

    def _check_log_truncation(self, common: int, still_leader: bool) -> None:
        raft = self._raft
        text = "leader {} of term {} truncated its log from index {} to {}"
        require_invariant(
            not still_leader,
            Invariant.LEADER_APPEND_ONLY,
            text,
            raft.id,
            raft.term,
            self.observed_last_index,
            common,
        )
        text = "member {} truncated its log to index {}, below its commit index {}"
        require_invariant(
            common >= self._last_seen_commit_index,
            Invariant.COMMITTED_NEVER_REPLACED,
            text,
            raft.id,
            common,
            self._last_seen_commit_index,
        )
        for entry in self._last_seen_entries[common - self._compacted_index :]:
            self._shared_state.history.check_truncated_entry(raft.id, raft.term, entry)
        del self._last_seen_entries[common - self._compacted_index :]
        self._last_ready_index = min(self._last_ready_index, common)
        self._shared_state.coverage["truncations"] += 1

    def _check_appended_entry(self, entry: Entry, still_leader: bool) -> None:
        raft, previous = self._raft, self._term_at_index(self.observed_last_index)
        satisfied = (
            entry.index == self.observed_last_index + 1
            and 1 <= entry.term <= raft.term
            and previous <= entry.term
        )
        text = "member {} in term {} appended {} after index {} of term {}"
        require_invariant(
            satisfied,
            Invariant.WELL_FORMED_LOG,
            text,
            raft.id,
            raft.term,
            entry,
            self.observed_last_index,
            previous,
        )
        self._shared_state.history.check_appended_entry(entry, previous)
        if still_leader and entry.type != EntryType.NORMAL:
            start = max(raft.log.applied - self._compacted_index, 0)
            others = [other for other in self._last_seen_entries[start:] if other.type != EntryType.NORMAL]
            text = "leader {} appended configuration change {} while {} is still unapplied"
            require_invariant(not others, Invariant.CONFIGURATION_OVERLAP, text, raft.id, entry, others)
        self._last_seen_entries.append(entry)

    def _check_commit_index(self, still_leader: bool) -> None:
        raft, log, history = self._raft, self._raft.log, self._shared_state.history
        committed, before = log.committed, self._last_seen_commit_index
        satisfied = before < committed <= log.last_index()
        text = "member {}: invalid commit index in {}, previously {}"
        require_invariant(satisfied, Invariant.INDEX_ORDER, text, raft.id, log, before)
        self._last_seen_commit_index = committed
        if still_leader:
            term = self._term_at_index(committed)
            text = "leader {} committed index {} of term {} during term {}"
            require_invariant(
                term == raft.term, Invariant.COMMIT_RULE, text, raft.id, committed, term, raft.term
            )
            configuration = raft.tracker.configuration
            holders = history.voters_with_durable_entry(
                committed, configuration, self._shared_state.disks, term
            )
            text = "leader {} committed index {}, which is durable only on {} of {}"
            quorum = is_quorum(configuration, holders)
            require_invariant(quorum, Invariant.COMMIT_RULE, text, raft.id, committed, holders, configuration)
        if committed == self._compacted_index:
            known = history.committed_entry_at(committed)
            satisfied = known is not None and known.term == self._compacted_term
            text = "member {} installed a snapshot at index {}, term {}, but the committed entry is {}"
            require_invariant(
                satisfied,
                Invariant.COMMITTED_NEVER_REPLACED,
                text,
                raft.id,
                committed,
                self._compacted_term,
                known,
            )
            return
        for entry in self._last_seen_entries[
            max(before - self._compacted_index, 0) : committed - self._compacted_index
        ]:
            history.record_commit(raft.id, entry, raft.term if still_leader else 0)

    # Readys and messages.

    def check_ready(self, ready: Ready) -> None:
        """Check that a Ready's entries are contiguous and that no snapshot accompanies committed entries."""
        id = self._raft.id
        both = ready.snapshot is not None and bool(ready.committed)
        text = "Ready of member {} has both a snapshot and committed entries"
        require_invariant(not both, Invariant.WELL_FORMED_READY, text, id)
        if ready.entries:
            first = ready.entries[0].index
            text = "Ready of member {} starts at index {}, but the previous one ended at {}"
            require_invariant(
                first == self._last_ready_index + 1,
                Invariant.WELL_FORMED_READY,
                text,
                id,
                first,
                self._last_ready_index,
            )
            self._last_ready_index = ready.entries[-1].index
        else:
            text = "Ready of member {} omits the unstable entries after index {} up to {}"
            satisfied = self._last_ready_index == self.observed_last_index
            require_invariant(
                satisfied,
                Invariant.WELL_FORMED_READY,
                text,
                id,
                self._last_ready_index,
                self.observed_last_index,
            )

    def record_received_message(self, message: Message) -> None:
        """Record an incoming message for the CheckQuorum invariant, if the member is leader."""
        if self._leader_checker is not None:
            self._leader_checker.record_received_message(message)

    def check_quorum_after_tick(self) -> None:
        """Verify the CheckQuorum invariant after a tick, if the member is leader."""
        if self._leader_checker is not None:
            self._leader_checker.check_quorum_after_tick()
