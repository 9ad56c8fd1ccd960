"""
What the leader's automatic membership changes share: the checks before each, and the report of a wait.

One change runs at a time, and decides on a member list that a quorum has just confirmed.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedetcd.cluster.members import Cluster
from twistedetcd.errors import NoLeaderError
from twistedetcd.server.automation import AutomaticActions
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.server.coordination.clustering import Clustering

WAIT_SHOWN_SECONDS = 15.0
"""How long a wait is shown after its last request.  Longer than one attempt of a joining member."""


class MustWait(Exception):  # noqa: N818  (nothing went wrong)
    """A change cannot be made yet.  The message says why, and stays the same while the reason does."""


class LeaderContext:
    """
    The components through which the leader changes the membership.

    Attributes:
        actions: Reports the changes.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        cluster: Cluster,
        node: RaftNode,
        clustering: Clustering,
        actions: AutomaticActions,
    ) -> None:
        self.clock, self.cluster, self.node, self.actions = clock, cluster, node, actions
        self.peers, self.membership = clustering.peers, clustering.membership
        self._capabilities = clustering.capabilities
        self._is_changing = False
        self._waits: dict[str, tuple[str, float]] = {}

    def require_leadership(self) -> None:
        """Raise `NoLeaderError`, so that the sender tries the next leader, unless this member leads."""
        if not self.node.is_leader:
            raise NoLeaderError

    @asynccontextmanager
    async def changing_membership(self) -> AsyncIterator[None]:
        """
        Exclude other automatic changes, and wait until all committed changes are applied.

        Raises:
            MustWait: Another change is in progress, or a member runs Go etcd.
            EtcdError: This member is not the leader of a quorum.
        """
        if self._is_changing:
            raise MustWait("another membership change is in progress")
        self._is_changing = True
        try:
            await self.node.intake.wait_for_read_index()
            self.require_leadership()
            for member in self.cluster.members:
                if self._capabilities.is_etcd(member.id):
                    raise MustWait(
                        f"member {member.id:x} runs Go etcd; migrate it, or change the membership by hand"
                    )
            yield
        finally:
            self._is_changing = False

    def show_wait(self, who: str, reason: str) -> None:
        """Log a new reason why a member waits to be admitted, and show it in the console."""
        if self._waits.get(who, ("", 0.0))[0] != reason:
            self._log.warn("the member at {who} cannot join yet: {reason}", who=who, reason=reason)
        self._waits[who] = reason, self.clock.seconds()
        self.refresh_waits()

    def end_wait(self, who: str) -> None:
        """Stop showing that a member waits."""
        self._waits.pop(who, None)
        self.refresh_waits()

    def refresh_waits(self) -> None:
        """Show the waits of the members that are still asking."""
        since = self.clock.seconds() - WAIT_SHOWN_SECONDS
        self._waits = {who: wait for who, wait in self._waits.items() if wait[1] > since}
        if self._waits:
            texts = (f"The member at {who} cannot join yet: {wait[0]}." for who, wait in self._waits.items())
            self.actions.set_pending("add_learner", " ".join(texts))
        else:
            self.actions.clear_pending("add_learner")
