"""A member's place in its cluster: the other members, its own role, the leader, and the cluster version."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Any, NamedTuple, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.cluster.reconfig import quorum
from twistedetcd.errors import (
    ConnectionLostError,
    EtcdError,
    LeaderFailedError,
    NeverProposedError,
    TimeoutError,
)
from twistedetcd.interfaces import IPeerTransport
from twistedetcd.raft.types import NOBODY, ConfChange, ConfState, Entry
from twistedetcd.server.agreement import Agreement
from twistedetcd.server.capabilities import Capabilities, SavedReplies
from twistedetcd.server.exchange import Exchange
from twistedetcd.server.headstart import HeadStart
from twistedetcd.server.membership import Membership
from twistedetcd.server.peers import Peers
from twistedetcd.server.publishing import Publishing
from twistedetcd.server.raftnode import RaftNode
from twistedetcd.server.succession import Succession
from twistedetcd.server.transfer import Transfer
from twistedetcd.server.versions import Versions
from twistedetcd.server.wait import Waiter


class Options(NamedTuple):
    """What a member is told of its cluster at its start."""

    transport: IPeerTransport
    """Carries messages to the other members."""
    version: str
    """This server's version, as the members of a cluster compare it."""
    strict_reconfiguration: bool = True
    """``--strict-reconfig-check``."""
    hurry: Callable[[], None] | None = None
    """See `Peers`; if not given, ``wake`` is called instead."""
    head_start: bool = False
    """``--initial-election-tick-advance``: see `twistedetcd.server.headstart`."""
    appliers: str = ""
    """The links before the store that all members have to have; see `twistedetcd.server.agreement`."""
    downgrade_check_seconds: float = 5.0
    """``--downgrade-check-time``: see `twistedetcd.server.versions`."""
    saved_capabilities: SavedReplies = SavedReplies()
    """Keeps the other members' capabilities across restarts."""


class MemberOfCluster(Protocol):
    """What `Clustering` needs of its member; see `twistedetcd.server.member.EtcdServer`."""

    def propose_own(self, kind: str, message: Any, waiter: Waiter | None) -> None:
        """Propose a request of the member's own."""

    def propose_as_leader(self, kind: str, raw: bytes, message: Any, waiter: Waiter | None) -> None:
        """Propose if it leads; raises `EtcdError` if not."""

    def removed(self) -> None:
        """Stop the member, since it was removed from the cluster."""

    def vet(self, entry: Entry) -> Entry | None:
        """Return a forwarded proposal as it may enter the log, or ``None`` to drop it."""


class Clustering:
    """
    One member's place in its cluster.

    Args:
        clock: For time limits.
        identity: The member.
        cluster_id: The cluster's id.
        cluster: The members.
        options: See `Options`.
        member: The member itself.
        new_id: Gives ids to requests.
        wake: Makes sure that what was told to raft is acted upon before this reactor turn ends.
        request_timeout_seconds: How long a request may wait.
        election_timeout_seconds: How long it takes to find that there is no leader.

    Attributes:
        alone: Whether this member is the only voter: then it leads, and need not ask a quorum.
        learner: Whether this member is a learner.
        configuration: Raft's, after the last applied entry.  Raft itself may be further: it knows that of a
            snapshot before the store has it.
        peers: Connects it with the other members.
        membership: Changes the members.
        capabilities: Knows which kinds of entries all members can carry out.
    """

    def __init__(
        self,
        clock: IReactorTime,
        identity: Member,
        cluster_id: int,
        cluster: Cluster,
        options: Options,
        member: MemberOfCluster,
        new_id: Callable[[], int],
        wake: Callable[[], None],
        request_timeout_seconds: float,
        election_timeout_seconds: float,
    ) -> None:
        self._clock = clock
        self._id = identity.id
        self._cluster = cluster
        self._member = member
        self._request_timeout_seconds = request_timeout_seconds
        self._election_timeout_seconds = election_timeout_seconds
        self._led_since = -2 * election_timeout_seconds
        """When it last heard of a new leader."""
        self._leaderless_since = -inf
        """If it knows no leader: since when."""
        self._leaving: IDelayedCall | None = None
        self._node: RaftNode | None = None
        self.alone = self.learner = False
        self.configuration = ConfState()
        self.peers = Peers(
            clock,
            options.transport,
            identity.id,
            cluster_id,
            cluster,
            wake,
            options.hurry or wake,
            lambda: self._lead,
            member.removed,
            member.vet,
            request_timeout_seconds,
        )
        self.membership = Membership(
            clock,
            cluster,
            identity.id,
            self.peers,
            new_id,
            wake,
            options.strict_reconfiguration,
            request_timeout_seconds,
            self.members_changed,
        )
        self.capabilities = Capabilities(clock, cluster, identity.id, self.peers, options.saved_capabilities)
        cluster.on_published.append(self.capabilities.learn)
        self._transfer = Transfer(clock, cluster, identity.id, self.peers.staying_since, wake)
        self._versions = Versions(
            clock,
            cluster,
            identity.id,
            options.version,
            self.peers,
            member.propose_as_leader,
            options.downgrade_check_seconds,
        )
        self._agreement = Agreement(
            clock, cluster, identity.id, options.appliers, self.peers, member.propose_as_leader
        )
        self._publishing = Publishing(clock, identity, cluster, member.propose_own)
        self._succession: Succession | None = None
        self._has_head_start = options.head_start
        self._head_start = HeadStart(clock, self._heard, lambda: self._lead != NOBODY, self._hasten)

    @property
    def _lead(self) -> int:
        return self._node.raft.lead if self._node is not None else NOBODY

    # Life.

    def start(self, node: RaftNode, exchange: Exchange) -> None:
        """
        Start all parts.

        Args:
            node: Raft's driver, not started yet.
            exchange: How whole stores come and go.
        """
        self._node = node
        if node.raft.config.pre_vote:
            self._succession = Succession(node, self._is_connected, lambda: self.configuration.voters)
            node.on_tick.append(self._succession.tick)
        node.on_lead.append(self._lead_changed)
        node.on_leader.append(self._versions.lead)
        node.on_leader.append(self._agreement.lead)
        node.on_follower.append(self._versions.stop)
        node.on_follower.append(self._agreement.stop)
        node.on_applied.append(self._versions.applied)
        self.membership.start(node)
        self.peers.start(node, exchange)
        self.members_changed()
        self._publishing.start()
        if self._has_head_start:
            self._head_start.start()

    @property
    def leader_lost(self) -> bool:
        """Whether proposals had better wait for the next leader; see `Succession`."""
        return self._succession is not None and self._succession.leader_lost

    def _is_connected(self, member: int) -> bool:
        return self.peers.active_since(member) is not None

    def _heard(self) -> int:
        return len(self.peers.connected()) - 1

    def _hasten(self) -> None:
        assert self._node is not None, "not started"
        self._node.hasten_election()

    def hand_over(self) -> Deferred[None]:
        """Hand over leadership before a stop; fires when another member leads, or the time for it is up."""
        assert self._node is not None, "not started"
        return self._transfer.hand_over(self._node, self._election_timeout_seconds)

    def halt(self) -> None:
        """Begin nothing more, and fail what waits, since the member stops."""
        self._head_start.stop()
        self._publishing.stop()
        self.capabilities.stop()
        self._versions.stop()
        self._agreement.stop()
        self._transfer.stop()
        self.membership.fail_all()
        if self._leaving is not None:
            self._leaving.cancel()
            self._leaving = None

    def stop(self) -> Deferred[None]:
        """Close the connections to other members; fires once none is left."""
        return self.peers.stop()

    def expire(self, now: float) -> None:
        """Fail changes of membership whose deadline has passed."""
        self.membership.expire(now, self.too_late)

    def others(self) -> list[int]:
        """The ids of the other members."""
        return [member.id for member in self._cluster.members if member.id != self._id]

    # Leadership.

    def move_leader(self, to: int) -> Deferred[None]:
        """
        Hand over leadership.

        Raises:
            EtcdError: See `Transfer.move`.
        """
        assert self._node is not None, "not started"
        return self._transfer.move(self._node, to, self._request_timeout_seconds)

    def _lead_changed(self, lead: int) -> None:
        if lead != NOBODY:
            self._led_since = self._clock.seconds()
        else:
            self._leaderless_since = self._clock.seconds()
        self._transfer.lead_changed(lead)
        self._publishing.lead_changed()

    def too_late(self, deadline: float) -> EtcdError:
        """Return the error for a request not answered by ``deadline`` (upstream's ``parseProposeCtxErr``)."""
        began, lead = deadline - self._request_timeout_seconds, self._lead
        if self._led_since - 2 * self._election_timeout_seconds < began < self._led_since:
            return LeaderFailedError()
        if lead == NOBODY and self._leaderless_since <= began:
            return NeverProposedError()
        connected = self.peers.connected(began)
        if lead == self._id:
            lost = len(connected) < quorum(len(self._cluster.members))
        else:
            lost = lead != NOBODY and lead not in connected
        return ConnectionLostError() if lost else TimeoutError()

    # Members.

    def missing(self) -> str:
        """What the cluster's state lacks for this member to serve clients; empty if nothing."""
        if not self._publishing.done:
            return "its name and its URLs for clients are not in the log yet"
        if not self._cluster.version:
            return (
                "it knows no version of the cluster; if others were restored from a snapshot, it has to be "
                "restored from that, too"
            )
        return ""

    def apply(self, change: ConfChange) -> None:
        """Carry out a committed change of membership."""
        self.membership.apply(change)

    def members_changed(self) -> None:
        """Update this member's role and its peers after a change of membership."""
        assert self._node is not None, "not started"
        self.alone = self._node.raft.alone
        self.configuration = self._node.raft.status().configuration
        ourselves = self._cluster.member(self._id)
        self.learner = ourselves is not None and ourselves.is_learner
        self.peers.members_changed()
        self.capabilities.learn()
        if self._cluster.is_removed(self._id) and self._leaving is None:
            # The others must hear first that this is committed.
            self._leaving = self._clock.callLater(self._election_timeout_seconds, self._leave)

    def _leave(self) -> None:
        self._leaving = None
        self._member.removed()
