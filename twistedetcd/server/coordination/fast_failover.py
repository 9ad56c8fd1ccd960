"""
Has a new leader elected early when the old one's process has ended.

The election timeout is for a silence that may have any cause.  A process that ends closes its connections,
and takes no new ones: its followers need not wait.  They forget it, so that they are free to vote for another
one, and campaign one after the other, since two at once might share the votes.  Nothing else changes: if a
follower alone was cut off, the others still hear the leader, and refuse the pre-vote that it begins with.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from twistedetcd.raft.types import NOBODY, Role
from twistedetcd.server.consensus.raftnode import RaftNode

SILENT_TICKS = 3
"""A leader that is not connected is given up after so many ticks without a word: a connection that was only
interrupted has been made again by then."""
TURN_TICKS = 2
"""How long each follower has to win before the next one campaigns."""


class FastFailover:
    """
    One member's part in it.

    Args:
        node: Raft's.
        connected: Whether a member is connected to this one.
        voters: Returns the ids of the voters.
    """

    def __init__(
        self, node: RaftNode, connected: Callable[[int], bool], voters: Callable[[], Sequence[int]]
    ) -> None:
        self._node = node
        self._connected = connected
        self._voters = voters
        self._met: set[int] = set()
        """Members that were seen connected: of others the transport may not know it."""
        self._turn = 0
        """In how many ticks this member campaigns; 0 for not at all."""

    @property
    def leader_lost(self) -> bool:
        """Whether the leader that a follower knows is not connected any more: it misses what it is sent."""
        raft = self._node.raft
        return raft.role is Role.FOLLOWER and raft.lead in self._met and not self._connected(raft.lead)

    def tick(self) -> None:
        """Look at the leader; called after each tick of raft."""
        raft = self._node.raft
        self._met.update(voter for voter in self._voters() if self._connected(voter))
        if raft.role is Role.FOLLOWER and raft.lead == NOBODY:
            self._wait_for_turn()
            return
        self._turn = 0
        if self.leader_lost and raft.silent_ticks >= SILENT_TICKS:
            heirs = sorted(voter for voter in self._voters() if voter != raft.lead)
            self._turn = 1 + TURN_TICKS * heirs.index(raft.id) if raft.id in heirs else 0
            self._node.forget_leader()

    def _wait_for_turn(self) -> None:
        if self._turn:
            self._turn -= 1
            if not self._turn:
                self._node.campaign()
