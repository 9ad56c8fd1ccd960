"""Campaigns and votes (raft paper, 5.2 and 5.4.1; the pre-vote: dissertation, 9.6)."""

from enum import Enum

from twistedetcd.raft.describe import message_type_name
from twistedetcd.raft.quorum import VoteResult
from twistedetcd.raft.replication import append_as_leader, broadcast_append
from twistedetcd.raft.state import Raft
from twistedetcd.raft.types import NO_MEMBER, Entry, Message, MessageType, Role

LEADER_TRANSFER_CONTEXT = b"CampaignTransfer"
"""Marks vote requests in a leadership transfer, which may be granted even while the old leader is active."""


class CampaignType(Enum):
    """The kinds of campaign."""

    PRE_ELECTION = 1
    ELECTION = 2
    TRANSFER = 3


_VOTE_RESPONSE_TYPES = {
    MessageType.VOTE: MessageType.VOTE_RESP,
    MessageType.PRE_VOTE: MessageType.PRE_VOTE_RESP,
}


def hup(raft: Raft, message: Message) -> None:
    """Handle MsgHup by starting an election, preceded by a pre-vote if that is enabled."""
    start_election(raft, CampaignType.PRE_ELECTION if raft.config.pre_vote else CampaignType.ELECTION)


def start_election(raft: Raft, campaign: CampaignType) -> None:
    """Start an election, unless this member leads, is not promotable, or has an unapplied config change."""
    if raft.role is Role.LEADER:
        if raft.trace:
            raft.trace("DEBUG", "{id:x} ignoring MsgHup because already leader", id=raft.id)
        return
    if not raft.can_campaign():
        if raft.trace:
            raft.trace("WARN", "{id:x} is unpromotable and can not campaign", id=raft.id)
        return
    # A change that is committed but not applied may have removed this member already.
    if raft.log.has_conf_change(raft.log.applied + 1, raft.log.committed + 1):
        if raft.trace:
            text = (
                "{id:x} cannot campaign at term {term} since there are still pending configuration changes "
                "to apply"
            )
            raft.trace("WARN", text, id=raft.id, term=raft.term)
        return
    if raft.trace:
        raft.trace("INFO", "{id:x} is starting a new election at term {term}", id=raft.id, term=raft.term)
    _request_votes(raft, campaign)


def _request_votes(raft: Raft, campaign: CampaignType) -> None:
    if campaign is CampaignType.PRE_ELECTION:
        raft.become_pre_candidate()
        request, term = MessageType.PRE_VOTE, raft.term + 1
    else:
        raft.become_candidate()
        request, term = MessageType.VOTE, raft.term
    last, last_term = raft.log.last_index(), raft.log.last_term()
    context = LEADER_TRANSFER_CONTEXT if campaign is CampaignType.TRANSFER else b""
    for voter in raft.tracker.voters():
        if voter == raft.id:
            # Its own vote counts once it is saved, when this message comes back.
            raft.send(Message(_VOTE_RESPONSE_TYPES[request], to=voter, term=term))
            continue
        if raft.trace:
            raft.trace(
                "INFO",
                "{id:x} [logterm: {last_term}, index: {last}] sent {request} request to {to:x} "
                "at term {term}",
                id=raft.id,
                last_term=last_term,
                last=last,
                request=message_type_name(request),
                to=voter,
                term=raft.term,
            )
        raft.send(Message(request, to=voter, term=term, index=last, log_term=last_term, context=context))


def on_vote_request(raft: Raft, message: Message) -> None:
    """
    Respond to a vote or pre-vote request.

    Membership is not checked, and learners vote too: a member that has not yet learned of its promotion must
    not block an election.
    """
    # One vote per term keeps a term from having two leaders; it is repeated in case the response was lost.  A
    # term whose leader is known has been decided, so its other candidates are rejected.
    vote_available = raft.vote == message.sender or (raft.vote == NO_MEMBER and raft.lead == NO_MEMBER)
    can_vote = vote_available or (message.type is MessageType.PRE_VOTE and message.term > raft.term)
    granted = can_vote and raft.log.is_up_to_date(message.log_term, message.index)
    trace_vote(raft, message, "cast {type} for" if granted else "rejected {type} from")
    response_type = _VOTE_RESPONSE_TYPES[message.type]
    if not granted:
        raft.send(Message(response_type, to=message.sender, term=raft.term, reject=True))
        return
    # The request's term, because a pre-vote does not raise this member's: the pre-candidate would discard a
    # grant with an older term.
    raft.send(Message(response_type, to=message.sender, term=message.term))
    if message.type is MessageType.VOTE:
        # Give the candidate time to win, instead of deposing it with another election.  A pre-vote promises
        # nothing, so it changes neither the timer nor the vote.
        raft.election_elapsed = 0
        raft.vote = message.sender


def trace_vote(raft: Raft, message: Message, verdict: str, reason: str = "", **fields: object) -> None:
    """Log the decision on a vote request; ``verdict`` and ``reason`` are parts of the format string."""
    if raft.trace:
        raft.trace(
            "INFO",
            "{id:x} [logterm: {last_term}, index: {last}, vote: {vote:x}] "
            + verdict
            + " {sender:x} [logterm: {log_term}, index: {index}] at term {term}"
            + reason,
            id=raft.id,
            last_term=raft.log.last_term(),
            last=raft.log.last_index(),
            vote=raft.vote,
            type=message_type_name(message.type),
            sender=message.sender,
            log_term=message.log_term,
            index=message.index,
            term=raft.term,
            **fields,
        )


def count_vote(raft: Raft, message: Message) -> None:
    """Count a vote for this (pre-)candidate, its own included, and act on the result."""
    kind = message_type_name(message.type)
    if raft.trace:
        raft.trace(
            "INFO",
            "{id:x} received {type} rejection from {sender:x} at term {term}"
            if message.reject
            else "{id:x} received {type} from {sender:x} at term {term}",
            id=raft.id,
            type=kind,
            sender=message.sender,
            term=raft.term,
        )
    raft.tracker.record_vote(message.sender, not message.reject)
    granted, rejected, result = raft.tracker.tally_votes()
    if raft.trace:
        raft.trace(
            "INFO",
            "{id:x} has received {granted} {type} votes and {rejected} vote rejections",
            id=raft.id,
            granted=granted,
            type=kind,
            rejected=rejected,
        )
    if result is VoteResult.LOST:
        raft.become_follower(raft.term, NO_MEMBER)
    elif result is VoteResult.WON and raft.role is Role.PRE_CANDIDATE:
        _request_votes(raft, CampaignType.ELECTION)
    elif result is VoteResult.WON and raft.id in raft.tracker.votes:
        # Only once its own vote is saved, even if others suffice.  Otherwise this member may:
        # 1. win, and send entries; 2. crash, and forget its vote; 3. win the same term again, and send other
        # entries with the same indexes and term.
        _on_election_won(raft)


def _on_election_won(raft: Raft) -> None:
    raft.become_leader()
    # Committing this entry commits older terms' entries: copies of those alone do not suffice (paper, 5.4.2).
    append_as_leader(raft, [Entry(raft.term, raft.log.last_index() + 1)])
    raft.trace_role_change("leader")
    broadcast_append(raft)
