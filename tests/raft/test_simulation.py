"""Simulated Raft clusters keep every invariant in `Invariant` under random faults."""

import contextlib
import io
from collections import Counter
from functools import cache

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import LONG, extended
from twistedetcd.raft.log import RaftLog
from twistedetcd.testing.raftsim.__main__ import main
from twistedetcd.testing.raftsim.rules import Invariant
from twistedetcd.testing.raftsim.simulation import SimulationResult, run
from twistedetcd.testing.raftsim.world import COVERAGE_COUNTER_NAMES

SEEDS = 72 if LONG else 18
"""`make fuzz-raft` runs more."""

_run = cache(run)


class SeedTests(SynchronousTestCase):
    """Each seed selects a different cluster and faults; a failure prints the end of its transcript."""

    def check_shard(self, shard: int, shard_count: int = 6) -> None:
        """Assert that no seed of one shard violates an invariant."""
        for seed in range(shard, SEEDS, shard_count):
            outcome: SimulationResult = _run(seed)
            if outcome.violation is not None:
                self.fail(run(seed, transcript=True).describe())

    def test_no_invariant_is_violated_in_seed_shard_1(self) -> None:
        self.check_shard(0)

    @extended
    def test_no_invariant_is_violated_in_seed_shard_2(self) -> None:
        self.check_shard(1)

    @extended
    def test_no_invariant_is_violated_in_seed_shard_3(self) -> None:
        self.check_shard(2)

    @extended
    def test_no_invariant_is_violated_in_seed_shard_4(self) -> None:
        self.check_shard(3)

    @extended
    def test_no_invariant_is_violated_in_seed_shard_5(self) -> None:
        self.check_shard(4)

    @extended
    def test_no_invariant_is_violated_in_seed_shard_6(self) -> None:
        self.check_shard(5)

    def test_simulation_seeds_together_reach_every_tracked_raft_scenario(self) -> None:
        reached = Counter[str]()
        for seed in range(72):
            reached += _run(seed).coverage
            if not (missing := [name for name in COVERAGE_COUNTER_NAMES if not reached[name]]):
                break
        self.assertEqual([], missing)


class ReplayTests(SynchronousTestCase):
    """A seed is all that is needed to see a failure again."""

    @extended
    def test_same_seed_produces_an_identical_transcript(self) -> None:
        for seed in (1, 6):  # One with synchronous and one with asynchronous writes.
            first, second = run(seed, 300, transcript=True), run(seed, 300, transcript=True)
            assert first.transcript is not None and second.transcript is not None
            self.assertEqual(first.transcript.lines, second.transcript.lines)
            self.assertGreater(len(first.transcript.lines), 300)

    def test_recording_a_transcript_does_not_change_the_run(self) -> None:
        self.assertEqual(run(3, 300).coverage, run(3, 300, transcript=True).coverage)

    @extended
    def test_failure_reports_seed_step_invariant_and_replay_command(self) -> None:
        self.patch(RaftLog, "is_up_to_date", lambda log, term, index: True)
        out = io.StringIO()
        with contextlib.redirect_stdout(out):
            status = main(["--seeds", "0..30", "--steps", "400"])
        self.assertEqual(1, status)
        self.assertRegex(out.getvalue(), rf"seed \d+, step \d+: {Invariant.LEADER_COMPLETENESS.name}: ")
        self.assertRegex(
            out.getvalue(), r"again: python -m twistedetcd.testing.raftsim --seed \d+ --steps 400"
        )

    def test_command_line_runs_one_seed_or_a_range(self) -> None:
        out = io.StringIO()
        with contextlib.redirect_stdout(out):
            self.assertEqual(0, main(["--seed", "1", "--steps", "50"]))
            self.assertEqual(0, main(["--seeds", "1..2", "--steps", "50"]))
        self.assertIn("seed 1, step 51: no invariant was violated", out.getvalue())
        self.assertIn("2 seeds of 50 steps", out.getvalue())
