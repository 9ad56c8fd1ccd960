"""Crashes that keep any subset of un-synced sectors and names lose no acknowledged put."""

from __future__ import annotations

import os
from collections.abc import Sequence
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.disk.harness import WAL_DIRS, CrashScenario, DiskMember
from tests.tiers import extended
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
