"""A leader that sends its heartbeats late logs the likely cause."""

from tests.logs import captured_logs
from tests.simulation.members import MembershipScenario


class LateHeartbeatTests(MembershipScenario):
    def test_warning_keeps_etcds_text_and_names_the_application_only_if_one_embeds_the_member(self):
        machine = self.followers[0]
        for is_embedded in (False, True):
            machine.kill()
            machine.is_embedded = is_embedded
            machine.start()
            self.run_for(1.0)
            with captured_logs() as events:
                self.assembly(machine).member.node.leadership.record_late_heartbeat(0.1, 1.0)
            [event] = events
            self.assertTrue(event["etcd_message"].endswith("leader is overloaded likely from slow disk"))
            self.assertEqual(is_embedded, "blocked its reactor" in event.get("advice", ""))
