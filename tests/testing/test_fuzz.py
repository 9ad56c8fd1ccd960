"""A short run of every fuzz target, and the fuzzer's own behaviour."""

import random

from twisted.trial.unittest import SynchronousTestCase

from scripts.fuzz.run import mutate_bytes, run, split_into_random_chunks
from scripts.fuzz.targets import FUZZ_TARGETS
from tests.tiers import extended

CASES = 150


@extended
class TargetTests(SynchronousTestCase):
    """The seeds are fixed, so failures are reproducible; ``make fuzz`` runs more."""

    def test_short_run_of_every_fuzz_target_finds_no_failure(self) -> None:
        for name, target in FUZZ_TARGETS.items():
            cases, finding = run(name, target, 0, lambda cases: cases < CASES)
            self.assertIsNone(finding, f"{name}: {finding and finding.report}")
            self.assertEqual(CASES, cases)


class RunTests(SynchronousTestCase):
    """How a target is run."""

    @staticmethod
    def fails_for_large_numbers(rng: random.Random) -> None:
        assert rng.randrange(100) < 90, "too large"

    def test_run_stops_at_a_failure_that_its_seed_reproduces(self) -> None:
        cases, finding = run("numbers", self.fails_for_large_numbers, 0, lambda cases: cases < 1000)
        assert finding is not None
        self.assertEqual(cases - 1, finding.seed)
        self.assertIn("AssertionError: too large", finding.report)
        again = run("numbers", self.fails_for_large_numbers, finding.seed, lambda cases: cases < 1)
        self.assertEqual(1, again[0])
        self.assertIsNotNone(again[1])

    def test_chunks_concatenate_to_the_original_bytes(self) -> None:
        rng = random.Random(1)
        for _ in range(100):
            data = rng.randbytes(rng.randrange(50))
            self.assertEqual(data, b"".join(split_into_random_chunks(rng, data)))

    def test_mutations_usually_change_the_data_but_only_slightly(self) -> None:
        rng = random.Random(1)
        data = bytes(100)
        found = [mutate_bytes(rng, data) for _ in range(100)]
        self.assertGreater(sum(one != data for one in found), 50)
        self.assertTrue(all(80 <= len(one) <= 170 for one in found))
