"""Elections are counted, and told as etcd's raft tells them."""

from __future__ import annotations

from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.raft.types import Role, SoftState
from twistedetcd.server.consensus.leadership import Leadership


class LeadershipTests(SynchronousTestCase):
    """Member a, and what it hears."""

    def said(self, *states: tuple[int, Role]) -> list[str]:
        """The lines for one state after the other, from term 2 on."""
        self.leadership = Leadership(0xA)
        with capturedLogs() as events:
            for term, (lead, role) in enumerate(states, 2):
                self.leadership.changed(SoftState(lead, role), term)
        return [formatEvent(event) for event in events]

    def test_elected(self) -> None:
        """A member that wins says so, and whom it takes for the leader."""
        said = self.said((0, Role.PRE_CANDIDATE), (0, Role.CANDIDATE), (0xA, Role.LEADER))
        self.assertEqual(
            [
                "a became pre-candidate at term 2",
                "a became candidate at term 3",
                "a became leader at term 4",
                "raft.node: a elected leader a at term 4",
            ],
            said,
        )
        self.assertEqual(1, self.leadership.changes)

    def test_followers(self) -> None:
        """A follower tells of a new leader, of another one, and of none."""
        said = self.said((0xB, Role.FOLLOWER), (0xC, Role.FOLLOWER), (0, Role.FOLLOWER), (0xC, Role.FOLLOWER))
        self.assertEqual(
            [
                "raft.node: a elected leader b at term 2",
                "raft.node: a changed leader from b to c at term 3",
                "raft.node: a lost leader c at term 4",
                "raft.node: a elected leader c at term 5",
            ],
            said,
        )
        self.assertEqual(3, self.leadership.changes)
