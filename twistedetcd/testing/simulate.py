"""``python -m twistedetcd.testing.simulate``: run seeded cluster simulations with load and faults."""

import argparse
import gc
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from math import nan

from twistedetcd.testing.checks.rules import Rule
from twistedetcd.testing.seeds import SEEDS_HELP, parse_seeds
from twistedetcd.testing.simulation.auto.scenario import run_in_auto_mode, run_with_total_losses
from twistedetcd.testing.simulation.backups.scenario import run_with_backups
from twistedetcd.testing.simulation.dense.overlaps import JobPair, format_overlaps
from twistedetcd.testing.simulation.dense.scenario import DenseSimulation
from twistedetcd.testing.simulation.drills.scenario import run_drills
from twistedetcd.testing.simulation.hand_overs.scenario import HandOverSimulation
from twistedetcd.testing.simulation.nemesis import FAULT_KINDS, parse_fault_kinds
from twistedetcd.testing.simulation.run import DEFAULT_DURATION_SECONDS, SimulationResult, run
from twistedetcd.testing.simulation.year.scenario import DAYS_PER_YEAR, YearSimulation

__all__ = ["main"]

DEFAULT_TRANSCRIPT_LINES = 200
"""Default number of transcript lines to print."""
CLUSTER_MEMBERS_MAX = 9
"""Maximum size of a simulated cluster."""
SIMULATED_DURATION_SECONDS_MAX = 86_400.0
"""Maximum simulated duration of a run."""
GC_ALLOCATION_THRESHOLD = 50_000
"""Allocations between garbage collections; high because runs are short and produce little garbage."""
PRINTED_VIOLATIONS_MAX = 10
"""Maximum number of violations printed per seed."""


def parser() -> argparse.ArgumentParser:
    """Return the command-line parser."""
    options = argparse.ArgumentParser(
        prog="python -m twistedetcd.testing.simulate",
        description="Simulate a cluster with clients and injected faults, and verify the client history.  "
        "The exit status is 1 if a guarantee was violated.",
    )
    which = options.add_mutually_exclusive_group(required=True)
    which.add_argument("--seed", type=int, help="run one seed and print its transcript, faults and checks")
    which.add_argument("--seeds", type=parse_seeds, metavar="A-B", help=SEEDS_HELP)
    options.add_argument(
        "--seconds",
        type=_parse_seconds,
        default=DEFAULT_DURATION_SECONDS,
        help=f"seconds of fault injection (default: {DEFAULT_DURATION_SECONDS:g})",
    )
    options.add_argument(
        "--members",
        type=_make_bounded_int_parser(1, CLUSTER_MEMBERS_MAX),
        default=3,
        help="cluster size (default: 3)",
    )
    options.add_argument(
        "--nemesis",
        type=_parse_nemesis_option,
        default=tuple(FAULT_KINDS),
        metavar="KIND,...",
        help=f"faults to inject: all (the default), none, or any of {', '.join(FAULT_KINDS)}",
    )
    options.add_argument(
        "--backups",
        action="store_true",
        help="also back up every member to a faulty target, start clones, and verify restores; "
        "with --auto, lose all volumes instead, and verify --restore-if-empty",
    )
    options.add_argument(
        "--auto",
        action="store_true",
        help="use --initial-cluster-state=auto, and also wipe, damage and duplicate members",
    )
    options.add_argument(
        "--year",
        type=_make_bounded_int_parser(1, 10 * DAYS_PER_YEAR),
        nargs="?",
        const=DAYS_PER_YEAR,
        metavar="DAYS",
        help="leave a self-managing cluster with backups, users and a small quota alone for a scaled year, "
        "or for DAYS; it has its own faults, and ignores --seconds and --nemesis",
    )
    options.add_argument(
        "--drills",
        action="store_true",
        help="cause one ordinary disturbance at a time during bursts of writes, and verify that only the "
        "calls which it reaches fail; this ignores --nemesis",
    )
    options.add_argument(
        "--dense",
        action="store_true",
        help="run all storage jobs at once, on slow stores near their quota, with an in-process application; "
        "also print how often the jobs overlapped",
    )
    options.add_argument(
        "--hand-overs",
        action="store_true",
        help="change the leader about once a second while clients renew long leases late, and verify each "
        "leader's deadlines; this picks at most two kinds from --nemesis",
    )
    options.add_argument(
        "--lines",
        type=_make_bounded_int_parser(0, 10**6),
        default=DEFAULT_TRANSCRIPT_LINES,
        help=f"transcript lines to print (default: {DEFAULT_TRANSCRIPT_LINES})",
    )
    options.add_argument(
        "--jobs",
        type=_make_bounded_int_parser(1, 1000),
        default=1,
        help="number of seeds to run in parallel (default: 1)",
    )
    return options


def _make_bounded_int_parser(minimum: int, maximum: int) -> Callable[[str], int]:
    """Return an argparse type that accepts an integer within inclusive bounds."""

    def parse_bounded_int(text: str) -> int:
        if not text.lstrip("-").isdecimal() or not minimum <= int(text) <= maximum:
            raise argparse.ArgumentTypeError(f"{text!r} is not a number from {minimum} to {maximum}")
        return int(text)

    return parse_bounded_int


def _parse_seconds(text: str) -> float:
    try:
        seconds = float(text)
    except ValueError:
        seconds = nan
    if not 0 < seconds <= SIMULATED_DURATION_SECONDS_MAX:
        raise argparse.ArgumentTypeError(
            f"{text!r} is not a time above 0 and up to {SIMULATED_DURATION_SECONDS_MAX:g} seconds"
        )
    return seconds


def _parse_nemesis_option(text: str) -> tuple[str, ...]:
    try:
        return parse_fault_kinds(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from error


def describe(outcome: SimulationResult, lines: int = 0) -> str:
    """Format a run's outcome: the tail of its transcript, a summary line and any violations."""
    counts = ", ".join(f"{name} {count}" for name, count in outcome.counts.items())
    text = [f"seed {outcome.seed}: {'good' if outcome.passed else 'BROKEN'}; {counts}"]
    if outcome.transcript is not None and outcome.faults:
        text = [*_describe_faults_and_checks(outcome), *text]
    if outcome.transcript is not None and lines:
        text.insert(0, outcome.transcript.tail(lines))
    text += [f"  {problem}" for problem in outcome.problems]
    text += [f"  {violation}" for violation in outcome.violations[:PRINTED_VIOLATIONS_MAX]]
    if len(outcome.violations) > PRINTED_VIOLATIONS_MAX:
        text.append(f"  and {len(outcome.violations) - PRINTED_VIOLATIONS_MAX} more")
    return "\n".join(text)


def _describe_faults_and_checks(outcome: SimulationResult) -> list[str]:
    """List a run's faults, and its checks if it passed: a failed run may have ended before them."""
    faults = ", ".join(f"{kind} {count}" for kind, count in outcome.faults.most_common())
    text = [f"Injected {outcome.faults.total()} faults: {faults}"]
    if outcome.passed:
        calls, events = outcome.counts["calls"], outcome.counts["events"]
        text.append(
            f"The cluster recovered. All these rules held for {calls} calls and {events} watch events:"
        )
        text += [f"  {rule.value}" for rule in Rule]
    return text


def _reduce_garbage_collection() -> None:
    """Make garbage collection rare, to speed up a worker process that only runs simulations."""
    gc.freeze()
    gc.set_threshold(GC_ALLOCATION_THRESHOLD, 50, 50)


def _run_seed(options: argparse.Namespace, seed: int, transcript: bool = False) -> SimulationResult:
    if options.year:
        return YearSimulation(seed, options.members, transcript).run(options.year)
    if options.drills:
        return run_drills(seed, options.seconds, options.members, transcript=transcript)
    if options.dense:
        return DenseSimulation(seed, options.members, options.nemesis, transcript).run(options.seconds)
    if options.hand_overs:
        return HandOverSimulation(seed, options.members, options.nemesis, transcript).run(options.seconds)
    if options.auto:
        scenario = run_with_total_losses if options.backups else run_in_auto_mode
    else:
        scenario = run_with_backups if options.backups else run
    return scenario(seed, options.seconds, options.members, options.nemesis, transcript=transcript)


def _summarize_seed(
    options: argparse.Namespace, seed: int
) -> tuple[str, bool, Counter[str], Counter[JobPair]]:
    outcome = _run_seed(options, seed)
    return describe(outcome), outcome.passed, outcome.counts, outcome.overlaps


def run_all(options: argparse.Namespace) -> int:
    """Run one simulation per seed and print each result; return exit status 1 if any failed, else 0."""
    started, failed, total = time.monotonic(), 0, Counter[str]()
    seeds = options.seeds
    total_overlaps = Counter[JobPair]()
    with ProcessPoolExecutor(options.jobs, initializer=_reduce_garbage_collection) as pool:
        summaries = pool.map(partial(_summarize_seed, options), seeds)
        for seed, (text, good, counts, overlaps) in zip(seeds, summaries, strict=True):
            print(text, flush=True)
            total_overlaps += overlaps
            for name, count in counts.items():
                total[name] = max(total[name], count) if name.startswith("peak_") else total[name] + count
            if not good:
                failed += 1
                replay_options = f"--seconds {options.seconds:g} --members {options.members}"
                replay_options += f" --nemesis {','.join(options.nemesis) or 'none'}"
                replay_options += " --backups" * options.backups + " --auto" * options.auto
                replay_options += " --drills" * options.drills + " --dense" * options.dense
                replay_options += " --hand-overs" * options.hand_overs
                replay_options += f" --year {options.year}" if options.year else ""
                print(
                    f"again: python -m twistedetcd.testing.simulate --seed {seed} {replay_options}",
                    flush=True,
                )
    if options.dense:
        print(format_overlaps(total_overlaps))
    counts_text = ", ".join(f"{name} {count}" for name, count in total.items())
    elapsed = time.monotonic() - started
    length = f"{options.year} days" if options.year else f"{options.seconds:g} s"
    print(f"{len(seeds)} seeds of {length} in {elapsed:.0f} s, {failed} broken; {counts_text}")
    return int(failed > 0)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the simulations selected on the command line and return the exit status."""
    options = parser().parse_args(arguments)
    if options.year and (options.auto or options.backups):
        parser().error("--year already has self-management and backups")
    if options.drills and (options.year or options.auto or options.backups or options.members < 3):
        parser().error("--drills needs at least three members, and excludes --year, --auto and --backups")
    if options.dense and (options.year or options.auto or options.backups or options.drills):
        parser().error("--dense excludes --year, --auto, --backups and --drills")
    if options.hand_overs and any(
        (options.year, options.auto, options.backups, options.drills, options.dense)
    ):
        parser().error("--hand-overs excludes --year, --auto, --backups, --drills and --dense")
    if options.seeds is not None:
        return run_all(options)
    outcome = _run_seed(options, options.seed, transcript=True)
    print(describe(outcome, options.lines))
    if options.dense:
        print(format_overlaps(outcome.overlaps))
    return int(not outcome.passed)


if __name__ == "__main__":
    _reduce_garbage_collection()
    sys.exit(main())
