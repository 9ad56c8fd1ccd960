"""Fuzzing: a corrupted WAL replays as a prefix of its entries, or is rejected with a location."""

from collections import Counter
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from scripts.fuzz.wal import fuzz_wal
from tests.tiers import extended

SEEDS = 400


@extended
class FuzzTests(SynchronousTestCase):
    """A failure reports the seed that reproduces it."""

    def test_corrupted_wal_is_replayed_truncated_or_rejected(self) -> None:
        outcomes: Counter[str] = Counter()
        for seed in range(SEEDS):
            try:
                outcomes[fuzz_wal(Random(seed))] += 1
            except Exception as error:
                raise AssertionError(f"seed {seed}: {error!r}") from error
        self.assertEqual({"whole", "cut", "refused"}, {*outcomes})
        self.assertGreater(min(outcomes.values()), SEEDS // 20)
