"""A member that must not begin an empty cluster still joins one, and still restores a backup."""

from tests.simulation.restore_scenario import RestoreScenario


class RefusedEmptyClusterTests(RestoreScenario):
    def forbid(self, **changes):
        self.configure(empty_cluster_refusal="set a password", **changes)

    def assert_refuses_until_it_is_allowed(self, **changes):
        self.forbid(**changes)
        self.start()
        self.wait_until(lambda: all(one.process for one in self.machines))
        for machine in self.machines:
            machine.expected_failure_reason = "it must not begin an empty cluster"
            machine.is_restart_disabled = True
        self.run_for(30)
        self.assertEqual([], [one for one in self.machines if one.is_serving])
        self.assertIn("has stopped: MemberError: set a password", "".join(self.world.transcript.lines))
        self.configure(empty_cluster_refusal="")
        for machine in self.machines:
            machine.is_restart_disabled = False
            if machine.process:
                machine.kill()
        self.wait_for_voters(self.members)

    def test_seeds_without_a_backup_form_no_cluster(self):
        self.assert_refuses_until_it_is_allowed()

    def test_seeds_that_would_not_restore_form_no_cluster(self):
        self.assert_refuses_until_it_is_allowed(restore_if_empty="")

    def test_seeds_replace_a_member_and_restore_their_backup(self):
        self.form()
        self.forbid()
        old_id = self.machine.member_id
        self.machine.wipe()
        self.assert_replaced(self.machine, old_id)
        self.wait_for_backups()
        self.lose_all()
        self.assert_restored()
        self.wait_for_voters(self.members)
