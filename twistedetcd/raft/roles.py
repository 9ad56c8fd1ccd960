"""
Dispatches Raft messages: checks each message's term, then selects a handler by role and message type.

A role ignores the message types for which it has no handler.

``python -m twistedetcd.testing.roles`` prints the handler for each message type and role. An empty cell means
that the message is ignored; a star, that it is accepted only from configured members.
"""

from collections.abc import Callable, Mapping

from twistedetcd.raft import acknowledged, candidate, election, follower, leader, reads
from twistedetcd.raft.describe import message_type_name
from twistedetcd.raft.state import Raft
from twistedetcd.raft.types import NO_MEMBER, Message, MessageType, Role

type MessageHandler = Callable[[Raft, Message], None]


def ignore_message(raft: Raft, message: Message) -> None:
    """Do nothing; this is the handler for Raft message types that the current role ignores."""


ROLE_INDEPENDENT_HANDLERS: Mapping[MessageType, MessageHandler] = {
    MessageType.HUP: election.hup,
    MessageType.VOTE: election.on_vote_request,
    MessageType.PRE_VOTE: election.on_vote_request,
    MessageType.STORAGE_APPEND_RESP: acknowledged.on_storage_append_response,
    MessageType.STORAGE_APPLY_RESP: acknowledged.on_storage_apply_response,
}

_CANDIDATE_HANDLERS: Mapping[MessageType, MessageHandler] = {
    **ROLE_INDEPENDENT_HANDLERS,
    MessageType.PROP: follower.drop_proposal,
    MessageType.APP: candidate.yield_to_leader,
    MessageType.HEARTBEAT: candidate.yield_to_leader,
    MessageType.SNAP: candidate.yield_to_leader,
    MessageType.TIMEOUT_NOW: candidate.ignore_timeout_now,
}

MESSAGE_HANDLERS_BY_ROLE: Mapping[Role, Mapping[MessageType, MessageHandler]] = {
    Role.FOLLOWER: {
        **ROLE_INDEPENDENT_HANDLERS,
        MessageType.PROP: follower.forward_proposal,
        MessageType.APP: follower.accept_sender_as_leader,
        MessageType.HEARTBEAT: follower.accept_sender_as_leader,
        MessageType.SNAP: follower.accept_sender_as_leader,
        MessageType.TRANSFER_LEADER: follower.forward_leader_transfer,
        MessageType.FORGET_LEADER: follower.forget_leader,
        MessageType.TIMEOUT_NOW: follower.on_timeout_now,
        MessageType.READ_INDEX: follower.forward_read_index,
        MessageType.READ_INDEX_RESP: follower.on_read_index_response,
    },
    # Each counts its own kind of vote only: a late pre-vote must not elect a leader.
    Role.PRE_CANDIDATE: {**_CANDIDATE_HANDLERS, MessageType.PRE_VOTE_RESP: election.count_vote},
    Role.CANDIDATE: {**_CANDIDATE_HANDLERS, MessageType.VOTE_RESP: election.count_vote},
    Role.LEADER: {
        **ROLE_INDEPENDENT_HANDLERS,
        MessageType.BEAT: leader.on_beat,
        MessageType.CHECK_QUORUM: leader.check_quorum,
        MessageType.PROP: leader.propose,
        MessageType.READ_INDEX: reads.read_index,
        MessageType.APP_RESP: leader.ignoring_non_member_senders(leader.on_append_response),
        MessageType.HEARTBEAT_RESP: leader.ignoring_non_member_senders(leader.on_heartbeat_response),
        MessageType.SNAP_STATUS: leader.ignoring_non_member_senders(leader.on_snapshot_status),
        MessageType.UNREACHABLE: leader.ignoring_non_member_senders(leader.on_unreachable),
        MessageType.TRANSFER_LEADER: leader.ignoring_non_member_senders(leader.transfer_leadership),
    },
}

_TYPES_SENT_BY_LEADER = frozenset({MessageType.APP, MessageType.HEARTBEAT, MessageType.SNAP})
_VOTE_REQUEST_TYPES = frozenset({MessageType.VOTE, MessageType.PRE_VOTE})


def step(raft: Raft, message: Message) -> None:
    """
    Check a Raft message's term, then pass the message to the handler for this member's role.

    Raises:
        ProposalDroppedError: The message is a proposal that this member cannot append or forward.
        ConfChangeError: A membership change is malformed, or a snapshot's configuration is invalid.
    """
    if message.term and message.term != raft.term:
        check_term = _handle_higher_term if message.term > raft.term else _handle_lower_term
        if not check_term(raft, message):
            return
    MESSAGE_HANDLERS_BY_ROLE[raft.role].get(message.type, ignore_message)(raft, message)


def _handle_higher_term(raft: Raft, message: Message) -> bool:
    """Adopt a message's higher term, except for pre-votes; return whether to handle the message."""
    if message.type in _VOTE_REQUEST_TYPES:
        # While the leader is active, a candidate is a member that was partitioned or removed.  Adopting its
        # term would depose a working leader each time that it campaigns (dissertation, 4.2.3).
        in_leader_lease = (
            raft.config.check_quorum
            and raft.lead != NO_MEMBER
            and raft.election_elapsed < raft.config.election_ticks
        )
        if in_leader_lease and message.context != election.LEADER_TRANSFER_CONTEXT:
            reason = ": lease is not expired (remaining ticks: {ticks})"
            ticks = raft.config.election_ticks - raft.election_elapsed
            election.trace_vote(raft, message, "ignored {type} from", reason, ticks=ticks)
            return False
    if message.type is MessageType.PRE_VOTE:
        return True
    if message.type is MessageType.PRE_VOTE_RESP and not message.reject:
        # Our pre-vote was granted for a term we are not in yet;
        # a rejection has the term of the rejecting member.
        return True
    if raft.trace:
        raft.trace(
            "INFO",
            "{id:x} [term: {term}] received a {type} message with higher term from {sender:x} [term: {news}]",
            id=raft.id,
            term=raft.term,
            type=message_type_name(message.type),
            sender=message.sender,
            news=message.term,
        )
    raft.become_follower(message.term, message.sender if message.type in _TYPES_SENT_BY_LEADER else NO_MEMBER)
    return True


def _handle_lower_term(raft: Raft, message: Message) -> bool:
    """Drop a message of an earlier term; notify a stale leader or pre-candidate if required."""
    notifies_stale_leader = raft.config.check_quorum or raft.config.pre_vote
    if notifies_stale_leader and message.type in (MessageType.HEARTBEAT, MessageType.APP):
        # Report the higher term to the leader.  With these options this member's own campaigns do not spread
        # it, so the member would ignore the leader, and be ignored, for as long as that leader lasts.
        raft.send(Message(MessageType.APP_RESP, to=message.sender))
    elif message.type is MessageType.PRE_VOTE:
        # The rejection tells the sender this term.  Otherwise no leader is elected when the only member whose
        # log is recent enough to win has the lower term.
        election.trace_vote(raft, message, "rejected {type} from")
        raft.send(Message(MessageType.PRE_VOTE_RESP, to=message.sender, term=raft.term, reject=True))
    elif message.type is MessageType.STORAGE_APPEND_RESP:
        # Entries of the same indexes but a later term may be on their way to the disk behind this one.
        if message.index and raft.trace:
            raft.trace(
                "INFO",
                "{id:x} [term: {term}] ignored entry appends from a MsgStorageAppendResp message with lower "
                "term [term: {news}]",
                id=raft.id,
                term=raft.term,
                news=message.term,
            )
        # A snapshot is committed state, valid in any term, and is acknowledged only once.  If it stayed
        # pending, this member could neither apply entries nor campaign.
        acknowledged.on_snapshot_saved(raft, message)
    elif raft.trace:
        raft.trace(
            "INFO",
            "{id:x} [term: {term}] ignored a {type} message with lower term from {sender:x} [term: {news}]",
            id=raft.id,
            term=raft.term,
            type=message_type_name(message.type),
            sender=message.sender,
            news=message.term,
        )
    return False


def tick(raft: Raft) -> None:
    """Advance the timers by one tick of the driver's clock."""
    if raft.role is Role.LEADER:
        _tick_heartbeat(raft)
    else:
        _tick_election(raft)


def _tick_election(raft: Raft) -> None:
    raft.election_elapsed += 1
    if delay_ticks := raft.config.campaign_delay_ticks:
        # A new term restarts the election timer, but not the delay.  Otherwise a candidate that cannot win,
        # and that uses no pre-vote, would forever keep this member from campaigning.
        raft.leaderless_ticks = raft.election_elapsed if raft.lead else raft.leaderless_ticks + 1
        if raft.leaderless_ticks < raft.randomized_election_ticks + delay_ticks:
            return
    if raft.can_campaign() and raft.election_elapsed >= raft.randomized_election_ticks:
        raft.election_elapsed = raft.leaderless_ticks = 0
        step(raft, Message(MessageType.HUP, sender=raft.id))


def _tick_heartbeat(raft: Raft) -> None:
    raft.heartbeat_elapsed += 1
    raft.election_elapsed += 1
    if raft.election_elapsed >= raft.config.election_ticks:
        raft.election_elapsed = 0
        if raft.config.check_quorum:
            step(raft, Message(MessageType.CHECK_QUORUM, sender=raft.id))
        if raft.role is not Role.LEADER:
            return
        # A transfer that took a whole election timeout has failed; proposals are taken again.
        raft.lead_transferee = NO_MEMBER
    if raft.heartbeat_elapsed >= raft.config.heartbeat_ticks:
        raft.heartbeat_elapsed = 0
        step(raft, Message(MessageType.BEAT, sender=raft.id))
