"""Early election after the leader's process exits."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.raft.types import NO_MEMBER, Role
from twistedetcd.server.leader_change.fast_failover import (
    CAMPAIGN_STAGGER_TICKS,
    LEADER_SILENCE_TICKS,
    FastFailover,
    LeaderConnection,
)


class Follower:
    """A member, as `FastFailover` sees it."""

    role = Role.FOLLOWER

    def __init__(self, number: int, voters: tuple[int, ...] = (1, 2, 3, 4)) -> None:
        self.id, self.lead, self.ticks_since_leader_contact = number, 2, 0
        self.connected = True
        self.campaigns = 0
        self.raft: Any = self
        self.leader = LeaderConnection(self, lambda member: self.connected, lambda: voters)
        self.failover = FastFailover(self, self.leader)
        self.tick()

    def forget_leader(self) -> None:
        self.lead = NO_MEMBER

    def campaign(self) -> None:
        self.campaigns += 1

    def tick(self, times: int = 1) -> Follower:
        for _ in range(times):
            self.ticks_since_leader_contact += 1
            self.failover.tick()
        return self

    def lose_leader(self) -> Follower:
        """Disconnect the leader, and tick until the follower notices."""
        self.ticks_since_leader_contact, self.connected = 0, False
        return self.tick(LEADER_SILENCE_TICKS)


class FastFailoverTests(SynchronousTestCase):
    """The followers forget the leader together, and campaign in turns."""

    def test_followers_campaign_one_at_a_time_in_id_order(self) -> None:
        for rank, number in enumerate((1, 3, 4)):
            follower = Follower(number).lose_leader()
            self.assertEqual((NO_MEMBER, 0), (follower.lead, follower.campaigns))
            follower.tick(CAMPAIGN_STAGGER_TICKS * rank)
            self.assertEqual(0, follower.campaigns)
            self.assertEqual(1, follower.tick().campaigns)
            self.assertEqual(1, follower.tick(20).campaigns)

    def test_delay_postpones_the_campaign_but_not_the_readiness_to_vote(self) -> None:
        follower = Follower(1)
        follower.failover = FastFailover(follower, follower.leader, delay_ticks=15)
        self.assertEqual(NO_MEMBER, follower.lose_leader().lead)
        self.assertEqual(0, follower.tick(15).campaigns)
        self.assertEqual(1, follower.tick().campaigns)

    def test_no_early_failover_if_the_leader_reconnects_or_still_sends_messages(self) -> None:
        follower = Follower(1)
        follower.ticks_since_leader_contact, follower.connected = 0, False
        follower.tick(LEADER_SILENCE_TICKS - 1)
        follower.connected = True
        self.assertEqual(2, follower.tick(20).lead)
        follower.connected = False
        for _ in range(20):
            follower.ticks_since_leader_contact = 0
            self.assertEqual(2, follower.tick().lead)

    def test_no_early_failover_if_the_leader_is_silent_but_still_connected(self) -> None:
        """It may be alive, so the election timeout decides."""
        self.assertEqual(2, Follower(1).tick(20).lead)

    def test_no_early_failover_if_the_leader_was_never_connected(self) -> None:
        follower = Follower(1)
        follower.lead, follower.connected = 5, False
        self.assertEqual(5, follower.tick(20).lead)
        self.assertFalse(follower.leader.is_lost())

    def test_early_failover_starts_if_a_new_leader_disconnects_right_after_its_election(self) -> None:
        follower = Follower(1)
        self.assertFalse(follower.leader.is_lost())
        follower.lead, follower.connected, follower.ticks_since_leader_contact = 3, False, 0
        self.assertTrue(follower.leader.is_lost())
        self.assertEqual(NO_MEMBER, follower.tick(LEADER_SILENCE_TICKS).lead)
        self.assertFalse(follower.leader.is_lost())

    def test_follower_does_not_campaign_once_a_new_leader_is_known(self) -> None:
        for connected in (False, True):
            follower = Follower(3).lose_leader()
            follower.lead, follower.connected, follower.ticks_since_leader_contact = 1, connected, 0
            self.assertEqual(0, follower.tick(2).campaigns)
            follower.lead = NO_MEMBER
            self.assertEqual(0, follower.tick(20).campaigns)

    def test_learner_forgets_a_lost_leader_but_does_not_campaign(self) -> None:
        follower = Follower(9).lose_leader()
        self.assertEqual((NO_MEMBER, 0), (follower.lead, follower.tick(20).campaigns))

    def test_becoming_a_candidate_cancels_the_scheduled_campaign(self) -> None:
        follower = Follower(1).lose_leader()
        follower.role = Role.PRE_CANDIDATE
        follower.tick()
        follower.role = Role.FOLLOWER
        self.assertEqual(0, follower.tick(20).campaigns)
