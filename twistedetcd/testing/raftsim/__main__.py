"""``python -m twistedetcd.testing.raftsim``: run a range of seeds, or replay one."""

import argparse
import sys
import time
from collections import Counter
from collections.abc import Sequence

from twistedetcd.testing.raftsim.simulation import DEFAULT_STEP_COUNT, run
from twistedetcd.testing.raftsim.world import COVERAGE_COUNTER_NAMES
from twistedetcd.testing.seeds import SEEDS_HELP, parse_seeds

SEEDS_PER_PROGRESS_LINE = 100
"""Number of seeds between progress lines."""

FAILED_SEEDS_MAX = 10
"""Number of failed seeds after which the run stops."""


def build_argument_parser() -> argparse.ArgumentParser:
    """Return the command-line parser."""
    options = argparse.ArgumentParser(
        prog="python -m twistedetcd.testing.raftsim",
        description="Simulate Raft clusters and check Raft's invariants after every call.  "
        "The exit status is 1 if an invariant was violated.",
    )
    seed_options = options.add_mutually_exclusive_group(required=True)
    seed_options.add_argument("--seed", type=int, help="run one seed and print the end of its transcript")
    seed_options.add_argument("--seeds", type=parse_seeds, metavar="A-B", help=SEEDS_HELP)
    options.add_argument(
        "--steps",
        type=int,
        default=DEFAULT_STEP_COUNT,
        help=f"steps per seed (default: {DEFAULT_STEP_COUNT})",
    )
    options.add_argument("--transcript", action="store_true", help="with --seed, print the full transcript")
    return options


def replay_seed(seed: int, steps: int, *, full_transcript: bool) -> int:
    """Run the Raft simulation for one seed, print its event log, and return the exit status."""
    outcome = run(seed, steps, transcript=True)
    print(outcome.describe(sys.maxsize) if full_transcript else outcome.describe())
    return int(outcome.violation is not None)


def run_seeds(seeds: range, steps: int) -> int:
    """Run a range of seeds, print progress and coverage counters, and return the exit status."""
    coverage, failures, started = Counter[str](), 0, time.monotonic()
    count = 0
    for count, seed in enumerate(seeds, 1):
        outcome = run(seed, steps)
        coverage += outcome.coverage
        if outcome.violation is not None:
            failures += 1
            print(run(seed, steps, transcript=True).describe(), flush=True)
            print(f"again: python -m twistedetcd.testing.raftsim --seed {seed} --steps {steps}", flush=True)
            if failures == FAILED_SEEDS_MAX:
                print(f"stopped after {FAILED_SEEDS_MAX} failed seeds", flush=True)
                break
        if count % SEEDS_PER_PROGRESS_LINE == 0:
            print(f"{count} seeds, {time.monotonic() - started:.0f} s, {failures} failed", flush=True)
    elapsed = time.monotonic() - started
    reached = ", ".join(f"{name} {coverage[name]}" for name in COVERAGE_COUNTER_NAMES)
    print(f"{count} seeds of {steps} steps in {elapsed:.0f} s, {failures} failed; {reached}")
    return int(failures > 0)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the simulations selected on the command line and return the exit status."""
    options = build_argument_parser().parse_args(arguments)
    if options.seed is not None:
        return replay_seed(options.seed, options.steps, full_transcript=options.transcript)
    return run_seeds(options.seeds, options.steps)


if __name__ == "__main__":
    sys.exit(main())
