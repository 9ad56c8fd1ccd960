"""``python -m scripts.fuzz``: run the fuzz targets or replay one case."""

import argparse
import sys
import time
from collections.abc import Sequence

from scripts.fuzz.run import run
from scripts.fuzz.targets import FUZZ_TARGETS

DEFAULT_DURATION_SECONDS = 60.0


def build_argument_parser() -> argparse.ArgumentParser:
    """Return the command-line parser."""
    options = argparse.ArgumentParser(
        prog="python -m scripts.fuzz",
        description="Feed malformed input to the parsers. On failure, exit with status 1 and print the "
        "options that replay the failing case.",
    )
    options.add_argument("--target", choices=sorted(FUZZ_TARGETS), help="run only this fuzz target")
    options.add_argument(
        "--seconds",
        type=float,
        default=DEFAULT_DURATION_SECONDS,
        help=f"run time per target ({DEFAULT_DURATION_SECONDS:g})",
    )
    options.add_argument("--seed", type=int, default=0, help="seed of the first case (0)")
    options.add_argument("--cases", type=int, help="number of cases per target; overrides --seconds")
    return options


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the fuzzers and return the exit status."""
    options = build_argument_parser().parse_args(arguments)
    found = False
    for name, target in FUZZ_TARGETS.items():
        if options.target not in (None, name):
            continue
        end = time.monotonic() + options.seconds

        def should_run_another_case(cases: int, end: float = end) -> bool:
            return time.monotonic() < end if options.cases is None else cases < options.cases

        cases, finding = run(name, target, options.seed, should_run_another_case)
        print(f"{name}: {cases:,} cases from seed {options.seed}", flush=True)
        if finding is not None:
            found = True
            print(finding.report)
            print(f"Replay with: --target {name} --seed {finding.seed} --cases 1", flush=True)
    return int(found)


if __name__ == "__main__":
    sys.exit(main())
