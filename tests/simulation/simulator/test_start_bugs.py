"""Beside a rebuilt cluster, the simulated applications notice the planted bugs of a start."""

from collections import Counter

from tests.simulation.auto_scenario import AutoScenario
from tests.simulation.start_bugs import START_BUGS
from tests.tiers import if_long
from twistedetcd.testing.simulation.auto.discarded_writes import DiscardedWriteCheck
from twistedetcd.testing.simulation.auto.forks import restore, take_backup
from twistedetcd.testing.simulation.caller import Record
from twistedetcd.testing.simulation.in_process import Applications


class OldSeedsBesideRestoredSeedTests(AutoScenario):
    def find_problems(self):
        self.form()
        first, *old = self.machines
        backup = take_backup(first)
        for machine in old:
            self.crash_and_hold(machine)
        for machine in self.machines:
            machine.is_embedded = True
        restore(first, backup)
        check = DiscardedWriteCheck(self.cluster, Applications(self.world, Record(), Counter()))
        self.wait_until(lambda: first.is_serving)
        for machine in old:
            machine.is_restart_disabled = False
        self.run_for(2.5 * first.config.request_timeout_seconds)
        self.assertFalse(any(machine.is_serving for machine in old))
        problems, self.world.problems[:] = list(self.world.problems), []
        return [*problems, *map(str, check.find_violations())]

    def assert_detected(self, name):
        plant, text = START_BUGS[name]
        with plant():
            self.assertIn(text, "\n".join(self.find_problems()))

    def test_every_call_ends_and_no_acknowledged_put_is_lost(self):
        self.assertEqual([], self.find_problems())

    @if_long
    def test_calls_that_are_held_without_a_deadline_are_detected(self):
        self.assert_detected("hold-calls")
        self.assertTrue(self.flushLoggedErrors(AttributeError), "a put was applied, and got no response")

    @if_long
    def test_write_to_the_old_store_is_detected(self):
        self.assert_detected("write-to-old-store")

    @if_long
    def test_watch_that_reaches_a_member_without_a_leader_is_detected(self):
        self.assert_detected("refused-watch")
