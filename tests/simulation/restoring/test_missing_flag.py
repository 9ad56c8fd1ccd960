"""Empty seeds without ``--restore-if-empty`` wait beside their own backup, and beside nothing else."""

from tests.simulation.restore_scenario import RestoreScenario
from twistedetcd.backup.names import CHECKSUM_SUFFIX
from twistedetcd.runtime.joining.restoring.target_work import WatchedTarget
from twistedetcd.testing.simulation.backups.target import MemoryTarget

ADVICE = "restart the seeds with --restore-if-empty"


class MissingFlagTests(RestoreScenario):
    def lose_all_without_flag(self):
        self.form()
        self.configure(restore_if_empty="")
        self.lose_all()

    def assert_forms_empty_cluster(self):
        self.world.on_assembled.remove(self.backups._check_beginning)
        self.wait_for_voters(self.members)
        self.assertEqual([], self.keys())

    def test_wait_outlasts_an_outage_of_the_target_and_ends_with_a_new_target(self):
        self.lose_all_without_flag()
        self.assert_waits("for an empty cluster, give all seeds a new --backup-to")
        self.backups.faults.failure_probability = 1.0
        self.assert_waits(ADVICE)
        self.backups.faults.failure_probability = 0.0
        self.backups.storage_by_machine = dict.fromkeys(self.machines, MemoryTarget())
        for machine in self.machines:
            machine.kill()
        self.assert_forms_empty_cluster()

    def test_wait_outlasts_an_unmounted_target_and_ends_once_its_directory_is_empty(self):
        def fail(target):
            raise FileNotFoundError("the directory does not exist")

        self.lose_all_without_flag()
        self.assert_waits(ADVICE)
        unmounted = self.patch(WatchedTarget, "require_target", fail)
        self.files.clear()
        self.assert_waits(ADVICE)
        unmounted.restore()
        self.assert_forms_empty_cluster()

    def test_backup_of_the_last_seed_holds_back_a_first_seed_that_has_the_flag_and_an_empty_target(self):
        self.lose_all_without_flag()
        self.backups.storage_by_machine = dict.fromkeys(self.machines[:2], MemoryTarget())
        self.configure(self.machines[:1], restore_if_empty="latest")
        self.assert_waits("the --backup-to of seed http://10.0.0.3:2380 has a backup of this cluster", 20)

    def test_backup_with_another_token_holds_back_no_seed(self):
        self.lose_all_without_flag()
        self.configure(initial_cluster_token="another")
        self.assert_forms_empty_cluster()
        self.assertNotIn(ADVICE, "".join(self.log))

    def test_history_that_never_had_a_snapshot_holds_back_no_seed(self):
        self.backups.faults.refused_suffix = ".db"
        self.configure(restore_if_empty="")
        self.start()
        self.wait_for_voters(self.members)
        self.wait_until(lambda: any(name.endswith(".json") for name in self.files))
        self.assertFalse(any(name.endswith(CHECKSUM_SUFFIX) for name in self.files))
        self.lose_all()
        self.assert_forms_empty_cluster()
