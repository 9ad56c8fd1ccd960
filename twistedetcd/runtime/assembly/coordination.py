"""
The part of `twistedetcd.runtime.assembly.member` that connects a member to its peers.

`GoEtcdGuard` is built before the components that propose or send, because they take it as an argument.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from twisted.internet.defer import Deferred

from twistedetcd.cluster.members import Member
from twistedetcd.cluster.version import NEWEST_SERVER_VERSION
from twistedetcd.config import ETCD_VERSION, Config
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.small import read_file, replace_file
from twistedetcd.member_data.disk import MemberDisk
from twistedetcd.protocols.turn import Turn
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.types import NO_MEMBER, Message, Snapshot
from twistedetcd.runtime.assembly.host import HostEnvironment
from twistedetcd.server.apply_loop import ApplyLoop
from twistedetcd.server.clustering import Clustering, CoordinationComponents, Timeouts
from twistedetcd.server.compatibility.applier_activation import ApplierActivation
from twistedetcd.server.compatibility.applier_negotiation import ApplierNegotiation
from twistedetcd.server.compatibility.capabilities import Capabilities, SavedCapabilities
from twistedetcd.server.compatibility.etcd_members import GoEtcdGuard, handle_rejection_rpc
from twistedetcd.server.compatibility.etcd_replication import GoEtcdReplicationGuard
from twistedetcd.server.compatibility.versions import VersionMonitor, has_unapplied_version
from twistedetcd.server.consensus.catch_up_log import CatchUpLog
from twistedetcd.server.consensus.log_holds import LogHolds
from twistedetcd.server.consensus.log_trimmer import EXPLICIT_ENTRIES_BYTES_MAX, LogTail, LogTrimmer
from twistedetcd.server.consensus.proposal_check import validate_forwarded_proposal
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.server.identity.origins import PeerOrigins
from twistedetcd.server.identity.records import PeerRecords
from twistedetcd.server.leader_change.fast_failover import FastFailover, LeaderConnection
from twistedetcd.server.leader_change.survey import VoterSurvey
from twistedetcd.server.leader_change.tick_advance import ElectionTickAdvancer
from twistedetcd.server.leader_change.transfer import LeadershipTransfer
from twistedetcd.server.messaging.peer_rpcs import PROPOSAL_REJECTED_RPC
from twistedetcd.server.messaging.peers import Peers
from twistedetcd.server.messaging.receiver import PeerReceiver, ReceiverHooks
from twistedetcd.server.messaging.rpc import RPCDispatcher
from twistedetcd.server.messaging.sender import MessageSender
from twistedetcd.server.messaging.snapshot_sender import SnapshotSender
from twistedetcd.server.reconfiguration.local_role import LocalRole
from twistedetcd.server.reconfiguration.membership import Membership
from twistedetcd.server.reconfiguration.publishing import AttributePublisher
from twistedetcd.server.requests.refusals import OverloadRejections
from twistedetcd.server.storage.quota import DEFAULT_QUOTA_BYTES
from twistedetcd.server.storage.snapshot_transfer import SnapshotTransfer

FORWARDED_ENTRY_BYTES_MAX = 15 * 1024 * 1024
"""Maximum size of a forwarded proposal: what fits a peer frame. The sender enforces --max-request-bytes."""


class CoordinationInputs(NamedTuple):
    """What coordination needs from the rest of its member."""

    identity: Member
    """This member as its configuration describes it."""
    appliers: str
    """The applier plugins that all members must have."""
    records: PeerRecords
    turn: Turn
    on_removal_notice: Callable[[], None]
    """Called when this member has applied its removal, or a peer reports it."""


@dataclass(frozen=True, slots=True)
class RaftNodePeers:
    """The raft node's interface for sending messages to peers and installing the snapshots they send."""

    message_sender: MessageSender
    snapshot_sender: SnapshotSender
    snapshot_transfer: SnapshotTransfer
    apply_loop: ApplyLoop

    def send(self, messages: Sequence[Message]) -> None:
        """Send raft's messages, snapshots included."""
        self.message_sender.send(messages)

    def discard_snapshot(self, snapshot: Snapshot) -> None:
        """Free the disk space of a received snapshot that raft does not want."""
        self.snapshot_transfer.discard_snapshot(snapshot.index)

    def save_snapshot(self, snapshot: Snapshot) -> Deferred[None]:
        """Save a received snapshot; fires once it is durable."""
        return self.snapshot_transfer.save_raft_snapshot(snapshot)

    def install(self, snapshot: Snapshot) -> Deferred[None]:
        """Replace the store with a received snapshot, and apply no entry until then."""
        self.apply_loop.pause()
        return self.snapshot_transfer.install(snapshot)


class CoordinationAssembly:
    """Builds the components that face the peers, each once the parts of the member that it needs exist."""

    def __init__(
        self,
        config: Config,
        host: HostEnvironment,
        disk: MemberDisk,
        raft: RawNode,
        overload_rejections: OverloadRejections,
    ) -> None:
        self._config = config
        self._host = host
        self._cluster = cluster = disk.cluster
        self._raft = raft
        self._timeouts = Timeouts(
            request_seconds=config.request_timeout_seconds, election_seconds=config.election_timeout_ms / 1000
        )
        self.role = role = LocalRole(raft, cluster)
        rpc = RPCDispatcher(
            host.clock,
            host.transport,
            raft,
            self._timeouts.request_seconds,
            overload_rejections,
            self._timeouts.election_seconds,
        )
        self._peers = peers = Peers(host.transport, disk.identity, cluster, rpc)
        self._capabilities = Capabilities(
            host.clock, cluster, raft.id, peers, self._load_saved_capabilities()
        )
        cluster.on_attributes_published.append(self._capabilities.poll_stale_capabilities)
        self.go_etcd_guard = GoEtcdGuard(cluster, peers, self._capabilities)
        self.leader_connection = LeaderConnection(raft, peers.is_connected, lambda: role.configuration.voters)
        # The log held for a member that is catching up may grow to the size of the store.  If that member
        # receives data faster than clients write, less than that is written while it receives a snapshot.
        quota_bytes = config.quota_backend_bytes if config.quota_backend_bytes > 0 else DEFAULT_QUOTA_BYTES
        self._log_holds = LogHolds(
            host.clock.seconds,
            peers.is_connected,
            0 if config.has_explicit_catchup_entries else host.catch_up_limits.absent_member_bytes,
            lambda: max(quota_bytes, disk.write_buffer.size_in_use_bytes()),
        )

    def build_log_trimmer(self, log: CatchUpLog) -> LogTrimmer:
        """Build the trimmer, which decides how much of the Raft log is kept for lagging members."""
        config = self._config
        bytes_max = (
            EXPLICIT_ENTRIES_BYTES_MAX if config.has_explicit_catchup_entries else log.limits.memory_bytes
        )
        return LogTrimmer(
            self._raft, log, self._log_holds, LogTail(config.snapshot_catchup_entries, bytes_max)
        )

    def build_senders(
        self,
        apply_loop: ApplyLoop,
        trimmer: LogTrimmer,
        snapshot_transfer: SnapshotTransfer,
        turn: Turn,
        origins: PeerOrigins,
    ) -> RaftNodePeers:
        host = self._host
        guard = GoEtcdReplicationGuard(self.go_etcd_guard, self._capabilities, apply_loop, trimmer)
        snapshots = SnapshotSender(
            host.clock, host.transport, self._peers, self._raft, snapshot_transfer, self._log_holds, turn.wake
        )
        messages = MessageSender(
            host.transport, self._cluster, self._peers, guard, snapshots, origins.refused_peer_ids
        )
        return RaftNodePeers(messages, snapshots, snapshot_transfer, apply_loop)

    def build_clustering(
        self, node: RaftNode, outgoing: RaftNodePeers, local: CoordinationInputs
    ) -> Clustering:
        """Build the components that act on the raft node, and subscribe them to it."""
        clock, cluster, peers, intake = self._host.clock, self._cluster, self._peers, node.intake
        guard = self.go_etcd_guard
        peers.rpc.handlers[PROPOSAL_REJECTED_RPC.name] = partial(handle_rejection_rpc, node.writes)
        versions = self._build_version_monitor(node)
        appliers = ApplierNegotiation(
            clock, cluster, node.raft.id, local.appliers, peers, intake.propose_as_leader, guard.may_be_etcd
        )
        node.on_become_leader += [versions.start_as_leader, appliers.start_as_leader]
        node.on_become_follower += [versions.stop, appliers.stop]
        node.on_leader_change.append(local.records.origins.follow)
        node.on_tick.append(guard.refresh_peer_capabilities)
        if node.raft.config.pre_vote:
            delay_ticks = node.raft.config.campaign_delay_ticks
            node.on_tick.append(FastFailover(node, self.leader_connection, delay_ticks).tick)
        survey = VoterSurvey(
            clock.seconds,
            node.raft,
            self.role,
            peers,
            self._timeouts.election_seconds,
            self._config.fsync_in == "reactor",
        )
        node.on_tick.append(survey.tick)
        components = CoordinationComponents(
            role=self.role,
            peers=peers,
            receiver=self._build_receiver(node, outgoing, local, versions),
            capabilities=self._capabilities,
            go_etcd_guard=guard,
            membership=Membership(
                clock,
                cluster,
                node,
                peers,
                self._config.strict_reconfig_check,
                self._timeouts.request_seconds,
                guard.check_promotion,
            ),
            versions=versions,
            applier_negotiation=appliers,
            applier_activation=ApplierActivation(
                clock, cluster, local.appliers, self._timeouts.request_seconds
            ),
            attribute_publisher=AttributePublisher(clock, local.identity, cluster, intake.propose_internal),
            leadership_transfer=LeadershipTransfer(
                clock, cluster, node.raft.id, survey.choose_for_shutdown, local.turn.wake
            ),
            survey=survey,
            election_tick_advancer=self._build_election_tick_advancer(node),
            leader_connection=self.leader_connection if node.raft.config.pre_vote else None,
        )
        return Clustering(clock, cluster, node, components, self._timeouts)

    def _build_version_monitor(self, node: RaftNode) -> VersionMonitor:
        config = self._config
        return VersionMonitor(
            self._host.clock,
            self._cluster,
            node.raft.id,
            ETCD_VERSION if config.advertise_etcd_version == "auto" else str(NEWEST_SERVER_VERSION),
            self._peers,
            node.intake.propose_as_leader,
            partial(has_unapplied_version, node),
            config.downgrade_check_time_seconds,
        )

    def _build_receiver(
        self, node: RaftNode, outgoing: RaftNodePeers, local: CoordinationInputs, versions: VersionMonitor
    ) -> PeerReceiver:
        cluster, bytes_max = self._cluster, max(FORWARDED_ENTRY_BYTES_MAX, self._config.max_request_bytes)
        hooks = ReceiverHooks(
            flush_now=local.turn.hurry,
            get_server_version=lambda: versions.server_version,
            on_member_removed=local.on_removal_notice,
            validate_proposal=lambda entry: (
                validate_forwarded_proposal(entry, cluster) if len(entry.data) <= bytes_max else None
            ),
        )
        return PeerReceiver(
            cluster=cluster,
            peers=self._peers,
            node=node,
            guard=self.go_etcd_guard,
            records=local.records,
            snapshot_transfer=outgoing.snapshot_transfer,
            snapshot_sender=outgoing.snapshot_sender,
            hooks=hooks,
        )

    def _build_election_tick_advancer(self, node: RaftNode) -> ElectionTickAdvancer | None:
        if not self._config.initial_election_tick_advance:
            return None
        return ElectionTickAdvancer(
            self._host.clock,
            lambda: len(self._peers.connected()) - 1,
            lambda: node.raft.lead != NO_MEMBER,
            node.advance_election_ticks,
        )

    def _load_saved_capabilities(self) -> SavedCapabilities:
        host, path = self._host, DataDirectory(self._config.data_dir).capabilities_path
        # The writer is a single thread, which keeps successive saves in order.
        return SavedCapabilities(
            read_file(host.files, path),
            lambda content: host.run_in_backend_writer(lambda: replace_file(host.files, path, content)),
        )
