"""
Linearizable reads on a leader, and the heartbeats that confirm them (dissertation, 6.4).

A leader knows the newest commit index only after it has committed an entry of its own term; reads are
parked until then.  That holds for a single voter too:
the commit index it stored may lag behind what it acknowledged.
"""

from twistedetcd.raft.progress import Progress
from twistedetcd.raft.quorum import VoteResult
from twistedetcd.raft.state import Raft
from twistedetcd.raft.types import NO_MEMBER, Message, MessageType, ReadState, Role

PENDING_READS_MAX = 65_536
"""Maximum number of ReadIndex requests pending on a leader.  Further ones are dropped; callers retry."""


def read_index(raft: Raft, message: Message) -> None:
    """Handle a ReadIndex request, deferring it until an entry of the current term is committed."""
    if len(raft.deferred_reads) + len(raft.read_index_queue) >= PENDING_READS_MAX:
        if raft.trace:
            raft.trace("WARN", "{id:x} too many pending reads; dropping index reading msg", id=raft.id)
    elif raft.has_committed_in_term():
        _start_read(raft, message)
    else:
        raft.deferred_reads.append(message)


def start_deferred_reads(raft: Raft) -> None:
    """Start the deferred ReadIndex requests if an entry of the current term is committed."""
    if raft.deferred_reads and raft.has_committed_in_term():
        deferred, raft.deferred_reads = raft.deferred_reads, []
        for message in deferred:
            _start_read(raft, message)


def respond_to_confirmed_reads(raft: Raft, message: Message) -> None:
    """Respond to the ReadIndex requests that a heartbeat response confirms."""
    if raft.config.lease_based_reads or not message.context:
        return
    acknowledged = raft.read_index_queue.record_heartbeat_ack(message.sender, message.context)
    for read in raft.read_index_queue.pop_confirmed_reads(
        raft.tracker.quorum_acknowledged_index(acknowledged)
    ):
        _respond_to_read(raft, read.request, read.index)


def broadcast_heartbeat(raft: Raft, context: bytes) -> None:
    """Send every other member a heartbeat, which asks it to confirm the reads up to ``context``."""
    for member, progress in raft.tracker.members.items():
        if member != raft.id:
            _send_heartbeat(raft, member, progress, context)


def _send_heartbeat(raft: Raft, to: int, progress: Progress, context: bytes) -> None:
    # Not past `match`: the follower would commit the rest of its log, which may be another leader's.
    commit = min(progress.match, raft.log.committed)
    raft.send(Message(MessageType.HEARTBEAT, to=to, commit=commit, context=context))
    progress.sent_commit_index = commit


def _start_read(raft: Raft, message: Message) -> None:
    # A sole voter needs no confirmation.  A removed leader that has not stepped down is not that voter.
    is_sole_voter = raft.tracker.is_single_voter() and raft.id in raft.tracker.configuration.voters
    if is_sole_voter or raft.config.lease_based_reads or _is_confirmed_by_sender(raft, message):
        _respond_to_read(raft, message, raft.log.committed)
        return
    broadcast_heartbeat(raft, raft.read_index_queue.add(raft.id, raft.log.committed, message))


def _is_confirmed_by_sender(raft: Raft, request: Message) -> bool:
    """
    Return whether this leader and the follower that asks are a quorum, as they are among three voters.

    Heartbeats would then prove nothing new:

    1. The follower's reads began before it sent the request.
    2. A member sends or forwards a request only to the leader of its own term, and terms never decrease.  So
       neither of the two had seen a later term than this leader's when the reads began.
    3. A later leader needs the vote of one of them, so it had committed nothing by then.

    The first step requires that a follower never reuses a request's context for a later read, even after a
    restart.  In a joint configuration, the two must be a quorum of both halves.
    """
    return raft.tracker.vote_result({raft.id: True, request.sender: True}) is VoteResult.WON


def is_confirmed_by_rpc(raft: Raft, sender: int) -> bool:
    """
    Return whether a peer RPC proves that this member still led when the peer sent it.

    The proof above holds for a batch of lease renewals too, although it is no Raft message:

    1. Every renewal in the batch began before the batch was sent.  A later one gets another batch, and a
       repetition is a new batch.
    2. Every release sends a batch only to the leader of its own term, and the transport delivers it to no
       other member.  So neither of the two had seen a later term than this leader's when the renewals began.
    3. A later leader needs the vote of one of them, so none had been elected by then.  Every grant and
       revocation that had been acknowledged is therefore in this leader's log.  The batch leaves out a lease
       whose change is there but not yet applied.
    4. A successor may be elected while the batch is in flight.  It starts the TTLs after the renewals began,
       so each lease still lasts its TTL from the call.  The batch leaves out a lease with a checkpoint, from
       which the successor would resume instead.

    As for a read, the leader must have committed in its term: until then, its configuration may be outdated.
    """
    if raft.role is not Role.LEADER or not raft.has_committed_in_term():
        return False
    return raft.tracker.vote_result({raft.id: True, sender: True}) is VoteResult.WON


def _respond_to_read(raft: Raft, request: Message, index: int) -> None:
    if request.sender in (NO_MEMBER, raft.id):
        raft.read_states.append(ReadState(index, request.entries[0].data))
    else:
        response = Message(
            MessageType.READ_INDEX_RESP, to=request.sender, index=index, entries=request.entries
        )
        raft.send(response)
