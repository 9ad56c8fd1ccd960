"""Sends raft's messages, except those that their recipient must not get."""

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from typing import Protocol

from twistedetcd.cluster.members import Cluster
from twistedetcd.interfaces import (
    IPeerTransport,
)
from twistedetcd.raft.types import (
    Message,
    MessageType,
)
from twistedetcd.server.messaging.peers import Peers
from twistedetcd.server.messaging.snapshot_sender import SnapshotSender


class MessageGuard(Protocol):
    """Decides which raft messages would harm their recipient."""

    def may_send(self, message: Message) -> bool:
        """Return whether a message may be sent."""


class MessageSender:
    """Passes raft's messages to the transport, and its snapshot messages to the `SnapshotSender`."""

    def __init__(
        self,
        transport: IPeerTransport,
        cluster: Cluster,
        peers: Peers,
        guard: MessageGuard,
        snapshots: SnapshotSender,
        refused_peer_ids: AbstractSet[int],
    ) -> None:
        self._transport = transport
        self._cluster = cluster
        self._peers = peers
        self._guard = guard
        self._snapshots = snapshots
        self._refused_peer_ids = refused_peer_ids

    def send(self, messages: Sequence[Message]) -> None:
        """
        Send raft messages, dropping those addressed to removed members or to another history.

        Unknown recipients are left to the transport:
        a new or lagging member may not know even the leader yet.
        """
        allowed = []
        for message in messages:
            if message.type is MessageType.SNAP:
                if message.to in self._peers.urls and self._may_send(message):
                    self._snapshots.send(message)
                else:
                    self._snapshots.refuse(message.to)
            elif self._is_addressable(message.to) and self._may_send(message):
                allowed.append(message)
        if allowed:
            self._transport.send(allowed)

    def _may_send(self, message: Message) -> bool:
        return message.to not in self._refused_peer_ids and self._guard.may_send(message)

    def _is_addressable(self, member: int) -> bool:
        return member in self._peers.urls or not self._cluster.is_removed(member)
