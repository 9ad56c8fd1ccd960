"""Scripted fault sequences that random actions would rarely produce."""

from collections.abc import Callable

from twistedetcd.raft.node import RawNode
from twistedetcd.raft.types import Message, MessageType
from twistedetcd.testing.raftsim.cluster import Cluster
from twistedetcd.testing.raftsim.member import Member

_VOTE_MESSAGE_TYPES = frozenset(
    {MessageType.PRE_VOTE, MessageType.PRE_VOTE_RESP, MessageType.VOTE, MessageType.VOTE_RESP}
)
_SCRIPTED_DELIVERIES_MAX = 60


def depose_leader(cluster: Cluster) -> None:
    """
    Isolate the leader, let a successor commit an entry, then send a read to the stale leader.

    Among five or more members, one follower stays with that leader and reads too, since the two are no
    quorum.  The partition remains until another action heals it.
    """
    leader = cluster.leader()
    if leader is None:
        return
    cluster.request_read_index(leader, cluster.next_unique_payload("r"))
    leader.process_ready_until_idle()
    _deliver_matching_messages(cluster, lambda message: message.type is MessageType.HEARTBEAT)
    cluster.shared_state.network.queue_delayed_duplicates(
        lambda message: message.type is MessageType.HEARTBEAT_RESP
    )
    cluster.deliver_without_faults()
    followers = [member for member in cluster.running_members() if member is not leader]
    minority = [leader, *followers[:1]] if len(cluster.members) >= 5 else [leader]
    for member in minority:
        member.add_transcript_line("is cut off from the majority")
        for peer in cluster.members.values():
            if peer not in minority:
                cluster.shared_state.network.break_link(member.id, peer.id)
                cluster.shared_state.network.break_link(peer.id, member.id)
    for _ in range(3 * cluster.profile.raft["election_ticks"]):
        for member in cluster.running_members():
            if member not in minority:
                member.is_disk_stalled = False
                member.tick()
                member.process_ready_until_idle()
        cluster.deliver_without_faults()
        successor = cluster.leader()
        if successor is not None and successor is not leader:
            break
    else:
        return
    successor.call_raft_and_check(lambda node: node.propose([cluster.next_unique_payload("p")]))
    successor.process_ready_until_idle()
    cluster.deliver_without_faults()
    for member in minority:
        if member.node is not None:
            cluster.request_read_index(member, cluster.next_unique_payload("r"))


def provoke_log_aba(cluster: Cluster) -> None:
    """
    Provoke an ABA problem in the log of a follower whose storage responses are withheld.

    Leaders A, B and A again replicate only to that follower, each overwriting the previous leader's entries.
    A resends its original entries just before the follower receives the response to its first write.
    """
    cluster.shared_state.network.heal()
    cluster.run_fault_free_round()
    cluster.run_fault_free_round()
    up = [member for member in cluster.running_members() if member.id in cluster.configuration.voters]
    if len(up) < 5:
        return  # With fewer voters, an election would need that follower's vote.
    victim, first, second = cluster.random.sample(up, 3)
    victim.add_transcript_line(
        "gets no storage responses while leaders {} and {} overwrite its log", first.id, second.id
    )
    victim.is_withholding_storage_responses = True
    for leader, times in ((first, 1), (second, 1), (first, 2)):
        if not _run_election_without_victim(cluster, leader, victim):
            break
        leader.call_raft_and_check(lambda node: node.propose([cluster.next_unique_payload("p")]))
        leader.process_ready_until_idle()
        _deliver_matching_messages(
            cluster,
            _message_filter_between(leader, victim),
            _has_earlier_term_entries if times == 2 else _reject_every_message,
        )
    victim.is_withholding_storage_responses = False


def _run_election_without_victim(cluster: Cluster, candidate: Member, victim: Member) -> bool:
    """Run an election that excludes the member ``victim``; return whether ``candidate`` won."""
    if candidate.is_leader and candidate is cluster.leader():
        return True
    for member in cluster.running_members():
        if member is not victim:
            member.is_disk_stalled = False
            member.call_raft_and_check(RawNode.forget_leader)
    candidate.call_raft_and_check(RawNode.campaign)
    candidate.process_ready_until_idle()
    _deliver_matching_messages(
        cluster, lambda message: message.type in _VOTE_MESSAGE_TYPES and message.to != victim.id
    )
    return candidate.is_leader


def _message_filter_between(first: Member, peer: Member) -> Callable[[Message], bool]:
    return lambda message: {message.sender, message.to} == {first.id, peer.id}


def _reject_every_message(message: Message) -> bool:
    return False


def _has_earlier_term_entries(message: Message) -> bool:
    """Return whether a message replicates entries from an earlier term."""
    return bool(message.entries) and message.entries[0].term < message.term


def _deliver_matching_messages(
    cluster: Cluster,
    wanted: Callable[[Message], bool],
    stop_after: Callable[[Message], bool] = _reject_every_message,
) -> None:
    """
    Deliver only the matching messages, and let their recipients respond.

    Args:
        cluster: The cluster.
        wanted: Selects the messages to deliver.
        stop_after: Selects a message after which to stop, before its recipient responds.
    """
    for _ in range(_SCRIPTED_DELIVERIES_MAX):
        message = cluster.shared_state.network.take_matching_message(wanted)
        if message is None:
            return
        member = cluster.members.get(message.to)
        if member is not None and member.node is not None:
            member.receive(message)
            if stop_after(message):
                return
            member.process_ready_until_idle()
