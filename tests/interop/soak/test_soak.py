"""The bounds of the soak, and its shortest run."""

import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.fork_server import ROOT
from tests.interop.servers import run
from tests.interop.soak.launcher import count_unused_table_bytes
from tests.interop.soak.rule import MB, SAMPLE_MAX, Checkpoint, Sample, exceeded_bounds
from tests.tiers import if_long, quick


def exceeded(samples=(SAMPLE_MAX,), writes=500_000, leak=0, outage_garbage=0, steady_garbage=0):
    """Return the names of the exceeded bounds.  Each half has ``writes``; the rest are bytes per write."""
    middle = Checkpoint(writes, 80 * MB, (steady_garbage + outage_garbage) * writes)
    end = Checkpoint(
        2 * writes, middle.live_bytes + leak * writes, middle.garbage_bytes + steady_garbage * writes
    )
    return [text.split()[0] for text in exceeded_bounds(samples, middle, end)]


@quick
class RuleTests(SynchronousTestCase):
    def test_one_minute_above_any_bound_fails(self):
        self.assertEqual([], exceeded([SAMPLE_MAX]))
        for name, bound in zip(Sample._fields, SAMPLE_MAX, strict=True):
            peak = SAMPLE_MAX._replace(**{name: bound + 1})
            self.assertEqual([name], exceeded([SAMPLE_MAX, peak, SAMPLE_MAX]))

    def test_growth_fails_a_long_run_and_garbage_of_the_outage_fails_any_run(self):
        for measurements, expected in (
            ({"leak": 2}, []),
            ({"leak": -5}, []),
            ({"leak": 2.1}, ["leak_bytes_per_write"]),
            ({"leak": 50, "writes": 399_999}, []),
            ({"leak": 50, "writes": 400_000}, ["leak_bytes_per_write"]),
            ({"outage_garbage": 200, "steady_garbage": 1000}, []),
            ({"outage_garbage": 201, "writes": 18_000}, ["outage_garbage_bytes_per_write"]),
        ):
            self.assertEqual(expected, exceeded(**measurements), measurements)


@quick
class LiveHeapTests(SynchronousTestCase):
    def test_space_that_a_dictionary_no_longer_needs_is_not_live(self):
        cache = dict.fromkeys(range(30_000))
        self.assertEqual(0, count_unused_table_bytes([cache]))
        for key in range(800, len(cache)):
            del cache[key]
        self.assertGreater(count_unused_table_bytes([cache]), MB)
        self.assertEqual(count_unused_table_bytes([cache]), count_unused_table_bytes([cache, [cache]]))


class SoakTests(SynchronousTestCase):
    @if_long
    def test_shortest_soak_passes(self):
        output = run("env", f"PYTHONPATH={ROOT}", sys.executable, "-m", "tests.interop.soak", "--minutes=2")
        self.assertIn("The soak passed.", output)
