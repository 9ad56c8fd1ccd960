"""Crashes that keep any subset of un-synced sectors and names lose no acknowledged put."""

import os
from collections.abc import Sequence
from itertools import count
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.disk.harness import NEVER, WAL_DIRS, CrashScenario, DiskMember, FailedCall, PowerCut
from tests.tiers import extended, if_long
from twistedetcd.testing.seeds import parse_seeds
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.wal.reading import committed_snapshots
from twistedetcd.wal.segments import list_segments

SEEDS = parse_seeds(os.environ.get("SEEDS", "50"))


class CrashRecoveryTests(SynchronousTestCase):
    """A member with its real WAL, snapshots and raft, on a simulated disk and a fake clock."""

    def check_seeds(self, seeds: Sequence[int]) -> None:
        """A failure names the seed that replays it."""
        acknowledged = snapshots = 0
        for seed in seeds:
            scenario = CrashScenario(seed, wal_dir=WAL_DIRS[seed % 2])
            try:
                scenario.run()
            except Exception as error:
                raise AssertionError(f"seed {seed}: {error}") from error
            acknowledged += len(scenario.acknowledged)
            snapshots += scenario.snapshots
        self.assertGreater(acknowledged, 20 * len(seeds))
        self.assertGreater(snapshots, len(seeds) // 2)  # about one start per seed is from a snapshot

    @extended
    def test_crashes_lose_no_acknowledged_put(self) -> None:
        self.check_seeds(SEEDS)

    def test_crashes_of_a_few_seeds_lose_no_acknowledged_put(self) -> None:
        self.check_seeds(range(6))

    def check_failed_calls(self, seed: int, steps_max: int) -> None:
        """Fail each operation of a member's first or second run once; then restart it, and crash it."""
        for number in count():
            scenario = CrashScenario(seed, wal_dir=WAL_DIRS[seed % 2])
            try:
                if seed % 3:
                    scenario.run_until_power_cut(PowerCut(scenario.files, NEVER, only_syncs=False), steps_max)
                    scenario.interrupt(crashes=False)
                failure = FailedCall(scenario.files, number)
                scenario.run_until_power_cut(failure, steps_max)
                scenario.interrupt(crashes=number % 2 == 0)
                scenario.run_briefly()
                scenario.interrupt(crashes=True, keep_probability=0.0)
                scenario.restart_and_check()
            except Exception as error:
                raise AssertionError(f"seed {seed}, operation {number}: {error!r}") from error
            if not failure.has_happened:
                break
        self.assertGreater(number, 30)

    @extended
    def test_one_failed_operation_loses_no_acknowledged_put(self) -> None:
        self.check_failed_calls(seed=1, steps_max=10)

    @if_long
    def test_one_failed_operation_loses_no_acknowledged_put_in_many_workloads(self) -> None:
        for seed in range(6):
            self.check_failed_calls(seed, steps_max=80)

    def test_purged_segment_that_a_power_loss_brings_back_hides_no_later_snapshot(self) -> None:
        files, directory = SimulatedFiles(Random(0)), "/var/lib/one/member/wal"
        member = DiskMember(files, snapshot_count=10, files_kept=0)
        member.start()
        while len(list_segments(files, directory)) < 6:
            member.put(b"k", bytes(200))
            member.end_turn()
        newest = max(committed_snapshots(files, directory))
        files.remove(f"{directory}/{list_segments(files, directory)[1]}")
        self.assertEqual(newest, max(committed_snapshots(files, directory)))
