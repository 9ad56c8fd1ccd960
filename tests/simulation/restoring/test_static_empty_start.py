"""An empty static member refuses to bootstrap beside its own backup, and beside nothing else."""

from dataclasses import replace
from tempfile import TemporaryFile
from unittest.mock import Mock

from twisted.internet.defer import Deferred, execute
from twisted.internet.task import Clock
from twisted.logger import formatEvent

from tests.logs import captured_logs
from tests.simulation.members import MembershipScenario
from twistedetcd.backup.environment import BackupEnvironment
from twistedetcd.errors import MemberError
from twistedetcd.runtime.joining.restore_environment import RestoreEnvironment
from twistedetcd.runtime.joining.restoring import own_backup
from twistedetcd.testing.simulation.backups.target import MemoryTarget


class StaticEmptyStartTests(MembershipScenario):
    flags = ("--backup-to=/backups",)

    def build_configs(self):
        self.target = MemoryTarget()
        self.files = self.target.content_by_name
        self.world.create_backup_environment = lambda process: BackupEnvironment(
            target=self.target,
            run_in_thread=process.worker_threads,
            files=process.machine.files,
            wall_clock=process.machine.read_wall_clock,
            randrange=self.world.random(f"backups of {process.machine.name}").randrange,
            create_staging_file=lambda directory, size_bytes: TemporaryFile(),  # noqa: SIM115
        )
        return super().build_configs()

    def setUp(self):
        super().setUp()
        self.machines = self.cluster.machines
        self.wait_until(lambda: sum(name.endswith(".sha256") for name in self.files) == self.members, 60)
        self.run_for(7)  # A snapshot counts once a segment has linked it.

    def start_empty(self, machine, run_in_thread=execute, **changes):
        """Run the check on what the cluster has uploaded.  Return its result and its warnings."""
        backups = RestoreEnvironment(target=self.target, run_in_thread=run_in_thread, load_snapshot=Mock())
        self.patch(own_backup, "open_restore_environment", lambda config, clock: backups)
        config, clock = replace(machine.config, **changes), Clock()
        with captured_logs() as events:
            result = Deferred.fromCoroutine(own_backup.refuse_empty_static_start(config, clock))
            clock.pump([0.25] * int(4 * own_backup.STATIC_SEARCH_SECONDS_MAX))
        self.assertEqual([], clock.getDelayedCalls())
        return result, "".join(map(formatEvent, events))

    def assert_refused(self, *arguments):
        result, _ = self.start_empty(*arguments)
        self.assertIn("restore all members", self.failureResultOf(result, MemberError).getErrorMessage())

    def assert_starts(self, *arguments, **changes):
        result, warnings = self.start_empty(*arguments, **changes)
        self.successResultOf(result)
        return warnings

    def test_only_its_own_uploads_refuse_a_member_whatever_their_cluster_id(self):
        first, _, late = self.machines
        for name in [name for name in self.files if f"/{late.member_id:x}/" in name]:
            del self.files[name]
        self.assert_refused(first)
        self.assertEqual("", self.assert_starts(late))
        self.assertEqual("", self.assert_starts(first, initial_cluster_token="another"))
        for name in list(self.files):
            self.files["restored/" + name.partition("/")[2]] = self.files.pop(name)
        self.assert_refused(first)

    def test_failed_listing_is_repeated_and_a_lasting_failure_or_silence_only_warns(self):
        def run_in_thread(work):
            return execute(Mock(side_effect=errors.pop()) if errors else work)

        errors = [OSError("slow down")] * 3
        self.assert_refused(self.machines[0], run_in_thread)
        errors = [OSError("slow down")] * 4
        self.assertRegex(self.assert_starts(self.machines[0], run_in_thread), "starting empty.*slow down")
        self.assertIn("did not finish", self.assert_starts(self.machines[0], lambda work: Deferred()))
