"""Wiring and lifecycle of the components that coordinate a member with its cluster."""

from __future__ import annotations

from math import inf
from typing import NamedTuple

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
from twistedetcd.raft.errors import LogCompactedError
from twistedetcd.raft.types import NO_MEMBER
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.server.coordination.applier_negotiation import ApplierNegotiation
from twistedetcd.server.coordination.capabilities import Capabilities, SavedCapabilities
from twistedetcd.server.coordination.etcd_members import GoEtcdGuard
from twistedetcd.server.coordination.fast_failover import FastFailover
from twistedetcd.server.coordination.local_role import LocalRole
from twistedetcd.server.coordination.membership import Membership
from twistedetcd.server.coordination.peers import Peers
from twistedetcd.server.coordination.publishing import AttributePublisher
from twistedetcd.server.coordination.tick_advance import ElectionTickAdvancer
from twistedetcd.server.coordination.transfer import LeadershipTransfer
from twistedetcd.server.coordination.versions import VersionMonitor, has_version_entry


class ClusteringOptions(NamedTuple):
    """The settings for coordination between members."""

    identity: Member
    """This member as its configuration describes it."""
    version: str
    """The lowest etcd version that this member reports."""
    request_timeout_seconds: float
    election_timeout_seconds: float
    strict_reconfiguration: bool
    """Whether to reject membership changes that risk losing quorum (``--strict-reconfig-check``)."""
    advance_initial_ticks: bool
    """Whether to shorten the first election timeout (``--initial-election-tick-advance``)."""
    appliers: str
    """The applier plugins that all members must have."""
    downgrade_check_seconds: float
    """Interval between checks for a finished downgrade (``--downgrade-check-time``)."""
    saved_capabilities: SavedCapabilities
    """Keeps the other members' capabilities across restarts."""


class Clustering:
    """
    Coordination with the other members: membership, leadership, versions and capabilities.
    """

    def __init__(
        self,
        clock: IReactorTime,
        cluster: Cluster,
        node: RaftNode,
        peers: Peers,
        role: LocalRole,
        options: ClusteringOptions,
    ) -> None:
        identity, intake = options.identity, node.intake
        self._clock = clock
        self._local_id = identity.id
        self._cluster = cluster
        self._request_timeout_seconds = options.request_timeout_seconds
        self._election_timeout_seconds = options.election_timeout_seconds
        self._leader_known_since = -2 * options.election_timeout_seconds
        """When this member last learned of a new leader."""
        self._leaderless_since = -inf
        """When this member last lost its leader."""
        self._stop_after_removal_timer: IDelayedCall | None = None
        self._raft_node = node
        self.role = role
        self.peers = peers
        self.membership = Membership(
            clock,
            cluster,
            node,
            peers,
            options.strict_reconfiguration,
            options.request_timeout_seconds,
            self.members_changed,
        )
        self.capabilities = Capabilities(clock, cluster, identity.id, self.peers, options.saved_capabilities)
        cluster.on_attributes_published.append(self.capabilities.poll_stale_capabilities)
        self.go_etcd_guard = GoEtcdGuard(cluster, node, peers, self.capabilities)
        self.membership.check_promotion = self.go_etcd_guard.check_promotion
        self._leadership_transfer = LeadershipTransfer(
            clock, cluster, identity.id, self.peers.available_since, intake.schedule_raft_flush
        )
        self.versions = VersionMonitor(
            clock,
            cluster,
            identity.id,
            options.version,
            self.peers,
            intake.propose_as_leader,
            options.downgrade_check_seconds,
        )
        self.versions.has_unapplied_version = self._has_unapplied_version
        peers.get_server_version = lambda: self.versions.server_version
        self._applier_negotiation = ApplierNegotiation(
            clock,
            cluster,
            identity.id,
            options.appliers,
            self.peers,
            intake.propose_as_leader,
            self.go_etcd_guard.may_be_etcd,
        )
        self._attribute_publisher = AttributePublisher(clock, identity, cluster, intake.propose_internal)
        self._should_advance_election_ticks = options.advance_initial_ticks
        self._election_tick_advancer = ElectionTickAdvancer(
            clock,
            self._count_connected_peers,
            lambda: self._get_leader_id != NO_MEMBER,
            node.advance_election_ticks,
        )
        if node.raft.config.pre_vote:
            failover = FastFailover(node, self._is_peer_connected, lambda: role.configuration.voters)
            node.on_tick.append(failover.tick)
            intake.is_leader_lost = lambda: failover.is_leader_disconnected
        node.on_leader_change.append(self._on_leader_change)
        node.on_become_leader.append(self.versions.start_as_leader)
        node.on_become_leader.append(self._applier_negotiation.start_as_leader)
        node.on_become_follower.append(self.versions.stop)
        node.on_become_follower.append(self._applier_negotiation.stop)

    @property
    def _get_leader_id(self) -> int:
        return self._raft_node.raft.lead

    def start(self) -> None:
        """Connect to the peers and propose this member's name and client URLs, before raft starts."""
        self.peers.start(self._raft_node)
        self.members_changed()
        self._attribute_publisher.start()
        if self._should_advance_election_ticks:
            self._election_tick_advancer.start()

    def _has_unapplied_version(self) -> bool:
        node = self._raft_node
        try:
            return has_version_entry(node.raft.entries_after(node.applied_index))
        except LogCompactedError:
            return True  # The snapshot that is being installed may hold one.

    def _is_peer_connected(self, member: int) -> bool:
        return self.peers.active_since(member) is not None

    def _count_connected_peers(self) -> int:
        return len(self.peers.connected()) - 1

    def transfer_before_stop(self) -> Deferred[None]:
        """Transfer leadership before shutdown; fires on success or after an election timeout."""
        return self._leadership_transfer.transfer_before_stop(self._raft_node, self._election_timeout_seconds)

    def cancel_pending_operations(self) -> None:
        """Cancel the timers and fail pending transfers and membership changes, for shutdown."""
        self._election_tick_advancer.stop()
        self._attribute_publisher.stop()
        self.capabilities.stop()
        self.versions.stop()
        self._applier_negotiation.stop()
        self._leadership_transfer.stop()
        self.membership.fail_all()
        if self._stop_after_removal_timer is not None:
            self._stop_after_removal_timer.cancel()
            self._stop_after_removal_timer = None

    def stop(self) -> Deferred[None]:
        """Close the connections to other members; fires once none is left."""
        return self.peers.stop()

    def expire_membership_changes(self, now: float) -> None:
        """Fail changes of membership whose deadline has passed."""
        self.membership.expire(now, self.error_for_missed_deadline)

    def peer_ids(self) -> list[int]:
        """The ids of the other members."""
        return [member.id for member in self._cluster.members if member.id != self._local_id]

    # Leadership.

    def move_leader(self, to: int) -> Deferred[None]:
        """Transfer leadership to a member; `LeadershipTransfer.move_leader` lists the errors."""
        return self._leadership_transfer.move_leader(self._raft_node, to, self._request_timeout_seconds)

    def _on_leader_change(self, lead: int) -> None:
        if lead != NO_MEMBER:
            self._leader_known_since = self._clock.seconds()
        else:
            self._leaderless_since = self._clock.seconds()
        self._leadership_transfer.on_leader_changed(lead)
        self._attribute_publisher.on_leader_changed()

    def error_for_missed_deadline(self, deadline: float) -> EtcdError:
        """Return the error for a request that missed its ``deadline`` (upstream's ``parseProposeCtxErr``)."""
        began, lead = deadline - self._request_timeout_seconds, self._get_leader_id
        if self._leader_known_since - 2 * self._election_timeout_seconds < began < self._leader_known_since:
            return LeaderFailedError()
        if lead == NO_MEMBER and self._leaderless_since <= began:
            return NeverProposedError()
        connected = self.peers.connected(began)
        if lead == self._local_id:
            lost = len(connected) < quorum(len(self._cluster.members))
        else:
            lost = lead != NO_MEMBER and lead not in connected
        return ConnectionLostError() if lost else TimeoutError()

    # Members.

    def log_attributes_published(self) -> None:
        """
        Log that this member's name and client URLs are published, even if a restart left them unchanged.

        Some process supervisors treat this etcd log message as the readiness signal.
        """
        self._attribute_publisher.log_attributes_published()

    def not_ready_reason(self) -> str:
        """Return why the cluster state prevents serving clients, or an empty string."""
        if not self._attribute_publisher.is_published:
            return "its name and client URLs have not been published to the cluster yet"
        if not self._cluster.version:
            return (
                "the cluster version is unknown; if the other members were restored from a snapshot, "
                "restore this member from the same snapshot"
            )
        return ""

    def members_changed(self) -> None:
        """Update this member's role and its peers after a change of membership."""
        self.role.update()
        self.peers.members_changed()
        self.capabilities.poll_stale_capabilities()
        self.go_etcd_guard.update()
        if self._cluster.is_removed(self._local_id) and self._stop_after_removal_timer is None:
            # Stay up until the other members have learned that the removal is committed.
            self._stop_after_removal_timer = self._clock.callLater(
                self._election_timeout_seconds, self._stop_after_removal
            )

    def _stop_after_removal(self) -> None:
        self._stop_after_removal_timer = None
        self.peers.removed()
