"""Cluster-wide Raft safety checks, based on a history that spans crashes and restarts."""

from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence

from twistedetcd.raft.types import ConfState, Entry
from twistedetcd.testing.raftsim.disk import Disk
from twistedetcd.testing.raftsim.rules import Invariant, require_invariant


def is_quorum(configuration: ConfState, members: Sequence[int]) -> bool:
    """Return whether ``members`` include a majority of the voters, and of any outgoing voters."""
    halves = (configuration.voters, configuration.voters_outgoing)
    return all(2 * sum(voter in members for voter in half) > len(half) for half in halves if half)


class RaftHistory:
    """An append-only record of the cluster's leaders, votes, entries, configurations and reads."""

    def __init__(self, base: Sequence[Entry], configuration: ConfState) -> None:
        """
        Args:
            base: The entries that the cluster began with, from index 1, all committed.
            configuration: The configuration after those entries.
        """
        self._leader_by_term: dict[int, int] = {}
        self._vote_by_term_and_member: dict[tuple[int, int], int] = {}
        self._entry_by_index_and_term: dict[tuple[int, int], tuple[int, Entry]] = {}
        self._committed_log: list[Entry] = [Entry(0, 0), *base]
        self._commit_term_by_index = [0, *(1 for _ in base)]
        self.last_bootstrap_index = len(base)
        """The last bootstrap index; earlier configurations are incomplete and may differ after a restart."""
        self._conf_change_indexes = [self.last_bootstrap_index]
        self._configuration_history = [configuration]
        self._commit_index_by_read: dict[bytes, int] = {}

    # Elections.

    def record_leader(self, member: int, term: int) -> None:
        """Record a term's leader, and check that the term has no other."""
        known = self._leader_by_term.setdefault(term, member)
        text = "members {} and {} both lead term {}"
        require_invariant(known == member, Invariant.ELECTION_SAFETY, text, known, member, term)

    def check_leader_completeness(
        self, member: int, term: int, first: int, matches: Callable[[int, int], bool]
    ) -> None:
        """
        Check that a new leader has all committed entries; by log matching, checking the last is enough.

        Args:
            member: The leader.
            term: The term that it leads.
            first: The first index of its log that is not compacted.
            matches: Returns whether the leader's log has an entry with the given index and term.
        """
        index = len(self._committed_log) - 1
        while index and self._commit_term_by_index[index] >= term:
            index -= 1
        if index >= first:
            satisfied = matches(index, self._committed_log[index].term)
            text = "member {} leads term {} without {}, committed in term {}"
            committed_in = self._commit_term_by_index[index]
            require_invariant(
                satisfied,
                Invariant.LEADER_COMPLETENESS,
                text,
                member,
                term,
                self._committed_log[index],
                committed_in,
            )

    def record_vote(self, member: int, term: int, candidate: int) -> None:
        """Record a persisted or sent vote, and check that it is the member's only vote in the term."""
        known = self._vote_by_term_and_member.setdefault((member, term), candidate)
        text = "member {} voted for {} and for {} in term {}"
        require_invariant(known == candidate, Invariant.SINGLE_VOTE, text, member, known, candidate, term)

    # The log.

    def check_appended_entry(self, entry: Entry, previous_term: int) -> None:
        """Check Raft's Log Matching property for an entry appended after one of ``previous_term``."""
        known = self._entry_by_index_and_term.setdefault((entry.index, entry.term), (previous_term, entry))
        satisfied = known[1] is entry or known == (previous_term, entry)
        if not satisfied:  # A member whose log begins here does not know the term before its snapshot's.
            satisfied = known[1] == entry and (not previous_term or not known[0])
        text = "logs differ: {} follows term {}, but {} follows term {}"
        require_invariant(satisfied, Invariant.LOG_MATCHING, text, known[1], known[0], entry, previous_term)

    def check_truncated_entry(self, member: int, term: int, entry: Entry) -> None:
        """Check that an entry truncated by a member in ``term`` was not committed in an earlier term."""
        index = entry.index
        if index < len(self._committed_log) and self._committed_log[index] == entry:
            # The leader of an earlier term may not know yet that a later one has committed it.
            text = "member {} replaces {} in term {}, committed in term {}"
            satisfied = self._commit_term_by_index[index] >= term
            require_invariant(
                satisfied,
                Invariant.COMMITTED_NEVER_REPLACED,
                text,
                member,
                entry,
                term,
                self._commit_term_by_index[index],
            )

    @property
    def highest_commit_index(self) -> int:
        """The highest index that any member has committed."""
        return len(self._committed_log) - 1

    def record_commit(self, member: int, entry: Entry, leader_term: int) -> None:
        """
        Check that a member commits the same entry as all others, and that a leader committed it first.

        Args:
            member: The member.
            entry: The newly committed entry in the member's log.
            leader_term: The member's term if it is the leader, otherwise 0.
        """
        if entry.index == len(self._committed_log):
            text = "member {} commits {}, which no leader has committed"
            require_invariant(leader_term > 0, Invariant.COMMIT_RULE, text, member, entry)
            self._committed_log.append(entry)
            self._commit_term_by_index.append(leader_term)
        known = self._committed_log[entry.index]
        text = "member {} committed {}, but {} is already committed at that index"
        require_invariant(
            known is entry or known == entry, Invariant.COMMITTED_NEVER_REPLACED, text, member, entry, known
        )

    def committed_entry_at(self, index: int) -> Entry | None:
        """Return the committed entry at ``index``, or ``None``."""
        return self._committed_log[index] if index < len(self._committed_log) else None

    def check_applied_entry(self, member: int, entry: Entry) -> None:
        """Check that an entry applied by a member equals the entry committed at that index."""
        known = self.committed_entry_at(entry.index)
        text = "member {} applied {}, but the committed entry is {}"
        require_invariant(
            known is entry or known == entry, Invariant.STATE_MACHINE_SAFETY, text, member, entry, known
        )

    def voters_with_durable_entry(
        self, index: int, configuration: ConfState, disks: Mapping[int, Disk], term: int
    ) -> list[int]:
        """Return the voters that have durably stored the entry with this index and term."""
        voters = [*configuration.voters, *configuration.voters_outgoing]
        return [voter for voter in voters if voter in disks and disks[voter].has_durable_entry(index, term)]

    # Configurations.

    def record_configuration(self, member: int, index: int, configuration: ConfState) -> ConfState | None:
        """
        Check a member's configuration after applying ``index``.

        Returns:
            The previous configuration if this member is the first to apply the change, otherwise ``None``.
        """
        if index < self.last_bootstrap_index:
            return None
        if index <= self._conf_change_indexes[-1]:
            known = self.configuration_at(index)
            text = "member {} has configuration {} at index {}, but others have {}"
            require_invariant(
                known == configuration,
                Invariant.STATE_MACHINE_SAFETY,
                text,
                member,
                configuration,
                index,
                known,
            )
            return None
        before = self._configuration_history[-1]
        self._conf_change_indexes.append(index)
        self._configuration_history.append(configuration)
        _check_configuration_well_formed(configuration)
        _check_quorum_overlap(before, configuration)
        return before

    def configuration_at(self, index: int) -> ConfState:
        """Return the configuration after applying ``index``."""
        return self._configuration_history[max(bisect_right(self._conf_change_indexes, index) - 1, 0)]

    # Reads.

    def record_read_start(self, context: bytes) -> None:
        """Record the commit index at the start of a read; a retry keeps the original value."""
        self._commit_index_by_read.setdefault(context, self.highest_commit_index)

    def check_read_index(self, member: int, context: bytes, index: int) -> None:
        """Check that a read index is at least the commit index at the start of the read."""
        floor = self._commit_index_by_read.get(context, 0)
        text = "member {} served read {} at index {}, but index {} was committed before the read began"
        require_invariant(index >= floor, Invariant.LINEARIZABLE_READS, text, member, context, index, floor)


def _check_configuration_well_formed(configuration: ConfState) -> None:
    voters, learners, outgoing, learners_next, auto_leave = configuration
    for ids in (voters, learners, outgoing, learners_next):
        text = "unsorted or repeated IDs in {}"
        require_invariant(
            list(ids) == sorted(set(ids)), Invariant.WELL_FORMED_CONFIGURATION, text, configuration
        )
    voting_learners = [member for member in learners if member in voters or member in outgoing]
    require_invariant(
        not voting_learners,
        Invariant.WELL_FORMED_CONFIGURATION,
        "learners {} are also voters in {}",
        voting_learners,
        configuration,
    )
    invalid_learners_next = [
        member for member in learners_next if member not in outgoing or member in learners
    ]
    require_invariant(
        not invalid_learners_next,
        Invariant.WELL_FORMED_CONFIGURATION,
        "invalid learners_next {} in {}",
        invalid_learners_next,
        configuration,
    )
    require_invariant(bool(voters), Invariant.WELL_FORMED_CONFIGURATION, "no voters in {}", configuration)
    joint = bool(outgoing)
    has_stray_joint_fields = not joint and (bool(learners_next) or auto_leave)
    require_invariant(
        not has_stray_joint_fields,
        Invariant.WELL_FORMED_CONFIGURATION,
        "joint-only fields set in non-joint {}",
        configuration,
    )


def _check_quorum_overlap(before: ConfState, after: ConfState) -> None:
    joint_before, joint_after = bool(before.voters_outgoing), bool(after.voters_outgoing)
    if joint_after and not joint_before:
        satisfied = after.voters_outgoing == before.voters
    elif joint_before and not joint_after:
        satisfied = after.voters == before.voters
    elif joint_before:
        satisfied = before == after
    else:
        satisfied = len({*before.voters} ^ {*after.voters}) <= 1
    require_invariant(
        satisfied, Invariant.CONFIGURATION_OVERLAP, "configuration {} cannot safely follow {}", after, before
    )
