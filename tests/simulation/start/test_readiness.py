"""A restarted member serves clients only after it has the writes that were acknowledged before it started."""

from twisted.internet.task import deferLater

from tests.simulation.members import MembershipScenario
from twistedetcd.pb.rpc_pb2 import CORRUPT, NOSPACE, AlarmRequest, AlarmResponse


class RestartTests(MembershipScenario):
    def assert_ready_only_when_caught_up(self, machine, missed, meanwhile=lambda: None):
        self.write_keys(30)  # it has stored entries of the current term
        self.crash_and_hold(machine)
        self.write_keys(missed)
        meanwhile()
        expected, found = self.assembly(self.leader).member.store.revision, []
        self.world.on_ready.append(lambda process: found.append(process.assembly.member.store.revision))
        self.resume_members(machine)
        self.assertEqual([expected], found)

    def activate(self, alarm):
        request = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=self.leader.member_id, alarm=alarm)
        self.assertIsInstance(self.request_and_wait(request, self.leader), AlarmResponse)

    def test_follower_applies_the_entries_that_it_missed_before_it_is_ready(self):
        self.assert_ready_only_when_caught_up(self.followers[0], 3)

    def test_follower_installs_a_snapshot_before_it_is_ready(self):
        self.assert_ready_only_when_caught_up(self.followers[0], 100)

    def test_learner_catches_up_before_it_is_ready(self):
        self.assert_ready_only_when_caught_up(self.join(self.add(learner=True)), 100)

    def test_nospace_alarm_does_not_prevent_readiness(self):
        self.assert_ready_only_when_caught_up(self.followers[0], 3, lambda: self.activate(NOSPACE))

    def test_corrupt_alarm_does_not_prevent_readiness(self):
        self.assert_ready_only_when_caught_up(self.followers[0], 3, lambda: self.activate(CORRUPT))

    def test_follower_waits_for_an_installation_that_outlasts_every_timeout(self):
        follower = self.followers[0]
        self.write_keys(30)
        self.crash_and_hold(follower)
        self.write_keys(100)

        def delay_installation(process):
            transfer = process.assembly.member.snapshot_transfer
            transfer.run_under_snapshot_lock(lambda: deferLater(process.clock, 60.0))

        self.world.on_assembled.append(delay_installation)
        follower.start()
        self.run_for(59.0)
        self.assertFalse(follower.is_serving)
        self.assertIn("catching up", self.assembly(follower).member.start_waits.joining_reason())
        self.wait_until(lambda: follower.is_serving, 3.0)
