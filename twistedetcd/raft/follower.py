"""A follower's message handlers: it follows its leader, and forwards what only a leader can do."""

from twistedetcd.raft.election import CampaignType, start_election
from twistedetcd.raft.errors import ProposalDroppedError
from twistedetcd.raft.membership import restore_snapshot
from twistedetcd.raft.state import Raft
from twistedetcd.raft.types import NO_MEMBER, Message, MessageType, ReadState, Snapshot


def accept_sender_as_leader(raft: Raft, message: Message) -> None:
    """Handle an append, heartbeat or snapshot: record its sender as leader and reset the election timer."""
    raft.election_elapsed = 0
    raft.lead = message.sender
    handle_leader_message(raft, message)


def handle_leader_message(raft: Raft, message: Message) -> None:
    """Handle an append, heartbeat or snapshot of the current term's leader."""
    if message.type is MessageType.APP:
        _handle_append(raft, message)
    elif message.type is MessageType.HEARTBEAT:
        raft.log.commit_to(message.commit)
        raft.must_acknowledge_append = True
        raft.send(Message(MessageType.HEARTBEAT_RESP, to=message.sender, context=message.context))
    else:
        _handle_snapshot(raft, message)


def _handle_append(raft: Raft, message: Message) -> None:
    log = raft.log
    # The entry at that index may be compacted, and so could not be compared.  Committed entries match the log
    # of every later leader, which can therefore continue from the commit index.
    if message.index < log.committed:
        raft.queue_append_response(message.sender, log.committed)
        return
    if message.commit > log.last_index():
        raft.catch_up_index = message.commit
    previous_commit = log.committed
    last = log.maybe_append(message.index, message.log_term, message.commit, message.entries)
    if last is not None:
        # The response to a commit notice would only repeat the one to its entries.  But a leader also sends
        # an empty append when it needs a response: as a probe, when its window is full, or when an
        # acknowledgement was lost, which holds up a leadership transfer and a learner's promotion.  Under
        # load, such an append can raise the commit index every time, and so look like a notice.  Every
        # leader, etcd's too, repeats it after each heartbeat response, so the first append after a heartbeat
        # is always acknowledged.  Heartbeat responses also keep this member active for CheckQuorum.
        is_commit_notice = not message.entries and log.committed > previous_commit
        if not (is_commit_notice and raft.config.skip_commit_responses) or raft.must_acknowledge_append:
            raft.queue_append_response(message.sender, last)
        raft.must_acknowledge_append = False
        return
    if raft.trace:
        raft.trace(
            "DEBUG",
            "{id:x} [logterm: {held}, index: {index}] rejected MsgApp [logterm: {log_term}, index: {index}] "
            "from {sender:x}",
            id=raft.id,
            held=log.term_or_zero(message.index),
            index=message.index,
            log_term=message.log_term,
            sender=message.sender,
        )
    # The hint skips what cannot match: every entry with a term above the leader's at the rejected index.
    # Below, a probe at index 5 with term 2 gets the hint 2, which saves two round trips.
    #   index     1 2 3 4 5 6
    #   leader    1 1 2 2 2 4
    #   follower  1 1 3 3 3
    hint, hint_term = log.find_conflict_by_term(min(message.index, log.last_index()), message.log_term)
    raft.send(
        Message(
            MessageType.APP_RESP,
            to=message.sender,
            index=message.index,
            reject=True,
            reject_hint=hint,
            log_term=hint_term,
        )
    )


def _handle_snapshot(raft: Raft, message: Message) -> None:
    # A message without a snapshot counts as the empty one, which is always out of date.
    snapshot = message.snapshot or Snapshot()
    restored = restore_snapshot(raft, snapshot)
    if raft.trace:
        verdict = "restored" if restored else "ignored"
        raft.trace(
            "INFO",
            "{id:x} [commit: {commit}] " + verdict + " snapshot [index: {index}, term: {term}]",
            id=raft.id,
            commit=raft.log.committed,
            index=snapshot.index,
            term=snapshot.term,
        )
    # If the log was kept, only its committed part is known to match.  Acknowledging the rest would let the
    # leader count another leader's entries towards a quorum for its own.
    index = raft.log.last_index() if restored else raft.log.committed
    raft.queue_append_response(message.sender, index)


def forward_proposal(raft: Raft, message: Message) -> None:
    """Forward a proposal to the leader."""
    if raft.lead == NO_MEMBER:
        drop_proposal(raft, message)
    if raft.config.disable_proposal_forwarding:
        if raft.trace:
            text = "{id:x} not forwarding to leader {lead:x} at term {term}; dropping proposal"
            raft.trace("INFO", text, id=raft.id, lead=raft.lead, term=raft.term)
        raise ProposalDroppedError
    raft.send(message._replace(to=raft.lead))


def drop_proposal(raft: Raft, message: Message) -> None:
    """Refuse a proposal, as there is no leader."""
    if raft.trace:
        text = "{id:x} no leader at term {term}; dropping proposal"
        raft.trace("INFO", text, id=raft.id, term=raft.term)
    raise ProposalDroppedError


def forward_leader_transfer(raft: Raft, message: Message) -> None:
    """Forward a leadership transfer request to the leader, clearing any term set by earlier forwarding."""
    if raft.lead == NO_MEMBER:
        if raft.trace:
            text = "{id:x} no leader at term {term}; dropping leader transfer msg"
            raft.trace("INFO", text, id=raft.id, term=raft.term)
        return
    raft.send(message._replace(to=raft.lead, term=0))


def forward_read_index(raft: Raft, message: Message) -> None:
    """Forward a ReadIndex request to the leader; without a leader it is dropped and the caller retries."""
    if raft.lead == NO_MEMBER:
        if raft.trace:
            text = "{id:x} no leader at term {term}; dropping index reading msg"
            raft.trace("INFO", text, id=raft.id, term=raft.term)
        return
    raft.send(message._replace(to=raft.lead))


def on_read_index_response(raft: Raft, message: Message) -> None:
    """
    Record the leader's response to a ReadIndex request that this member forwarded, and commit its index.

    The read has to wait until that index is applied, and the leader's commit notice may be waiting for the
    leader's fsync.  Committing without the notice is safe under any leader, etcd's too:

    1. A read index is a commit index of the leader of the response's term.
    2. Only that leader creates entries of that term.  If the local entry at the index has that term, the two
       logs are therefore equal up to it (paper, 5.3).
    3. Otherwise the entry is missing, or may be a deposed leader's, and nothing is committed.
    """
    if len(message.entries) == 1:
        raft.log.maybe_commit(message.index, message.term)
        raft.read_states.append(ReadState(message.index, message.entries[0].data))
    elif raft.trace:
        text = "{id:x} invalid format of MsgReadIndexResp from {sender:x}, entries count: {count}"
        raft.trace("ERROR", text, id=raft.id, sender=message.sender, count=len(message.entries))


def on_timeout_now(raft: Raft, message: Message) -> None:
    """Handle MsgTimeoutNow by campaigning immediately, without a pre-vote."""
    if raft.trace:
        raft.trace(
            "INFO",
            "{id:x} [term {term}] received MsgTimeoutNow from {sender:x} and starts an election to get "
            "leadership.",
            id=raft.id,
            term=raft.term,
            sender=message.sender,
        )
    start_election(raft, CampaignType.TRANSFER)


def forget_leader(raft: Raft, message: Message) -> None:
    """Forget the current leader, keeping the term, vote and election timer."""
    if raft.config.lease_based_reads:
        # The leader serves reads on the promise that this member refuses votes for an election timeout.
        # Forgetting the leader would break that promise, and allow stale reads.
        if raft.trace:
            raft.trace("ERROR", "ignoring MsgForgetLeader due to ReadOnlyLeaseBased")
    elif raft.lead != NO_MEMBER:
        if raft.trace:
            text = "{id:x} forgetting leader {lead:x} at term {term}"
            raft.trace("INFO", text, id=raft.id, lead=raft.lead, term=raft.term)
        raft.lead = NO_MEMBER
