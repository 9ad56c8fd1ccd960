"""The Raft invariants that the simulator checks."""

from enum import Enum


class Invariant(Enum):
    """
    An invariant checked after every call into a member; each value states it in words.

    ``ELECTION_SAFETY`` to ``CONFIGURATION_OVERLAP`` apply to the whole cluster across restarts;
    ``MONOTONIC_TERM`` to ``OWN_VOTE_DURABLE`` apply to one member at a time.
    """

    ELECTION_SAFETY = "a term has one leader at most"
    LEADER_APPEND_ONLY = "a leader only adds to its log while it leads"
    LOG_MATCHING = "logs that share an entry's index and term are identical up to that entry"
    LEADER_COMPLETENESS = "a leader has every entry committed in earlier terms"
    STATE_MACHINE_SAFETY = "all members apply the same entries, each index once, in order"
    SINGLE_VOTE = "a member votes for one candidate per term, even across crashes"
    COMMIT_RULE = "a leader commits an entry of its own term that a quorum holds durably"
    COMMITTED_NEVER_REPLACED = "a committed entry is never replaced"
    LINEARIZABLE_READS = "a read index is at least the commit index at the start of the read"
    CONFIGURATION_OVERLAP = "the quorums of consecutive configurations intersect"
    MONOTONIC_TERM = "the term never decreases, in memory or on disk"
    INDEX_ORDER = "applied <= applying <= committed <= last index, and none of the first three decreases"
    WELL_FORMED_LOG = "log indexes are contiguous, and entry terms never decrease or exceed the current term"
    LEAD_MATCHES_ROLE = "a leader's lead is its own ID, and lead is unset for candidates and before term 1"
    CAMPAIGN_ELIGIBILITY = "only voters campaign, and not while a snapshot is being installed"
    PRE_VOTE_HAS_NO_EFFECT = "a pre-vote request does not change the recipient's term, vote or timers"
    CONSISTENT_PROGRESS = "a leader's progress records are consistent and count only durable entries"
    DURABLE_BEFORE_RESPONSE = (
        "a response is sent only once the state it acknowledges is durable, and never to its sender"
    )
    SENT_COMMIT_INDEX = (
        "a sent commit index is at most the leader's, or for heartbeats the follower's match index"
    )
    VALID_SNAPSHOT_SENT = "a snapshot is sent only for compacted entries, with the configuration at its index"
    WELL_FORMED_READY = "Ready entries are contiguous, and a Ready with a snapshot has no committed entries"
    QUORUM_CHECK = "with CheckQuorum, a leader that loses contact with a quorum steps down"
    WELL_FORMED_CONFIGURATION = "a configuration is well-formed"
    STABLE_ENTRIES_DURABLE = "entries that Raft considers stable are durable"
    OWN_VOTE_DURABLE = "a leader's vote for itself is durable"

    NO_UNEXPECTED_EXCEPTION = "Raft raises only its documented exceptions"
    LIVENESS = "a healed cluster elects a leader, commits, and exits auto-leave joint configurations"


class InvariantViolationError(AssertionError):
    """
    A Raft invariant was violated.

    Attributes:
        rule: The violated invariant.
    """

    def __init__(self, rule: Invariant, text: str) -> None:
        super().__init__(f"{rule.name}: {text} (the rule: {rule.value})")
        self.rule = rule


def require_invariant(satisfied: bool, rule: Invariant, text: str, *fields: object) -> None:
    """
    Raise `InvariantViolationError` if a Raft invariant does not hold.

    Args:
        satisfied: Whether the invariant holds.
        rule: The invariant being checked.
        text: The error message, with a ``{}`` for each field.
        fields: Values for the message, formatted only on failure.
    """
    if not satisfied:
        raise InvariantViolationError(rule, text.format(*fields))
