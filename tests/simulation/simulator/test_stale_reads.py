"""The simulation catches each planted stale read. `make mutations` measures how often."""

import contextlib
import io
from unittest.mock import patch

from twisted.trial.unittest import SynchronousTestCase

from tests.simulation import detection_rates
from tests.simulation.stale_reads import STALE_READS, StaleRead, catches
from tests.tiers import if_long
from twistedetcd.server.consensus.readindex import ReadIndex

SECONDS = 6.0
SEEDS_MAX = 100
"""A change to the server alters what a seed does, so later seeds are tried too."""

FAULT_AND_FIRST_SEED = {
    "late-read": ("delay", 1),
    "late-response": ("delay", 1),
    "late-read-at-election": ("delay", 3),
    "context-after-election": ("delay", 5),
    "new-leader": ("failover", 1),
    "earlier-heartbeats": ("failover", 1),
    "applied-index": ("failover", 1),
    "no-quorum": ("failover", 1),
    "shortcut-among-five": ("failover", 1),
    "before-apply": ("delay", 1),
    "one-entry-early": ("delay", 1),
    "postponed-read": ("delay", 2),
    "deposed-renewal": ("failover", 1),
    "renewal-among-five": ("failover", 1),
}
CAUGHT_ELSEWHERE = {
    "context-after-restart",  # by tests.simulation.consensus.test_read_contexts
    "shortcut-for-learner",  # by tests.raft.test_mutations
    "renewal-for-held-sender",  # by tests.simulation.leases.test_forwarded_renewals
}


@if_long
class StaleReadTests(SynchronousTestCase):
    def add_bug(self, name, plant):
        STALE_READS[name] = StaleRead(plant, members=3)
        self.addCleanup(STALE_READS.pop, name)

    def test_delays_expose_every_planted_bug_that_no_directed_test_has_to_catch(self):
        missed = set(STALE_READS)
        for name, (kind, first) in FAULT_AND_FIRST_SEED.items():
            if any(catches(name, seed, [kind], SECONDS) for seed in range(first, first + SEEDS_MAX)):
                missed.remove(name)
        self.assertEqual(CAUGHT_ELSEWHERE, missed)

    def test_seed_that_catches_a_bug_finds_nothing_without_it(self):
        kind, seed = FAULT_AND_FIRST_SEED["no-quorum"]
        self.add_bug("none", contextlib.nullcontext)
        self.assertFalse(catches("none", seed, [kind], SECONDS))

    def test_bug_that_no_longer_fits_the_code_is_an_error_and_not_a_miss(self):
        self.add_bug("outdated", lambda: patch.object(ReadIndex, "_confirm", lambda self: None))
        error = self.assertRaises(AssertionError, catches, "outdated", 1, [], 1.0)
        self.flushLoggedErrors(TypeError)
        self.assertIn("TypeError", str(error))

    def test_table_has_a_row_for_each_chosen_bug(self):
        with contextlib.redirect_stdout(out := io.StringIO()):
            detection_rates.main(["--seeds=1-1", "shortcut-for-learner"])
        _, row = out.getvalue().splitlines()
        self.assertEqual("shortcut-for-learner 3 0 of 1", " ".join(row.split()))
