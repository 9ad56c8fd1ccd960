"""A static member that bootstraps records an origin, which tells it from one that was restored."""

from tests.logs import captured_logs
from tests.simulation.members import MembershipScenario
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.testing.simulation.auto.forks import restore, take_backup


class StaticOriginTests(MembershipScenario):
    def histories(self):
        self.run_for(5)
        return {self.assembly(machine).history_namer.history for machine in self.cluster.machines}

    def test_empty_member_that_bootstraps_beside_restored_ones_is_refused(self):
        self.put(b"kept")
        self.wait_for_backends()
        backup, machines = take_backup(self.leader), self.cluster.machines
        *restored, empty = machines
        empty.wipe()
        for machine in restored:
            restore(machine, backup, machines)
        with captured_logs() as events:
            self.run_for(20)
        self.assertEqual(restored, [machine for machine in machines if machine.is_serving])
        self.assertIn("different histories, formed-", "".join(str(one.get("reason")) for one in events))

    def test_member_without_a_record_is_accepted_and_takes_the_origin_and_name_of_its_leader(self):
        [history], machine = self.histories(), self.followers[0]
        machine.kill()
        machine.files.remove(DataDirectory(machine.config.data_dir, "", machine.files).history_path)
        self.wait_until_serving()
        self.assertEqual({history}, self.histories())

    def test_cluster_that_is_formed_again_has_the_same_origin_but_another_name_for_its_backups(self):
        [first] = self.histories()
        self.cluster.chronicle.follow = lambda process: None  # The revisions begin again.
        for machine in self.cluster.machines:
            machine.wipe()
        self.wait_until_serving()
        [second] = self.histories()
        self.assertEqual(first.origin, second.origin)
        self.assertNotEqual(first.id, second.id)
