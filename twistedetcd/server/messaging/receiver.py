"""Takes what the transport receives: raft messages, snapshots, peer RPCs and reports about peers."""

from collections.abc import Callable
from collections.abc import Set as AbstractSet
from typing import NamedTuple, Protocol

from twisted.internet.defer import Deferred, fail, succeed
from zope.interface import implementer

from twistedetcd.cluster.members import Cluster
from twistedetcd.errors import (
    MemberRemovedError,
    StoppedError,
    TooManyRequestsError,
    UnsupportedError,
)
from twistedetcd.interfaces import (
    DirectoryIdentities,
    IConnectionObserver,
    IDirectoryChecker,
    IImageSink,
    IOriginChecker,
    IRaftReceiver,
    IVersionReporter,
)
from twistedetcd.raft.types import (
    APPEND_THREAD,
    APPLY_THREAD,
    NO_MEMBER,
    Entry,
    Message,
    MessageType,
)
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.server.identity.records import PeerRecords
from twistedetcd.server.messaging.peer_rpcs import SHUTDOWN_NOTICE_RPC, SNAPSHOT_FORMATS_RPC
from twistedetcd.server.messaging.peers import Peers
from twistedetcd.server.messaging.snapshot_formats import RECORD_STREAM_FORMAT, decode_record_stream_notice
from twistedetcd.server.messaging.snapshot_sender import SnapshotSender
from twistedetcd.server.storage.snapshot_transfer import SnapshotTransfer
from twistedetcd.util.logger import Logger

FORWARDED_MESSAGE_TYPES = frozenset({MessageType.PROP, MessageType.READ_INDEX, MessageType.TRANSFER_LEADER})
"""Message types that a follower forwards to the leader with the original sender's id."""

LARGE_PROPOSAL_BYTES_MIN = 8 * 1024 * 1024
"""
A forwarded entry of this size is appended only after the next heartbeat.

Validating it takes a tenth of a second or more, and so does writing and sending it.  Neither can be sliced,
so the heartbeat keeps the two pauses from adding up to an election timeout.
"""
LARGE_PROPOSAL_DELAY_TICKS = 2
"""The first tick queues the heartbeat, which the reactor writes only after that turn."""

IS_ETCD_RPC_KIND = "is-etcd"
"""The peer RPC that the transport makes on behalf of a Go etcd member, before it delivers its messages."""


class InputGuard(Protocol):
    """Decides what may be accepted from peers in a cluster with Go etcd members."""

    @property
    def may_have_go_etcd(self) -> bool:
        """Whether proposals must be checked."""

    @property
    def blocked_peer_ids(self) -> AbstractSet[int]:
        """The members with which no raft messages are exchanged."""

    def may_accept_proposal(self, sender: int, entry: Entry) -> bool:
        """Return whether a proposal that ``sender`` forwarded may be appended."""

    def record_etcd_member(self, member: int) -> None:
        """Record that the transport has identified a member as Go etcd."""


class ReceiverHooks(NamedTuple):
    """
    What `PeerReceiver` needs from the rest of its member.

    Attributes:
        flush_now: Schedules a raft flush, or flushes immediately, because a peer is waiting.
        get_server_version: Returns the etcd version that this member reports.
        on_member_removed: Called when a peer reports that this member was removed.
        validate_proposal: Returns a forwarded proposal as it may enter the log, or ``None`` to drop it.
    """

    flush_now: Callable[[], None]
    get_server_version: Callable[[], str]
    on_member_removed: Callable[[], None]
    validate_proposal: Callable[[Entry], Entry | None]


@implementer(IRaftReceiver, IConnectionObserver, IDirectoryChecker, IOriginChecker, IVersionReporter)
class PeerReceiver:
    """Checks the transport's input, and passes it to the component that handles it."""

    _log = Logger()

    def __init__(
        self,
        *,
        cluster: Cluster,
        peers: Peers,
        node: RaftNode,
        guard: InputGuard,
        records: PeerRecords,
        snapshot_transfer: SnapshotTransfer,
        snapshot_sender: SnapshotSender,
        hooks: ReceiverHooks,
    ) -> None:
        self.member_id, self.cluster_id = peers.member_id, peers.cluster_id
        self._cluster = cluster
        self._peers = peers
        self._node = node
        self._guard = guard
        self._directories = records.directories
        self._origins = records.origins
        self._notes = records.notes
        self._snapshot_transfer = snapshot_transfer
        self._snapshot_sender = snapshot_sender
        self._hooks = hooks
        self._has_unflushed_raft_messages = False
        self._delayed_proposals: list[Message] = []
        """A large proposal, and those that arrived after it and must not overtake it."""
        self._delayed_tick_count = 0
        node.on_tick.append(self._release_delayed_proposals)
        peers.rpc.handlers[SNAPSHOT_FORMATS_RPC.name] = lambda body: succeed(
            RECORD_STREAM_FORMAT if snapshot_transfer.accepts_record_streams else b""
        )

    def get_server_version(self) -> str:
        """Return the etcd version that this member reports."""
        return self._hooks.get_server_version()

    def admit(self, sender: int) -> None:
        """Raise `MemberRemovedError` if the sending peer was removed from the cluster."""
        if self._cluster.is_removed(sender):
            raise MemberRemovedError

    def directory_identities(self, peer: int) -> DirectoryIdentities:
        """Return the data directory identities to send to a peer."""
        return self._directories.identities_for(peer)

    def check_directories(self, peer: int, presented: DirectoryIdentities) -> str:
        """Return why a peer with these data directory identities must be refused, or an empty string."""
        return self._directories.check(peer, presented)

    def get_origin(self) -> str:
        """Return the origin of this member's history, if it is known."""
        return self._origins.history.origin

    def check_origin(self, peer: int, presented: str) -> str:
        """Return why a peer with this origin must be refused, or an empty string."""
        return self._origins.check(peer, presented)

    def receive(self, message: Message) -> None:
        """Validate a peer's Raft message and pass it to the Raft node; log and drop an invalid one."""
        if self._cluster.is_removed(message.sender):
            if message.type in FORWARDED_MESSAGE_TYPES:
                return  # an error would make the forwarding member believe that it was removed
            raise MemberRemovedError
        if message.to != self.member_id:
            self._log.warn(
                "dropped a raft message addressed to another member, {to}; check the peer URLs",
                to=f"{message.to:x}",
            )
            return
        # Raft reserves these sender ids for local use, and a snapshot must come with its data.
        if message.sender in (APPEND_THREAD, APPLY_THREAD) or message.type is MessageType.SNAP:
            self._log.warn("dropped an invalid {kind} message from a peer", kind=message.type.name)
            return
        if message.type is not MessageType.PROP:
            self._step_node(message)
            return
        entries = tuple(filter(None, map(self._hooks.validate_proposal, message.entries)))
        message = message._replace(entries=entries)
        if self._delayed_proposals or any(len(entry.data) >= LARGE_PROPOSAL_BYTES_MIN for entry in entries):
            self._delayed_proposals.append(message)
        else:
            self._step_proposal(message)

    def _release_delayed_proposals(self) -> None:
        if not self._delayed_proposals:
            return
        self._delayed_tick_count += 1
        if self._delayed_tick_count == LARGE_PROPOSAL_DELAY_TICKS:
            self._delayed_tick_count = 0
            delayed, self._delayed_proposals = self._delayed_proposals, []
            for message in delayed:
                if not self._cluster.is_removed(message.sender):
                    self._step_proposal(message)
            self.received()

    def _step_proposal(self, message: Message) -> None:
        if self._guard.may_have_go_etcd:
            entries = tuple(
                entry for entry in message.entries if self._guard.may_accept_proposal(message.sender, entry)
            )
            message = message._replace(entries=entries)
        if message.entries:
            self._step_node(message)

    def received(self) -> None:
        """Process the Raft work that results from a batch of received messages."""
        if self._has_unflushed_raft_messages:
            self._has_unflushed_raft_messages = False
            self._hooks.flush_now()

    def _step_node(self, message: Message) -> None:
        sender = message.sender
        if self._peers.is_stopped or sender in self._origins.refused_peer_ids:
            return
        if sender in self._notes.held_peer_ids:
            self._notes.record_message_from(sender)
        elif sender not in self._guard.blocked_peer_ids:
            self._node.step(message)
            self._has_unflushed_raft_messages = True

    def _accepts_raft_messages_from(self, sender: int) -> bool:
        """Return whether `receive` and `_step_node` would pass this peer's messages to Raft."""
        return not (
            self._cluster.is_removed(sender)
            or sender in self._origins.refused_peer_ids
            or sender in self._notes.held_peer_ids
            or sender in self._guard.blocked_peer_ids
        )

    def _on_snapshot_received(self, message: Message) -> None:
        self._step_node(message)
        self.received()

    def receive_snapshot(self, message: Message) -> IImageSink:
        """Return a sink for an incoming database snapshot; Raft gets ``message`` once it is stored."""
        if self._cluster.is_removed(message.sender):
            raise MemberRemovedError
        if self._peers.is_stopped:
            raise StoppedError
        if message.to != self.member_id or message.snapshot is None:
            raise UnsupportedError(f"the Raft message is not a snapshot for member {self.member_id:x}")
        stream_bytes = decode_record_stream_notice(message.context)
        if stream_bytes is not None and not self._snapshot_transfer.accepts_record_streams:
            raise UnsupportedError("this member's backend needs its snapshots as files")
        try:
            return self._snapshot_transfer.sink(
                message._replace(context=b""), self._on_snapshot_received, stream_bytes
            )
        except TooManyRequestsError:
            raise self._peers.rpc.overload_rejections.refuse("incoming_snapshots") from None

    def unreachable(self, member: int) -> None:
        """Report to Raft that messages to a peer were lost."""
        if not self._peers.is_stopped:
            self._node.report_unreachable(member)

    def proposals_lost(self, member: int) -> None:
        """Let other writes take the place of those that were forwarded to a peer."""
        self._node.writes.on_connection_closed(member)

    def snapshot_sent(self, member: int, delivered: bool) -> None:
        """Record whether a database snapshot reached a peer, and report the outcome to Raft."""
        self._snapshot_sender.finish(member, delivered)

    def removed(self) -> None:
        """Stop this member, because a peer reported that it was removed from the cluster."""
        if not self._peers.is_stopped:
            self._hooks.on_member_removed()

    def answer(self, sender: int, kind: str, body: bytes) -> Deferred[bytes]:
        """Handle a peer RPC and return a Deferred of the response body."""
        if self._peers.is_stopped:
            return fail(StoppedError())
        # These two are about their sender, whether or not its Raft messages are accepted.
        if kind == SHUTDOWN_NOTICE_RPC.name:
            self._peers.record_shutdown(sender)
        elif kind == IS_ETCD_RPC_KIND:
            self._guard.record_etcd_member(sender)
        else:
            # A peer RPC can stand in for a heartbeat response, so it counts only if that response would.
            # Unlike that response, it does not name its recipient, so only the transport can check that.
            counts = self._peers.checks_recipients and self._accepts_raft_messages_from(sender)
            return self._peers.rpc.answer(kind, body, sender if counts else NO_MEMBER)
        return succeed(b"")
