"""
Early election when the leader's process exits.

Closed connections reveal a dead leader before the election timeout. Followers then forget the leader, so that
they may vote, and campaign one at a time to avoid a split vote. If only one follower was disconnected, the
others still hear from the leader and reject its pre-vote.
"""

from collections.abc import Callable, Sequence

from twistedetcd.raft.node import RawNode
from twistedetcd.raft.types import NO_MEMBER, Role
from twistedetcd.server.consensus.raftnode import RaftNode

LEADER_SILENCE_TICKS = 3
"""Ticks of silence before a disconnected leader is presumed dead; long enough for a reconnect."""
CAMPAIGN_STAGGER_TICKS = 2
"""How long each follower has to win before the next one campaigns."""


class LeaderConnection:
    """Knows whether this follower's leader has disconnected."""

    def __init__(
        self,
        raft: RawNode,
        is_peer_connected: Callable[[int], bool],
        get_voter_ids: Callable[[], Sequence[int]],
    ) -> None:
        self._raft = raft
        self._is_peer_connected = is_peer_connected
        self.get_voter_ids = get_voter_ids
        self._ever_connected_peer_ids: set[int] = set()
        """Members seen connected at least once; the transport may not track the others."""

    def observe(self) -> None:
        """Note the voters that are connected now. Until this is called, no leader counts as lost."""
        self._ever_connected_peer_ids.update(filter(self._is_peer_connected, self.get_voter_ids()))

    def is_lost(self) -> bool:
        """Return whether this member is a follower whose leader has disconnected."""
        raft = self._raft
        return (
            raft.role is Role.FOLLOWER
            and raft.lead in self._ever_connected_peer_ids
            and not self._is_peer_connected(raft.lead)
        )


class FastFailover:
    """
    Starts an election early when this follower's leader has disconnected.

    Args:
        delay_ticks: Postpones this member's campaign, but not its vote for another.
    """

    def __init__(self, node: RaftNode, leader: LeaderConnection, delay_ticks: int = 0) -> None:
        self._delay_ticks = delay_ticks
        self._node = node
        self._leader = leader
        self._ticks_until_campaign = 0
        """Ticks until this member campaigns; 0 if no campaign is scheduled."""

    def tick(self) -> None:
        """Check the connection to the leader and campaign if due; called after each raft tick."""
        raft = self._node.raft
        self._leader.observe()
        if raft.role is Role.FOLLOWER and raft.lead == NO_MEMBER:
            self._count_down_to_campaign()
            return
        self._ticks_until_campaign = 0
        if self._leader.is_lost() and raft.ticks_since_leader_contact >= LEADER_SILENCE_TICKS:
            candidates = sorted(voter for voter in self._leader.get_voter_ids() if voter != raft.lead)
            if raft.id in candidates:
                turn_ticks = CAMPAIGN_STAGGER_TICKS * candidates.index(raft.id)
                self._ticks_until_campaign = 1 + turn_ticks + self._delay_ticks
            self._node.forget_leader()

    def _count_down_to_campaign(self) -> None:
        if self._ticks_until_campaign:
            self._ticks_until_campaign -= 1
            if not self._ticks_until_campaign:
                self._node.campaign()
