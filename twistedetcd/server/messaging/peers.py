"""The other members as the transport sees them: their addresses, and which of them are connected."""

from collections.abc import Mapping
from math import inf

from twisted.internet.defer import Deferred, succeed

from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.errors import (
    EtcdError,
)
from twistedetcd.interfaces import (
    IPeerObservatory,
    IPeerTransport,
    IRaftReceiver,
    IRecipientChecker,
    PeerStatistics,
)
from twistedetcd.server.messaging.peer_rpcs import SHUTDOWN_NOTICE_RPC
from twistedetcd.server.messaging.rpc import RPCDispatcher


class Peers:
    """
    Keeps the transport's peers equal to the membership, and reports their connections.

    Attributes:
        rpc: Makes and serves peer RPCs.
        urls: The peer URLs that the transport has, by member ID. Read-only.
        checks_recipients: Whether the transport passes on only the RPCs that were made to this member.
    """

    def __init__(
        self, transport: IPeerTransport, identity: tuple[int, int], cluster: Cluster, rpc: RPCDispatcher
    ) -> None:
        self._transport = IPeerTransport(transport)
        self.checks_recipients: bool = IRecipientChecker.providedBy(transport)
        self.member_id, self.cluster_id = identity
        self._cluster = cluster
        self.rpc = rpc
        self.urls: dict[int, tuple[str, ...]] = {}
        self._stopping_peer_connected_at: dict[int, float] = {}
        """For members that announced their shutdown: when their connection was established."""
        self._has_announced_shutdown = False
        self.is_stopped = False

    def start(self, receiver: IRaftReceiver) -> None:
        """Start listening and dialing, and deliver what arrives to ``receiver``."""
        self._transport.start(receiver)
        self.members_changed()

    def stop(self) -> Deferred[None]:
        """Close the connections; fires once none is left.  Later calls do nothing."""
        if self.is_stopped:
            return succeed(None)
        self.is_stopped = True
        self.rpc.stop()
        return self._transport.stop()

    def announce_shutdown(self) -> None:
        """
        Announce this member's shutdown to its peers.

        It stays connected while draining clients, but membership changes must not count it towards a quorum.
        """
        self._has_announced_shutdown = True
        for peer_id in () if self.is_stopped else self.urls:
            self.rpc.ask(peer_id, SHUTDOWN_NOTICE_RPC, b"").addErrback(
                lambda failure: failure.trap(EtcdError)
            )

    def record_shutdown(self, peer_id: int) -> None:
        """Record that a peer announced its shutdown; the record ends with its current connection."""
        since = self.active_since(peer_id)
        if since is not None:
            self._stopping_peer_connected_at[peer_id] = since

    def members_changed(self) -> None:
        """Update the transport's peers to match the membership."""
        members: Mapping[int, Member] = {
            peer.id: peer for peer in self._cluster.members if peer.id != self.member_id
        }
        for peer_id in [peer_id for peer_id in self.urls if peer_id not in members]:
            del self.urls[peer_id]
            self._transport.remove_peer(peer_id)
        for peer_id, member in members.items():
            # Ignore an update to no URLs: the first release accepted those, so a WAL may contain one.
            if member.peer_urls and self.urls.get(peer_id) != member.peer_urls:
                self.urls[peer_id] = member.peer_urls
                self._transport.add_peer(peer_id, member.peer_urls)

    def statistics(self) -> Mapping[int, PeerStatistics]:
        """Return the transport's statistics by peer; empty if it collects none."""
        if self.is_stopped or not IPeerObservatory.providedBy(self._transport):
            return {}
        found: Mapping[int, PeerStatistics] = self._transport.statistics()
        return found

    def active_since(self, member: int) -> float | None:
        """Return when a member connected, or ``None`` if it is disconnected."""
        if self.is_stopped:
            return None
        since: float | None = self._transport.active_since(member)
        return since

    def is_connected(self, member: int) -> bool:
        return self.active_since(member) is not None

    def available_since(self, member: int) -> float | None:
        """Return when a peer connected, or `None` if it is disconnected or has announced its shutdown."""
        since = self.active_since(member)
        return None if since is None or since == self._stopping_peer_connected_at.get(member) else since

    def connected(self, since: float = inf) -> set[int]:
        """Return this member and the peers continuously connected since ``since``, except stopping ones."""
        others = {peer_id: self.available_since(peer_id) for peer_id in self.urls}
        found = {peer_id for peer_id, at in others.items() if at is not None and at <= since}
        return found if self._has_announced_shutdown else {self.member_id, *found}
