"""
Exchange of raft messages and peer RPCs with the other members.

Raft messages are sent unchanged, except that a snapshot message gets a fresh database snapshot.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from math import inf
from typing import NamedTuple

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.config import ETCD_VERSION
from twistedetcd.errors import (
    BadAnswerError,
    EtcdError,
    LeaderChangedError,
    MemberRemovedError,
    NoLeaderError,
    NotPrimaryError,
    StoppedError,
    TimeoutError,
    TooManyRequestsError,
    UnsupportedError,
)
from twistedetcd.interfaces import (
    DirectoryIdentities,
    IDirectoryChecker,
    IImage,
    IImageSink,
    IPeerObservatory,
    IPeerTransport,
    IRaftReceiver,
    IVersionReporter,
    PeerStatistics,
)
from twistedetcd.raft.types import (
    APPEND_THREAD,
    APPLY_THREAD,
    NO_MEMBER,
    Entry,
    Message,
    MessageType,
    Snapshot,
)
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.server.coordination.directories import PeerDirectories
from twistedetcd.server.refusals import OverloadRejections
from twistedetcd.server.storage.snapshot_stats import SnapshotStats
from twistedetcd.server.storage.snapshot_transfer import SnapshotTransfer
from twistedetcd.util.log_events import log_event, seconds

OUTGOING_SNAPSHOTS_MAX = 16  # concurrent outgoing snapshots
SNAPSHOT_BACKOFF_SECONDS = 0.5  # initial backoff after a failed snapshot transfer
SNAPSHOT_BACKOFF_SECONDS_MAX = 5.0  # the backoff doubles up to this limit
SNAPSHOT_CATCH_UP_SECONDS = 30.0  # how long the entries after a sent snapshot are retained
LEADER_RPCS_IN_FLIGHT_MAX = 1000  # concurrent peer RPCs to the leader
RPC_TIMEOUT_SECONDS = 1.0  # timeout per attempt, before retrying with the current leader
RPC_RETRY_SECONDS = 0.05
_RETRYABLE_ERRORS = {
    error.message
    for error in (NoLeaderError, NotPrimaryError, LeaderChangedError, StoppedError, TimeoutError)
}

FORWARDED_MESSAGE_TYPES = frozenset({MessageType.PROP, MessageType.READ_INDEX, MessageType.TRANSFER_LEADER})
"""Message types that a follower forwards to the leader with the original sender's id."""

SHUTDOWN_NOTICE_RPC = "leaving"
"""The peer RPC that announces the sender's shutdown. The first release does not support it."""
IS_ETCD_RPC_KIND = "is-etcd"
"""The peer RPC that the transport makes on behalf of a Go etcd member, before it delivers its messages."""

RPCHandler = Callable[[bytes], Deferred[bytes]]
"""Handles a peer RPC; rejects it by raising or failing with `EtcdError`."""


class PeerHooks(NamedTuple):
    """
    What `Peers` needs from the rest of its member.

    Attributes:
        schedule_flush: Schedules a raft flush for the end of this reactor turn.
        flush_now: Like ``schedule_flush``, but may flush immediately, because a peer is waiting.
        get_leader_id: Returns the leader's id, or 0.
        on_member_removed: Called when a peer reports that this member was removed.
        validate_proposal: Returns a forwarded proposal as it may enter the log, or ``None`` to drop it.
    """

    schedule_flush: Callable[[], None]
    flush_now: Callable[[], None]
    get_leader_id: Callable[[], int]
    on_member_removed: Callable[[], None]
    validate_proposal: Callable[[Entry], Entry | None]


@implementer(IRaftReceiver, IDirectoryChecker, IVersionReporter)
class Peers:
    """
    Connects the raft node and the peer RPC handlers to the transport.

    Args:
        identity: The IDs of this member and of its cluster.

    Attributes:
        get_server_version: Returns the etcd version that this member reports.
        rpc_handlers: The peer RPC handlers, by kind.
        snapshot_send_stats: Statistics of outgoing snapshots, by member id.
        blocked_peer_ids: The members with which no raft messages are exchanged.
        may_send_log_or_snapshot: Whether a snapshot, or an append of already applied entries, may be sent.
        etcd_peer_ids: Members whose messages need ``may_send_message``; a superset of ``blocked_peer_ids``.
        may_send_message: Returns whether a message may be sent to a guarded member.
        may_accept_proposal: If set, returns whether a proposal forwarded by the given member may be appended.
        on_go_etcd_detected: Called with a member that the transport has identified as Go etcd.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        transport: IPeerTransport,
        identity: tuple[int, int],
        cluster: Cluster,
        snapshot_transfer: SnapshotTransfer,
        hooks: PeerHooks,
        request_timeout_seconds: float,
        refusals: OverloadRejections,
        directories: PeerDirectories,
    ) -> None:
        self._directories = directories
        self.overload_rejections = refusals
        self._clock = clock
        self._transport = IPeerTransport(transport)
        self.member_id, self.cluster_id = identity
        self._cluster = cluster
        (
            self._schedule_raft_flush,
            self._flush_raft_now,
            self._get_leader_id,
            self._on_member_removed,
            self._validate_proposal,
        ) = hooks
        self._has_unflushed_raft_messages = False
        self._request_timeout_seconds = request_timeout_seconds
        self._raft_node: RaftNode | None = None
        self._snapshot_transfer = snapshot_transfer
        self._peer_urls: dict[int, tuple[str, ...]] = {}
        self._snapshots_in_flight = 0
        self.snapshot_send_stats: dict[int, SnapshotStats] = {}
        self._snapshot_start_by_member: dict[int, float] = {}
        self._last_snapshot_ended_at = -inf
        self._snapshot_backoff_by_member: dict[int, tuple[float, float]] = {}
        """For members whose last snapshot transfer failed: the earliest retry time and the backoff."""
        self._leader_rpcs_in_flight = 0
        self._stopping_peer_connected_at: dict[int, float] = {}
        """For members that announced their shutdown: when their connection was established."""
        self._has_announced_shutdown = False
        self._is_stopped = False
        self.get_server_version: Callable[[], str] = lambda: ETCD_VERSION
        self.rpc_handlers: dict[str, RPCHandler] = {}
        self.blocked_peer_ids: set[int] = set()
        self.may_send_log_or_snapshot: Callable[[Message], bool] = lambda message: True
        self.etcd_peer_ids: set[int] = set()
        self.may_send_message: Callable[[Message], bool] = lambda message: True
        self.may_accept_proposal: Callable[[int, Entry], bool] | None = None
        self.on_go_etcd_detected: Callable[[int], None] = lambda member: None

    # Lifecycle.

    def start(self, node: RaftNode) -> None:
        """Start listening and dialing, and deliver the received messages to ``node``."""
        self._raft_node = node
        self._transport.start(self)
        self.members_changed()

    def stop(self) -> Deferred[None]:
        """Close the connections; fires once none is left."""
        self._is_stopped = True
        return self._transport.stop()

    def announce_shutdown(self) -> None:
        """
        Announce this member's shutdown to its peers.

        It stays connected while draining clients, but membership changes must not count it towards a quorum.
        """
        self._has_announced_shutdown = True
        for peer_id in () if self._is_stopped else self._peer_urls:
            self.ask(peer_id, SHUTDOWN_NOTICE_RPC, b"", RPC_TIMEOUT_SECONDS).addErrback(
                lambda failure: failure.trap(EtcdError)
            )

    def members_changed(self) -> None:
        """Update the transport's peers to match the membership."""
        members: Mapping[int, Member] = {
            peer.id: peer for peer in self._cluster.members if peer.id != self.member_id
        }
        for peer_id in [peer_id for peer_id in self._peer_urls if peer_id not in members]:
            del self._peer_urls[peer_id]
            self._snapshot_backoff_by_member.pop(peer_id, None)
            self._transport.remove_peer(peer_id)
        for peer_id, member in members.items():
            # Ignore an update to no URLs: the first release accepted those, so a WAL may contain one.
            if member.peer_urls and self._peer_urls.get(peer_id) != member.peer_urls:
                self._peer_urls[peer_id] = member.peer_urls
                self._transport.add_peer(peer_id, member.peer_urls)

    def statistics(self) -> Mapping[int, PeerStatistics]:
        """Return the transport's statistics by peer; empty if it collects none."""
        if not IPeerObservatory.providedBy(self._transport):
            return {}
        found: Mapping[int, PeerStatistics] = self._transport.statistics()
        return found

    def active_since(self, member: int) -> float | None:
        """Return when a member connected, or ``None`` if it is disconnected."""
        since: float | None = self._transport.active_since(member)
        return since

    def available_since(self, member: int) -> float | None:
        """Return when a peer connected, or `None` if it is disconnected or has announced its shutdown."""
        since = self.active_since(member)
        return None if since is None or since == self._stopping_peer_connected_at.get(member) else since

    def connected(self, since: float = inf) -> set[int]:
        """Return this member and the peers continuously connected since ``since``, except stopping ones."""
        others = {peer_id: self.available_since(peer_id) for peer_id in self._peer_urls}
        found = {peer_id for peer_id, at in others.items() if at is not None and at <= since}
        return found if self._has_announced_shutdown else {self.member_id, *found}

    @property
    def is_sending_snapshot(self) -> bool:
        """Whether a snapshot is being sent, or its receiver may still be catching up."""
        return (
            self._snapshots_in_flight > 0
            or self._clock.seconds() - self._last_snapshot_ended_at < SNAPSHOT_CATCH_UP_SECONDS
        )

    # Outgoing raft messages.

    def send(self, messages: Sequence[Message]) -> None:
        """
        Send raft messages, dropping those addressed to removed members.

        Unknown recipients are left to the transport: a new or lagging member may not know even the leader
        yet.
        """
        peer_urls, removed = self._peer_urls, self._cluster.is_removed
        for message in messages:
            if (
                message.type is MessageType.SNAP
                or message.to not in peer_urls
                or self._should_withhold_message(message)
            ):
                break
        else:
            self._transport.send(messages)
            return
        for message in messages:
            if message.type is MessageType.SNAP:
                self._begin_snapshot_send(message)
        messages = [
            outgoing
            for outgoing in messages
            if outgoing.type is not MessageType.SNAP
            and not removed(outgoing.to)
            and not self._should_withhold_message(outgoing)
        ]
        if messages:
            self._transport.send(messages)

    def _should_withhold_message(self, message: Message) -> bool:
        node = self._raft_node
        if (
            message.entries
            and message.type is MessageType.APP
            and node
            and message.index < node.applied_index
            and not self.may_send_log_or_snapshot(message)
        ):
            return True
        return message.to in self.etcd_peer_ids and not self.may_send_message(message)

    def _begin_snapshot_send(self, message: Message) -> None:
        deadline, _ = self._snapshot_backoff_by_member.get(message.to, (-inf, 0.0))
        too_soon = self._clock.seconds() < deadline
        unwanted = message.to not in self._peer_urls or not self.may_send_log_or_snapshot(message)
        if unwanted or self._snapshots_in_flight >= OUTGOING_SNAPSHOTS_MAX or too_soon:
            self._clock.callLater(0, self._report_snapshot_status, message.to, False)
            return
        self._snapshots_in_flight += 1
        self._snapshot_transfer.create_db_snapshot().addCallback(
            self._send_created_snapshot, message
        ).addErrback(self._on_snapshot_send_failed, message)

    def _send_created_snapshot(self, created: tuple[Snapshot, IImage], message: Message) -> None:
        snapshot, db_snapshot = created
        if self._is_stopped or message.to not in self._peer_urls:
            db_snapshot.close()
            self._on_snapshot_send_ended(message.to, False)
            return
        log_event(
            self._log.info,
            "sending database snapshot",
            snapshot_index=snapshot.index,
            remote_peer_id=f"{message.to:x}",
            bytes=db_snapshot.size_bytes,
        )
        self.snapshot_send_stats.setdefault(message.to, SnapshotStats()).begin()
        self._snapshot_start_by_member[message.to] = self._clock.seconds()
        self._transport.send_snapshot(message._replace(snapshot=snapshot), db_snapshot)

    def _on_snapshot_send_failed(self, failure: Failure, message: Message) -> None:
        if not failure.check(StoppedError):
            self._log.warn(
                "failed to send a snapshot to member {to}: {error}",
                to=f"{message.to:x}",
                error=failure.getErrorMessage(),
            )
        self._on_snapshot_send_ended(message.to, False)

    def _on_snapshot_send_ended(self, member: int, delivered: bool) -> None:
        self._snapshots_in_flight -= 1
        self._last_snapshot_ended_at = now = self._clock.seconds()
        if member in self._snapshot_start_by_member:
            took = now - self._snapshot_start_by_member.pop(member)
            self.snapshot_send_stats[member].end(took, delivered)
            if delivered:
                log_event(
                    self._log.info,
                    "sent database snapshot",
                    remote_peer_id=f"{member:x}",
                    took=seconds(took),
                )
        if delivered:
            self._snapshot_backoff_by_member.pop(member, None)
        else:
            _, last = self._snapshot_backoff_by_member.get(member, (0.0, SNAPSHOT_BACKOFF_SECONDS / 2))
            pause = min(2 * last, SNAPSHOT_BACKOFF_SECONDS_MAX)
            self._snapshot_backoff_by_member[member] = now + pause, pause
        self._report_snapshot_status(member, delivered)

    def _report_snapshot_status(self, member: int, delivered: bool) -> None:
        if not self._is_stopped and self._raft_node is not None:
            self._raft_node.report_snapshot(member, delivered=delivered)
            self._schedule_raft_flush()

    # Incoming raft messages.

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
        if message.type is MessageType.PROP:
            entries = tuple(filter(None, map(self._validate_proposal, message.entries)))
            if self.may_accept_proposal is not None:
                entries = tuple(entry for entry in entries if self.may_accept_proposal(message.sender, entry))
            if not entries:
                return
            message = message._replace(entries=entries)
        self._step_raft_node(message)

    def received(self) -> None:
        """Process the Raft work that results from a batch of received messages."""
        if self._has_unflushed_raft_messages:
            self._has_unflushed_raft_messages = False
            self._flush_raft_now()

    def _step_raft_node(self, message: Message) -> None:
        if (
            self._raft_node is not None
            and not self._is_stopped
            and message.sender not in self.blocked_peer_ids
        ):
            self._raft_node.step(message)
            self._has_unflushed_raft_messages = True

    def _on_snapshot_received(self, message: Message) -> None:
        self._step_raft_node(message)
        self.received()

    def receive_snapshot(self, message: Message) -> IImageSink:
        """Return a sink for an incoming database snapshot; Raft gets ``message`` once it is stored."""
        if self._cluster.is_removed(message.sender):
            raise MemberRemovedError
        if self._is_stopped:
            raise StoppedError
        if message.to != self.member_id or message.snapshot is None:
            raise UnsupportedError(f"the Raft message is not a snapshot for member {self.member_id:x}")
        try:
            return self._snapshot_transfer.sink(message, self._on_snapshot_received)
        except TooManyRequestsError:
            raise self.overload_rejections.refuse("incoming_snapshots") from None

    def unreachable(self, member: int) -> None:
        """Report to Raft that messages to a peer were lost."""
        if self._raft_node is not None and not self._is_stopped:
            self._raft_node.report_unreachable(member)

    def snapshot_sent(self, member: int, delivered: bool) -> None:
        """Record whether a database snapshot reached a peer, and report the outcome to Raft."""
        self._on_snapshot_send_ended(member, delivered)

    def removed(self) -> None:
        """Stop this member, because a peer reported that it was removed from the cluster."""
        if not self._is_stopped:
            self._on_member_removed()

    # Peer RPCs.

    def answer(self, sender: int, kind: str, body: bytes) -> Deferred[bytes]:
        """Dispatch a peer RPC to its handler and return a Deferred of the response body."""
        if self._is_stopped:
            return fail(StoppedError())
        if kind == SHUTDOWN_NOTICE_RPC:
            since = self.active_since(sender)
            if since is not None:
                self._stopping_peer_connected_at[sender] = since
            return succeed(b"")
        if kind == IS_ETCD_RPC_KIND:
            self.on_go_etcd_detected(sender)
            return succeed(b"")
        handler = self.rpc_handlers.get(kind)
        if handler is None:
            return fail(UnsupportedError(f"this member does not support the peer RPC {kind!r}"))
        try:
            return handler(body)
        except EtcdError as error:
            return fail(error)

    def ask(self, member: int, kind: str, body: bytes, timeout_seconds: float) -> Deferred[bytes]:
        """Send a peer RPC to a member, handling it locally if that is this member."""
        if member == self.member_id:
            return self.answer(member, kind, body)
        response: Deferred[bytes] = self._transport.ask(member, kind, body, timeout_seconds)
        return response

    def call_leader(self, kind: str, body: bytes, at_most_once: bool = False) -> Deferred[bytes]:
        """
        Send a peer RPC to the leader, retrying while the leader is unknown, deposed or unreachable.

        ``at_most_once`` prevents a retry after a timeout, when the RPC may already have taken effect.

        Raises:
            EtcdError: The leader's error; `NoLeaderError` or `TimeoutError` if no leader was reached.
            TooManyRequestsError: Too many RPCs are in flight.
        """
        if self._leader_rpcs_in_flight >= LEADER_RPCS_IN_FLIGHT_MAX:
            return fail(self.overload_rejections.refuse("leader_queries"))
        self._leader_rpcs_in_flight += 1
        deadline = self._clock.seconds() + self._request_timeout_seconds
        return Deferred.fromCoroutine(
            self._call_leader_with_retries(kind, body, deadline, at_most_once)
        ).addBoth(self._on_leader_rpc_finished)

    def _on_leader_rpc_finished(self, result: bytes | Failure) -> bytes | Failure:
        self._leader_rpcs_in_flight -= 1
        return result

    async def _call_leader_with_retries(
        self, kind: str, body: bytes, deadline: float, at_most_once: bool
    ) -> bytes:
        last_error: EtcdError = NoLeaderError()
        while (left := deadline - self._clock.seconds()) > 0 and not self._is_stopped:
            leader = self._get_leader_id()
            if leader == NO_MEMBER:
                last_error = NoLeaderError()
            else:
                try:
                    return await self.ask(
                        leader, kind, body, left if at_most_once else min(left, RPC_TIMEOUT_SECONDS)
                    )
                except EtcdError as error:
                    if error.message not in _RETRYABLE_ERRORS or (
                        at_most_once and error.message == TimeoutError.message
                    ):
                        raise
                    last_error = error
            await self._sleep(min(RPC_RETRY_SECONDS, left))
        raise StoppedError if self._is_stopped else last_error

    def _sleep(self, seconds: float) -> Deferred[None]:
        pause: Deferred[None] = Deferred()
        self._clock.callLater(seconds, pause.callback, None)
        return pause


def decode_uint64(data: bytes) -> int:
    """Decode an eight-byte unsigned integer from a peer RPC; raise `BadAnswerError` for other lengths."""
    if len(data) != 8:
        raise BadAnswerError
    return int.from_bytes(data, "big")
