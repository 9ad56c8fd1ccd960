"""The rehearsal warns of settings that would spoil a restore, and doing what its text says cures that."""

import re

from tests.simulation.restore_scenario import RestoreScenario
from twistedetcd.backup import rehearsal, seed_uploads
from twistedetcd.config import parse
from twistedetcd.pb.rpc_pb2 import PutRequest
from twistedetcd.testing.simulation.backups.target import MemoryTarget


class SettingsTests(RestoreScenario):
    def warnings(self):
        current = self.assembly(self.machine).member.warnings.current() if self.machine.is_serving else []
        return " ".join(one.message for one in current if one.kind == "backup")

    def restart(self, *machines):
        for machine in machines or self.machines:
            machine.kill()
        self.wait_for_voters(3)

    def assert_stays_quiet(self):
        self.run_for(rehearsal.RETRY_SECONDS + 10)
        self.assertEqual("", self.warnings())

    def test_flag_that_the_warning_of_a_forgotten_point_prints_saves_the_later_writes(self):
        self.form()
        self.configure(restore_if_empty="2")
        self.restart()
        self.request_and_wait(PutRequest(key=b"later"), self.leader)
        self.wait_until(lambda: "--restore-if-empty=2, so a total loss" in self.warnings(), 60)
        [flag] = re.findall(r"Restart the members with (\S+)\.", self.warnings())
        self.configure(restore_if_empty=parse(["--backup-to=/backups", flag], {}, open).restore_if_empty)
        self.restart()
        self.assert_stays_quiet()
        self.lose_all()
        self.assert_restored([b"kept", b"later"])

    def test_seed_with_its_own_target_is_named_until_it_gets_the_shared_one(self):
        seed = self.machines[2]
        self.backups.storage_by_machine[seed] = MemoryTarget()
        self.start()
        self.wait_until(lambda: f"running seeds: {seed.url}. " in self.warnings(), 90)
        self.backups.storage_by_machine.clear()
        self.restart()
        self.request_and_wait(PutRequest(key=b"kept"), self.leader)
        self.assert_stays_quiet()
        self.lose_all()
        self.assert_restored()

    def test_seed_that_stops_uploading_here_is_named_only_while_it_runs(self):
        self.patch(rehearsal, "REHEARSAL_INTERVAL_SECONDS", 10.0)
        self.patch(seed_uploads, "SILENT_SECONDS", 30.0)
        self.form()
        seed = self.machines[2]
        self.backups.storage_by_machine[seed] = MemoryTarget()
        self.restart(seed)
        self.wait_until(lambda: f"running seeds: {seed.url}. " in self.warnings(), 90)
        self.crash_and_hold(seed)
        self.assert_stays_quiet()
