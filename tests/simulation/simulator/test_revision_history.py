"""The simulator's record of the revisions has no gap."""

from tests.simulation.members import MembershipScenario


class RevisionHistoryTests(MembershipScenario):
    def test_stored_revision_whose_events_were_never_delivered_is_recorded_after_a_restart(self):
        self.put(b"delivered")
        for machine in self.cluster.machines:
            self.assembly(machine).member.watches._publish_queued_revisions = lambda: None
            self.assembly(machine).member.watches._wake = lambda: None
        self.put(b"undelivered")
        self.wait_for_backends()
        for machine in self.cluster.machines:
            machine.kill()
        self.wait_until_serving()
        self.put(b"later")
        changes = [self.cluster.chronicle.change_at(revision) for revision in (2, 3, 4)]
        keys = [change and change.events[0].kv.key for change in changes]
        self.assertEqual([b"delivered", b"undelivered", b"later"], keys)
