"""Seeds with many changes of leader keep every promise of a TTL, and catch the planted bugs."""

import contextlib
import io
from unittest.mock import patch

from twisted.trial.unittest import SynchronousTestCase

from tests.simulation.lease_bugs import LEASE_BUGS, catches
from tests.tiers import if_long
from twistedetcd.lease.lessor import Lessor
from twistedetcd.testing import simulate
from twistedetcd.testing.simulation.hand_overs import scenario

SEEDS_MAX = 100
"""A change to the server alters what a seed does, so the long test runs seeds until one suffices."""
SECONDS = 8.0


class HandOverSeedTests(SynchronousTestCase):
    def run_seed(self, older_probability):
        with patch.object(scenario, "OLDER_PROCESS_PROBABILITIES", (older_probability,)):
            return scenario.HandOverSimulation(3, kinds=()).run(SECONDS)

    def test_members_hand_over_their_deadlines_and_keep_every_promise(self):
        result = self.run_seed(older_probability=0.0)
        self.assertTrue(result.passed, simulate.describe(result))
        self.assertGreater(result.counts["accepted_deadlines"], 0)

    def test_members_without_the_hand_over_keep_every_promise(self):
        result = self.run_seed(older_probability=1.0)
        self.assertTrue(result.passed, simulate.describe(result))
        self.assertEqual(0, result.counts["accepted_deadlines"])

    def test_lease_that_never_expires_fails_a_seed(self):
        self.patch(Lessor, "due", lambda *_: ([], True))
        result = scenario.HandOverSimulation(3, members=1, kinds=()).run(1.0)
        self.assertEqual([": a lease never expired"], result.problems)

    def test_command_replays_a_seed(self):
        outputs = []
        for _ in range(2):
            with contextlib.redirect_stdout(output := io.StringIO()):
                self.assertEqual(0, simulate.main(["--hand-overs", "--seed=3", "--seconds=2"]))
            outputs.append(output.getvalue())
        self.assertEqual(*outputs)
        self.assertIn("; promises ", outputs[0])


class PlantedBugTests(SynchronousTestCase):
    def test_every_bug_still_fits_the_code(self):
        for name, plant in LEASE_BUGS.items():
            patcher = plant()
            original, _ = patcher.get_original()
            self.assertNotEqual(original.__code__.co_code, patcher.new.__code__.co_code, name)

    @if_long
    def test_seeds_catch_every_bug(self):
        seeds = range(1, SEEDS_MAX + 1)
        self.assertEqual([], [name for name in LEASE_BUGS if not any(catches(name, seed) for seed in seeds)])
