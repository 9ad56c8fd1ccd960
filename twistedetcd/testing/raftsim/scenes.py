"""Scripted fault sequences that random actions would rarely produce."""

from __future__ import annotations

from collections.abc import Callable

from twistedetcd.raft.node import RawNode
from twistedetcd.raft.types import Message, MessageType
from twistedetcd.testing.raftsim.cluster import Cluster
from twistedetcd.testing.raftsim.member import Member

_VOTING = frozenset(
    {MessageType.PRE_VOTE, MessageType.PRE_VOTE_RESP, MessageType.VOTE, MessageType.VOTE_RESP}
)
_DELIVERIES_MAX = 60


def depose(cluster: Cluster) -> None:
    """
    Isolate the leader, let a successor commit an entry, then send a read to the stale leader.

    The partition remains until another action heals it.
    """
    leader = cluster.leader()
    if leader is None:
        return
    cluster.ask(leader, cluster.name("r"))
    leader.work_through()
    _exchange(cluster, lambda message: message.type is MessageType.HEARTBEAT)
    cluster.world.network.echo(lambda message: message.type is MessageType.HEARTBEAT_RESP)
    cluster.deliver_quietly()
    leader.note("is cut off from all others")
    for other in list(cluster.members):
        if other != leader.id:
            cluster.world.network.break_link(leader.id, other)
            cluster.world.network.break_link(other, leader.id)
    for _ in range(3 * cluster.profile.raft["election_ticks"]):
        for member in cluster.up():
            if member is not leader:
                member.stalled = False
                member.tick()
                member.work_through()
        cluster.deliver_quietly()
        successor = cluster.leader()
        if successor is not None and successor is not leader:
            break
    else:
        return
    successor.call(lambda node: node.propose([cluster.name("p")]))
    successor.work_through()
    cluster.deliver_quietly()
    if leader.node is not None:
        cluster.ask(leader, cluster.name("r"))


def tug(cluster: Cluster) -> None:
    """
    Provoke an ABA problem in the log of a follower whose storage responses are withheld.

    Leaders A, B and A again replicate only to that follower, each overwriting the previous leader's entries.
    A resends its original entries just before the follower receives the response to its first write.
    """
    cluster.world.network.heal()
    cluster.quiet_round()
    cluster.quiet_round()
    up = [member for member in cluster.up() if member.id in cluster.configuration.voters]
    if len(up) < 5:
        return  # With fewer voters, an election would need that follower's vote.
    torn, first, second = cluster.random.sample(up, 3)
    torn.note("gets no storage responses while leaders {} and {} overwrite its log", first.id, second.id)
    torn.deaf = True
    for puller, times in ((first, 1), (second, 1), (first, 2)):
        if not _elect(cluster, puller, torn):
            break
        puller.call(lambda node: node.propose([cluster.name("p")]))
        puller.work_through()
        _exchange(cluster, _between(puller, torn), _brings_again if times == 2 else _never)
    torn.deaf = False


def _elect(cluster: Cluster, candidate: Member, torn: Member) -> bool:
    """Run an election that excludes the member ``torn``; return whether ``candidate`` won."""
    if candidate.leads and candidate is cluster.leader():
        return True
    for member in cluster.up():
        if member is not torn:
            member.stalled = False
            member.call(RawNode.forget_leader)
    candidate.call(RawNode.campaign)
    candidate.work_through()
    _exchange(cluster, lambda message: message.type in _VOTING and message.to != torn.id)
    return candidate.leads


def _between(one: Member, other: Member) -> Callable[[Message], bool]:
    return lambda message: {message.sender, message.to} == {one.id, other.id}


def _never(message: Message) -> bool:
    return False


def _brings_again(message: Message) -> bool:
    """Return whether a message replicates entries from an earlier term."""
    return bool(message.entries) and message.entries[0].term < message.term


def _exchange(
    cluster: Cluster, wanted: Callable[[Message], bool], last: Callable[[Message], bool] = _never
) -> None:
    """
    Deliver only the matching messages, and let their recipients respond.

    Args:
        cluster: The cluster.
        wanted: Selects the messages to deliver.
        last: Selects a message after which to stop, before its recipient responds.
    """
    for _ in range(_DELIVERIES_MAX):
        message = cluster.world.network.pick(wanted)
        if message is None:
            return
        member = cluster.members.get(message.to)
        if member is not None and member.node is not None:
            member.hear(message)
            if last(message):
                return
            member.work_through()
