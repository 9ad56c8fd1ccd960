"""The members of a statically formed cluster agree on a name for their history."""

from tests.simulation.members import MembershipScenario


class HistoryNameTests(MembershipScenario):
    def history_ids(self):
        self.cluster.world.clock.advance(5)
        return {self.assembly(machine).history_namer.history.id for machine in self.cluster.machines}

    def test_name_is_shared_and_survives_a_restart(self):
        [name] = self.history_ids()
        self.assertRegex(name, "named-")
        for machine in self.cluster.machines:
            machine.crash()
        self.cluster.world.clock.advance(20)
        self.assertEqual({name}, self.history_ids())

    def test_leader_without_a_name_takes_that_of_a_peer(self):
        names, namer = self.history_ids(), self.assembly(self.leader).history_namer
        namer._origins.update(namer.history._replace(name=""))
        namer.start()
        self.assertEqual(names, self.history_ids())

    def test_member_with_another_name_takes_the_leaders(self):
        names, follower = self.history_ids(), self.followers[0]
        namer = self.assembly(follower).history_namer
        namer._origins.update(namer.history._replace(name="named-0123456789abcdef"))
        namer.start()
        self.assertEqual(names, self.history_ids())

    def test_rollback_of_one_of_several_voters_begins_no_history(self):
        names = self.history_ids()
        self.assembly(self.leader).history_namer.report_rollback()
        self.assertEqual(names, self.history_ids())
