"""How soon a leader whose process has ended is replaced."""

from __future__ import annotations

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.raft.types import NOBODY, Role
from twistedetcd.server.coordination.fast_failover import SILENT_TICKS, TURN_TICKS, FastFailover


class Follower:
    """A member, as `FastFailover` sees it."""

    role = Role.FOLLOWER

    def __init__(self, number: int, voters: tuple[int, ...] = (1, 2, 3, 4)) -> None:
        self.id, self.lead, self.silent_ticks = number, 2, 0
        self.connected = True
        self.campaigns = 0
        self.raft: Any = self
        self.succession = FastFailover(self, lambda member: self.connected, lambda: voters)
        self.tick()

    def forget_leader(self) -> None:
        self.lead = NOBODY

    def campaign(self) -> None:
        self.campaigns += 1

    def tick(self, times: int = 1) -> Follower:
        for _ in range(times):
            self.silent_ticks += 1
            self.succession.tick()
        return self

    def lose(self) -> Follower:
        """Its leader ends, and it finds that."""
        self.silent_ticks, self.connected = 0, False
        return self.tick(SILENT_TICKS)


class SuccessionTests(SynchronousTestCase):
    """The followers forget the leader together, and campaign in turns."""

    def test_in_turns(self) -> None:
        """Each follower waits for its turn, in the order of their ids; the lost leader has none."""
        for rank, number in enumerate((1, 3, 4)):
            follower = Follower(number).lose()
            self.assertEqual((NOBODY, 0), (follower.lead, follower.campaigns))
            follower.tick(TURN_TICKS * rank)
            self.assertEqual(0, follower.campaigns)
            self.assertEqual(1, follower.tick().campaigns)
            self.assertEqual(1, follower.tick(20).campaigns)

    def test_interrupted(self) -> None:
        """A leader that is connected again soon, or still heard in another way, is not given up."""
        follower = Follower(1)
        follower.silent_ticks, follower.connected = 0, False
        follower.tick(SILENT_TICKS - 1)
        follower.connected = True
        self.assertEqual(2, follower.tick(20).lead)
        follower.connected = False
        for _ in range(20):
            follower.silent_ticks = 0
            self.assertEqual(2, follower.tick().lead)

    def test_silent(self) -> None:
        """A leader that is silent on open connections may be alive: that is for the election timeout."""
        self.assertEqual(2, Follower(1).tick(20).lead)

    def test_never_connected(self) -> None:
        """Nor is one given up that never was connected, as far as the transport knows."""
        follower = Follower(1)
        follower.lead, follower.connected = 5, False
        self.assertEqual(5, follower.tick(20).lead)
        self.assertFalse(follower.succession.leader_lost)

    def test_next_one_too(self) -> None:
        """A new leader that ends at once is given up like the one before; so long proposals wait."""
        follower = Follower(1)
        self.assertFalse(follower.succession.leader_lost)
        follower.lead, follower.connected, follower.silent_ticks = 3, False, 0
        self.assertTrue(follower.succession.leader_lost)
        self.assertEqual(NOBODY, follower.tick(SILENT_TICKS).lead)
        self.assertFalse(follower.succession.leader_lost)

    def test_another_leads(self) -> None:
        """A follower that hears a new leader before its turn does not campaign."""
        for connected in (False, True):
            follower = Follower(3).lose()
            follower.lead, follower.connected, follower.silent_ticks = 1, connected, 0
            self.assertEqual(0, follower.tick(2).campaigns)
            follower.lead = NOBODY
            self.assertEqual(0, follower.tick(20).campaigns)

    def test_learner(self) -> None:
        """A member that is no voter forgets the leader, and does not campaign."""
        follower = Follower(9).lose()
        self.assertEqual((NOBODY, 0), (follower.lead, follower.tick(20).campaigns))

    def test_candidate(self) -> None:
        """One whose own timer has made it a candidate goes on as such."""
        follower = Follower(1).lose()
        follower.role = Role.PRE_CANDIDATE
        follower.tick()
        follower.role = Role.FOLLOWER
        self.assertEqual(0, follower.tick(20).campaigns)
