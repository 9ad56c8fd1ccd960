"""Seeds with dense maintenance pass, reach every overlap of jobs, and catch the planted bugs."""

import contextlib
import gc
import io
from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from tests.simulation.storage_bugs import SECONDS, STORAGE_BUGS, catches, edit_method
from tests.tiers import if_long
from twistedetcd.server.storage.committer import Committer
from twistedetcd.testing import simulate
from twistedetcd.testing.simulation.dense.overlaps import JOB_PAIRS, Job, JobPair
from twistedetcd.testing.simulation.dense.scenario import DenseSimulation

SEEDS_MAX = 100
"""A change to the server alters what a seed does, so the long tests run seeds until one suffices."""


class DenseSeedTests(SynchronousTestCase):
    def check(self, seed, members=3):
        """Run a seed, and return its overlaps."""
        result = DenseSimulation(seed, members).run(SECONDS)
        again = f"--dense --seed {seed} --seconds {SECONDS:g} --members {members}"
        self.assertTrue(result.passed, f"{simulate.describe(result)}\nagain with: {again}")
        return result.overlaps

    @if_long
    def test_three_members_keep_their_guarantees_while_the_frequent_jobs_all_meet(self):
        overlaps = self.check(1) + self.check(2) + self.check(3)
        frequent_pairs = [pair for pair in JOB_PAIRS if not pair & {Job.INSTALLATION, Job.STOP}]
        self.assertEqual([], [pair for pair in frequent_pairs if not overlaps[pair]])

    def test_single_member_keeps_its_guarantees_and_never_installs_a_snapshot(self):
        overlaps = self.check(1, members=1)
        self.assertGreater(overlaps[JobPair((Job.COMMIT, Job.DEFRAGMENTATION))], 0)
        self.assertEqual([], [pair for pair in overlaps if Job.INSTALLATION in pair])
        gc.collect()  # The abandoned jobs of its crashed processes must log nothing.

    @if_long
    def test_every_pair_of_jobs_overlaps(self):
        overlaps = Counter()
        for seed in range(1, SEEDS_MAX + 1):
            overlaps += self.check(seed)
            missing = [sorted(pair) for pair in JOB_PAIRS if not overlaps[pair]]
            if not missing:
                break
        self.assertEqual([], missing)

    def test_command_replays_a_seed_and_prints_its_overlaps(self):
        outputs = []
        for _ in range(2):
            with contextlib.redirect_stdout(output := io.StringIO()):
                status = simulate.main(["--dense", "--seed=2", "--members=1", "--seconds=3", "--lines=10000"])
            self.assertEqual(0, status)
            outputs.append(output.getvalue())
        self.assertEqual(*outputs)
        self.assertRegex(outputs[0], r"\n +overlaps +commit +compaction ")


class PlantedBugTests(SynchronousTestCase):
    def test_every_bug_still_fits_the_code(self):
        original_flush = Committer.flush
        for name, plant in STORAGE_BUGS.items():
            with plant():
                self.assertEqual(name == "early-flush", Committer.flush is not original_flush)

    def test_edit_of_text_that_the_code_no_longer_has_is_an_error_and_not_a_miss(self):
        self.assertRaises(AssertionError, edit_method, Committer, "flush", "no such text", "")

    @if_long
    def test_dense_seeds_catch_every_bug(self):
        seeds = range(1, SEEDS_MAX + 1)
        missed = [name for name in STORAGE_BUGS if not any(catches(name, seed) for seed in seeds)]
        self.flushLoggedErrors()  # Those of the bugs.
        self.assertEqual([], missed)
