"""The Raft microbenchmark."""

import contextlib
import io
import sys

from twisted.trial.unittest import SynchronousTestCase

from benchmarks.raft import BATCHES, VOTERS, Cluster, Cost, main, measure, row
from tests.tiers import if_long


@if_long
class BenchRaftTests(SynchronousTestCase):
    """``make bench-raft``"""

    def test_write_returns_after_its_entries_are_applied(self) -> None:
        for voters in VOTERS:
            cluster = Cluster(voters)
            before = cluster.applied
            cluster.write([b"x"] * 7)
            cluster.compact()
            cluster.write([b"y"])
            self.assertEqual(before + 8, cluster.applied)

    def test_table_row_shows_median_min_and_max_cost_per_entry_and_cost_per_batch(self) -> None:
        self.assertEqual("| 3 | 10 | 2.50 (2.00..4.00) | 25 |", row(Cost(3, 10, 2.5, 2.0, 4.0)))

    def test_median_cost_per_entry_is_positive_and_between_minimum_and_maximum(self) -> None:
        cost = measure(1, 10, rounds=3, entries=20)
        self.assertTrue(0 < cost.low <= cost.median <= cost.high)

    def test_main_prints_a_row_per_configuration_and_rejects_zero_rounds(self) -> None:
        out = io.StringIO()
        with contextlib.redirect_stdout(out):
            self.assertEqual(0, main(["--rounds=1", "--entries=1"]))
        self.assertEqual(2 + len(VOTERS) * len(BATCHES), len(out.getvalue().splitlines()))
        self.patch(sys, "stderr", io.StringIO())
        self.assertEqual(1, main(["--rounds=0"]))
