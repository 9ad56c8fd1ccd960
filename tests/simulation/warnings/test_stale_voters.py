"""The leader of five voters warns of one that runs and stays behind, and of no other."""

from collections import Counter
from math import inf
from random import Random

from tests.simulation.members import is_message
from tests.simulation.warnings.test_warnings import WarningScenario
from twistedetcd.raft.types import MessageType
from twistedetcd.server.warnings import quorum
from twistedetcd.testing.simulation.stale_voters import StaleVoterMonitor

is_append = is_message(MessageType.APP)


class StaleVoterTests(WarningScenario):
    members = 5
    flags = ("--heartbeat-interval=1000", "--election-timeout=5000")

    def setUp(self):
        super().setUp()
        self.counts = Counter()
        StaleVoterMonitor(self.leader.process, self.cluster, self.counts)
        # The running timer would call the method that the monitor has replaced.
        self.assembly(self.leader).member.warnings.start()
        self.voter = self.followers[0]

    def hold_appends(self, machine):
        return self.world.network.hold(lambda packet: packet.to == machine.member_id and is_append(packet))

    def test_voter_that_stays_behind_is_named_within_a_minute_and_stays_ready(self):
        hold = self.hold_appends(self.voter)
        self.write_keys(1)
        self.assert_none_for(40)
        self.wait_until(self.warnings_by_kind, 20)
        self.assert_appears("fault_tolerance", f"reads on {self.voter.name} return old data", self.leader)
        self.assertEqual(1, self.metric(self.leader, "twistedetcd_warnings", kind="fault_tolerance"))
        hold.end()
        self.assert_all_clear()

    def test_warning_survives_a_link_that_keeps_breaking(self):
        hold = self.hold_appends(self.voter)
        self.write_keys(1)
        self.run_for(60)
        self.isolate(self.voter)
        self.assertFalse(self.cluster.wait_until(lambda: not self.warnings_by_kind(self.leader), 20))
        self.heal()
        hold.end()

    def test_voter_that_restarts_after_two_minutes_raises_no_warning(self):
        self.crash_and_hold(self.voter)
        self.write_keys(1)
        self.assert_none_for(120)
        hold = self.hold_appends(self.voter)
        self.voter.start()
        self.assert_none_for(30)
        hold.end()
        self.resume_members(self.voter)
        self.assert_none_for(30)

    def test_learner_that_stays_behind_raises_no_warning(self):
        self.run_for(6)
        learner = self.join(self.add(learner=True))
        self.synchronize_clock(learner)
        hold = self.hold_appends(learner)
        self.write_keys(1)
        self.assert_none_for(70)
        hold.end()

    def disturb_at_random(self, seed):
        """Stop one follower after another, or keep it behind, for shorter and longer than the delay."""
        random = Random(seed)
        for _ in range(6):
            voter = random.choice(self.followers)
            hold = self.hold_appends(voter)
            self.write_keys(1)
            self.run_for(random.choice((0, 20, 65)))
            self.crash_and_hold(voter)
            self.run_for(random.choice((1, 25, 70)))
            hold.end()
            self.resume_members(voter)

    def test_warning_never_appears_without_its_cause(self):
        self.disturb_at_random(seed=1)
        self.assertEqual([], self.world.problems)
        self.assertGreater(self.counts["stale_warnings"], 0)

    def test_simulation_notices_a_warning_of_a_voter_that_has_stopped(self):
        self.patch(quorum, "RECONNECTION_SECONDS_MAX", inf)
        self.disturb_at_random(seed=1)
        self.assertIn("warns falsely", self.world.problems[0])
        self.world.problems.clear()
