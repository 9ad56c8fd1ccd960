"""Invariant checks on outgoing Raft messages, both when they are queued and when they are sent."""

from twistedetcd.raft.state import Raft
from twistedetcd.raft.types import Message, MessageType, Role
from twistedetcd.testing.raftsim.disk import Disk
from twistedetcd.testing.raftsim.history import RaftHistory
from twistedetcd.testing.raftsim.rules import Invariant, require_invariant


def check_queued_message(raft: Raft, message: Message, history: RaftHistory) -> None:
    """Check a newly queued message against the sender's Raft state."""
    kind = message.type
    text = "member {} queues a message to itself: {}"
    require_invariant(message.to != raft.id, Invariant.DURABLE_BEFORE_RESPONSE, text, raft.id, message)
    if kind is MessageType.APP:
        text = "member {} sent member {} commit index {}, above its own {}"
        committed = raft.log.committed
        require_invariant(
            message.commit <= committed,
            Invariant.SENT_COMMIT_INDEX,
            text,
            raft.id,
            message.to,
            message.commit,
            committed,
        )
    elif kind is MessageType.HEARTBEAT:
        progress = raft.tracker.members.get(message.to)
        if progress is not None and raft.role is Role.LEADER:
            text = "member {} sent member {} commit index {}, above its match index {}"
            satisfied = message.commit <= progress.match
            require_invariant(
                satisfied,
                Invariant.SENT_COMMIT_INDEX,
                text,
                raft.id,
                message.to,
                message.commit,
                progress.match,
            )
    elif kind is MessageType.VOTE or kind is MessageType.PRE_VOTE:
        own_progress = raft.tracker.members.get(raft.id)
        satisfied = (
            own_progress is not None and not own_progress.is_learner and raft.log.unstable.snapshot is None
        )
        text = "member {} requested a vote from {} while ineligible to campaign in {}"
        require_invariant(
            satisfied, Invariant.CAMPAIGN_ELIGIBILITY, text, raft.id, message.to, raft.tracker.configuration
        )
    elif kind is MessageType.SNAP:
        _check_snapshot_message(raft, message, history)


def _check_snapshot_message(raft: Raft, message: Message, history: RaftHistory) -> None:
    snapshot = message.snapshot
    assert snapshot is not None
    known = history.committed_entry_at(snapshot.index)
    satisfied = known is not None and known.term == snapshot.term
    text = "member {} sent {}, but the committed entry is {}"
    require_invariant(satisfied, Invariant.VALID_SNAPSHOT_SENT, text, raft.id, snapshot, known)
    configuration = history.configuration_at(snapshot.index)
    text = "member {} sent {}, but the configuration at that index is {}"
    require_invariant(
        snapshot.conf_state == configuration,
        Invariant.VALID_SNAPSHOT_SENT,
        text,
        raft.id,
        snapshot,
        configuration,
    )
    progress = raft.tracker.members.get(message.to)
    if progress is not None and raft.role is Role.LEADER:
        first = raft.log.first_index()
        text = "member {} sent member {} an unnecessary snapshot at {}: match index {}, first index {}"
        satisfied = progress.match < first - 1 or raft.log.unstable.snapshot is not None
        require_invariant(
            satisfied,
            Invariant.VALID_SNAPSHOT_SENT,
            text,
            raft.id,
            message.to,
            snapshot.index,
            progress.match,
            first,
        )


def check_sent_message(message: Message, member: int, disk: Disk, history: RaftHistory) -> None:
    """
    Check that the vote or entries that an outgoing Raft response acknowledges are already on disk.

    The check also passes if the sender has since persisted a later term.

    Args:
        message: The message being sent.
        member: The member that sends it.  (A forwarded message names another sender.)
        disk: The sending member's disk.
        history: Keeps the votes of each member.
    """
    kind, term = message.type, message.term
    require_invariant(
        message.to != member, Invariant.DURABLE_BEFORE_RESPONSE, "{} is addressed to its own sender", message
    )
    if kind is MessageType.APP_RESP:
        last = disk.durable_storage.last_index()
        satisfied = disk.durable_hard_state.term > term
        satisfied = satisfied or (
            disk.durable_hard_state.term == term and (message.reject or message.index <= last)
        )
        require_invariant(
            satisfied,
            Invariant.DURABLE_BEFORE_RESPONSE,
            "{} sent before sync; disk has {}, index {}",
            message,
            disk.durable_hard_state,
            last,
        )
    elif kind is MessageType.VOTE_RESP:
        state = disk.durable_hard_state
        satisfied = state.term >= term
        if not message.reject:
            history.record_vote(message.sender, term, message.to)
            satisfied = state.term > term or (state.term == term and state.vote == message.to)
        require_invariant(
            satisfied, Invariant.DURABLE_BEFORE_RESPONSE, "{} sent before sync; disk has {}", message, state
        )
    elif kind is MessageType.PRE_VOTE_RESP:
        satisfied = not message.reject or disk.durable_hard_state.term >= term
        require_invariant(
            satisfied,
            Invariant.DURABLE_BEFORE_RESPONSE,
            "{} sent before sync; disk has {}",
            message,
            disk.durable_hard_state,
        )
