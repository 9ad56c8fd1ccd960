"""A member whose data differs from the leader's saves it before a snapshot replaces it."""

import errno
from hashlib import sha256

from tests.simulation.integrity.test_comparison import DivergenceAssertions
from tests.simulation.storage.test_received_snapshots import SnapshotScenario
from tests.tiers import LONG
from twistedetcd.files.set_aside import find_forked_copies
from twistedetcd.files.small import read_file
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.runtime.assembly.forked_copies import ForkedCopies

DIGEST_BYTES = 32
ACTIVE_SECONDS = 35.0
"""For about this long, a leader keeps its log for a member that has caught up."""
LAST_LOST_KEY = b"the last lost key"


class ForkScenario(DivergenceAssertions, SnapshotScenario):
    def copies(self, machine):
        return list(find_forked_copies(machine.files, machine.config.data_dir))

    def catch_up(self, machine):
        self.heal()
        self.wait_until(lambda: self.caught_up(machine), 60)
        self.assertEqual(1, len(self.kv_hashes()))
        self.run_for(ACTIVE_SECONDS)

    def roll_back_two(self):
        """Leave ``newest`` stopped with writes that the others lack, behind the start of their logs."""
        self.write_keys(3)
        self.wait_for_backends()
        self.newest, *older = self.cluster.machines
        old_disks = [machine.files.crashed(1.0) for machine in older]
        self.write_keys(5, prefix=b"lost")
        self.request_and_wait(pb.PutRequest(key=LAST_LOST_KEY), self.leader)
        self.run_for(1.0)
        self.wait_for_backends()
        for machine in self.cluster.machines:
            self.crash_and_hold(machine)
        for machine, disk in zip(older, old_disks, strict=True):
            machine.files = machine._install_disk_hooks(disk)
            machine.start()
        self.wait_until(lambda: all(machine.is_serving for machine in older))
        self.write_keys(60, prefix=b"new")

    def assert_lost_writes_are_saved(self):
        self.catch_up(self.newest)
        [path] = self.copies(self.newest)
        content = read_file(self.newest.files, path)
        self.assertIn(LAST_LOST_KEY, content)
        self.assertEqual(sha256(content[:-DIGEST_BYTES]).digest(), content[-DIGEST_BYTES:])
        return path


class ForkTests(ForkScenario):
    def test_copy_is_saved_and_warned_of_until_it_is_removed_even_after_a_restart(self):
        self.roll_back_two()
        self.resume_members(self.newest)
        path = self.assert_lost_writes_are_saved()
        self.assertEqual(1, self.installed)
        self.assert_appears("divergence", path, self.newest)
        self.newest.kill()
        self.wait_until_serving()
        self.assert_appears("divergence", path, self.newest)
        self.newest.files.remove(path)
        self.wait_until(lambda: "divergence" not in self.warnings_by_kind(), 60)

    def test_member_that_only_lags_saves_nothing(self):
        self.write_keys(5)
        for compacts in False, True:
            away = self.fall_behind()
            if compacts:
                revision = self.member(self.leader).store.revision
                self.request_and_wait(pb.CompactionRequest(revision=revision, physical=True), self.leader)
            self.catch_up(away)
            self.assertEqual([], self.copies(away))
        self.assertEqual(2, self.installed)

    def test_difference_in_an_old_record_is_saved_once_if_the_comparison_has_found_it(self):
        self.write_keys(5)
        odd = self.followers[-1]
        self.change_a_value(odd)
        self.assert_differs_from_the_others(odd)
        for _ in range(2):
            self.catch_up(self.fall_behind())
            self.assertEqual(1, len(self.copies(odd)))
        self.assertEqual(2, self.installed)

    def test_member_that_cannot_save_its_data_stops_and_keeps_it(self):
        async def fail(*arguments):
            raise OSError(errno.ENOSPC, "No space left on device")

        self.roll_back_two()
        failure = self.patch(ForkedCopies, "_write", fail)
        self.newest.start()
        self.wait_until(lambda: "cannot be saved" in str(self.world.problems))
        self.world.problems.clear()
        failure.restore()
        self.crash_and_hold(self.newest)
        self.resume_members(self.newest)
        self.assert_lost_writes_are_saved()

    def test_power_loss_at_any_sync_loses_neither_the_writes_nor_the_warning(self):
        sync_count, has_crashed = 0, True
        while has_crashed:
            self.roll_back_two()
            self.isolate(self.newest)
            self.newest.is_restart_disabled = False
            self.newest.start()
            self.run_for(1.0)
            newest, start_count = self.newest, self.newest.start_count
            newest.cut_power_after(sync_count, only_syncs=True)
            self.heal()
            self.wait_until(
                lambda one=newest, count=start_count: one.start_count > count or self.caught_up(one)
            )
            has_crashed = newest.start_count > start_count
            newest.cut_power_after(1_000_000)
            self.assert_appears("divergence", self.assert_lost_writes_are_saved(), newest)
            sync_count += 1 if LONG else 3
            self.tearDown()
            self.setUp()
        self.assertGreater(sync_count, 6)


class FileSnapshotTests(ForkScenario):
    streams_records = False

    def test_copy_is_saved_before_a_snapshot_in_the_format_of_etcd(self):
        self.roll_back_two()
        self.resume_members(self.newest)
        self.assert_lost_writes_are_saved()
