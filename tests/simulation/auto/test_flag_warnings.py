"""Self-managing members warn of each other's different seeds or tokens.  The printed remedy works."""

from dataclasses import replace

from twisted.internet.defer import fail

from tests.simulation.auto_scenario import AutoScenario
from twistedetcd.server.auto import flag_comparison
from twistedetcd.server.auto.messages import NotInAutoModeError
from twistedetcd.server.auto.recognition import SEEDS_FLAG
from twistedetcd.server.warning_list import WarningKind
from twistedetcd.testing.simulation.auto.flag_warnings import FlagWarningMonitor

DIFFERENCE_SECONDS = 20.0
"""Replaces the ten minutes, which take long to simulate."""
NOTICE_SECONDS = 15.0
TOKEN = "private-token"


class FlagScenario(AutoScenario):
    flags = ("--heartbeat-interval=1000", "--election-timeout=5000")

    def create(self):
        self.short_delay = self.patch(flag_comparison, "DIFFERENCE_SECONDS_MIN", DIFFERENCE_SECONDS)
        super().create()
        FlagWarningMonitor(self.cluster)

    def messages(self, *machines):
        return sorted(
            warning.message
            for one in machines or self.machines
            if one.is_serving
            for warning in self.assembly(one).member.warnings.current()
            if warning.kind is WarningKind.FAULT_TOLERANCE and SEEDS_FLAG in warning.message
        )

    def restart(self, machine, **changes):
        machine.config = replace(machine.config, **changes)
        machine.kill()
        self.wait_until(self.cluster.recovered, 60)

    def wait_for_warnings(self):
        self.run_for(DIFFERENCE_SECONDS + NOTICE_SECONDS)

    def assert_quiet(self, seconds=DIFFERENCE_SECONDS + NOTICE_SECONDS):
        self.assertFalse(self.cluster.wait_until(self.messages, seconds), self.messages())


class TenMinutesTests(FlagScenario):
    members = 2

    def test_different_token_is_reported_after_ten_minutes_without_its_value(self):
        self.short_delay.restore()
        self.form()
        self.restart(self.machines[1], initial_cluster_token=TOKEN)
        self.run_for(580)
        self.assertEqual([], self.messages())
        self.run_for(30)
        self.assertIn("and m2 differ in --initial-cluster-token,", self.messages(self.machine)[0])
        for token in TOKEN, self.machine.config.initial_cluster_token:
            self.assertNotIn(token, " ".join(self.messages() + self.log))


class DifferenceTests(FlagScenario):
    def setUp(self):
        super().setUp()
        self.form()
        self.last = self.machines[2]

    def test_converted_cluster_warns_and_heals_after_the_remedy(self):
        for count, machine in enumerate(self.machines[:2], 1):
            self.restart(machine, initial_cluster={one.name: (one.url,) for one in self.machines[:count]})
        self.restart(self.last, initial_cluster_token=TOKEN)
        self.wait_for_warnings()
        of_second, of_third = self.messages(self.machine)  # Neither is among the first member's seeds.
        self.assertIn("and m2 differ in --initial-cluster,", of_second)
        self.assertIn("and m3 differ in --initial-cluster and --initial-cluster-token,", of_third)

        seeds = self.last.config.initial_cluster
        for machine in self.machines[:2]:
            self.restart(machine, initial_cluster=seeds, initial_cluster_token=TOKEN)
        self.wait_until(lambda: not self.messages(), NOTICE_SECONDS)
        old_id = self.last.member_id
        self.last.wipe()
        self.assert_replaced(self.last, old_id)

    def test_member_that_becomes_static_is_not_reported(self):
        self.restart(self.last, initial_cluster_token=TOKEN)
        self.run_for(2)
        self.restart(self.last, initial_cluster_state="existing")
        self.assert_quiet()

    def test_silent_seed_is_not_reported(self):
        self.restart(self.last, initial_cluster_token=TOKEN)
        self.run_for(2)
        self.crash_and_hold(self.last)
        self.assert_quiet()

    def test_peer_that_responds_like_etcd_is_not_reported_and_no_peer_is_asked_again(self):
        send = self.cluster.send
        asked = []

        def refuse(sender, url, kind, body):
            asked.append(url)
            return fail(NotInAutoModeError()) if url == self.last.url else send(sender, url, kind, body)

        self.patch(self.cluster, "send", refuse)
        self.restart(self.last, initial_cluster_token=TOKEN, initial_cluster_state="existing")
        self.run_for(5)
        asked.clear()
        self.assert_quiet(flag_comparison.RETRY_SECONDS + NOTICE_SECONDS)
        self.assertEqual([], asked)

    def test_response_of_another_process_is_not_held_against_a_member(self):
        self.restart(self.last, initial_cluster_token=TOKEN)
        self.cluster.machines_by_url[self.machines[1].url] = [self.last]
        self.restart(self.machine)
        self.wait_for_warnings()
        [message] = self.messages(self.machine)
        self.assertIn("and m3 differ", message)

    def test_lost_request_is_repeated(self):
        self.machine.can_send_requests = False
        self.restart(self.last, initial_cluster_token=TOKEN)
        self.wait_for_warnings()
        self.assertEqual([], self.messages(self.machine))
        self.machine.can_send_requests = True
        self.wait_until(lambda: self.messages(self.machine), 90)

    def test_simulation_notices_a_warning_about_equal_flags(self):
        self.patch(flag_comparison, "find_different_flags", lambda ours, theirs: (SEEDS_FLAG,))
        self.restart(self.last)
        self.wait_for_warnings()
        self.assertIn("warns falsely", self.world.problems[0])
        self.world.problems.clear()


class ScalingTests(FlagScenario):
    """As in the Helm chart, the same three members are the seeds at each size."""

    members = 5

    def test_scaling_to_five_members_and_back_raises_no_warning(self):
        self.form()
        self.assert_quiet()
        for machine in self.machines[3:]:
            self.remove(machine)
            self.run_for(6)
        self.assert_quiet()
