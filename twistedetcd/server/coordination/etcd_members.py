"""
Protection of the Go etcd members of a mixed cluster.

1. While a member may be etcd, requests that would harm it are not proposed.
2. Entries from before that time were not checked. When a member turns out to be etcd, whether it joined or
   was swapped in place, they are dropped from the in-memory log, so that it gets a snapshot if it lacks any.
3. etcd cannot run applier plugins, so it gets no raft messages while the cluster has any.
"""

from __future__ import annotations

from twisted.logger import Logger

from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.cluster.reconfig import quorum
from twistedetcd.errors import NotCapableError
from twistedetcd.raft.types import Message
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.server.coordination.capabilities import Capabilities, has_started
from twistedetcd.server.coordination.peers import Peers


class EtcdMembers:
    """
    Tracks which members are, or may be, Go etcd.

    Attributes:
        present: Whether any member may be Go etcd. Cached, because every transaction checks it.
    """

    _log = Logger()

    def __init__(self, cluster: Cluster, node: RaftNode, peers: Peers, capabilities: Capabilities) -> None:
        self._cluster = cluster
        self._node = node
        self._peers = peers
        self._capabilities = capabilities
        self._confirmed: dict[int, int] = {}
        """For each member found to be etcd since this start: the last entry that it must not be sent."""
        self.present = False
        capabilities.on_reply.append(self._replied)
        peers.may_catch_up = self._may_catch_up
        node.on_tick.append(self._tick)

    def includes(self, member: Member) -> bool:
        """
        Return whether a member runs Go etcd, or must be assumed to because it has never replied.

        One that never started will get a snapshot, so it counts only if nothing can commit without it.
        """
        if member.id == self._peers.member_id:
            return False
        known = self._capabilities.is_etcd(member.id)
        if known is not None:
            return known
        voters = {voter.id for voter in self._cluster.voters}
        return has_started(member) or len(voters & self._peers.connected()) < quorum(len(voters))

    def reject(self, reason: str) -> None:
        """Raise `NotCapableError` if any member may run Go etcd; ``reason`` describes the hazard."""
        for member in filter(self.includes, self._cluster.members):
            runs = "runs" if self._capabilities.is_etcd(member.id) else "has never been reached and may run"
            raise NotCapableError(
                f"twistedetcd: member {member.name or format(member.id, 'x')} {runs} Go etcd, which {reason}"
            )

    def update(self) -> None:
        """Recompute whether any member may run Go etcd, and which members must get no raft messages."""
        members, appliers = self._cluster.members, self._cluster.appliers
        self.present = any(map(self.includes, members))
        excluded = {member.id for member in members if appliers and self._capabilities.is_etcd(member.id)}
        for number in sorted(excluded - self._peers.excluded):
            self._log.error(
                "not replicating to member {member}: Go etcd cannot run the applier plugins {appliers!r}; "
                "remove that member, or run twistedetcd in its place",
                member=f"{number:x}",
                appliers=appliers,
            )
        self._peers.excluded = excluded

    def _may_catch_up(self, message: Message) -> bool:
        self._capabilities.refresh(message.to)  # the transport answers for etcd synchronously
        if message.to in self._peers.excluded:
            return False
        return not message.entries or message.index >= self._confirmed.get(message.to, 0)

    def _tick(self) -> None:
        for member in sorted(self._peers.connected() - {self._peers.member_id}):
            self._capabilities.refresh(member)
        self.update()

    def _replied(self, member: int) -> None:
        if not self._capabilities.is_etcd(member):
            self._confirmed.pop(member, None)
        elif member not in self._confirmed:
            self._confirmed[member] = self._node.drop_applied_entries()
        self.update()
