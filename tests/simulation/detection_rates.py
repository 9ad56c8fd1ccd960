"""Print which share of the simulation's ordinary seeds catches each planted stale read."""

import argparse
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from tests.simulation.stale_reads import STALE_READS, catches
from twistedetcd.testing.seeds import SEEDS_HELP, parse_seeds
from twistedetcd.testing.simulate import _make_bounded_int_parser, _reduce_garbage_collection

ROW = "{:<24} {:>7} {:>11}  {}"
PRINTED_SEEDS_MAX = 8


def main(arguments=None):
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.detection_rates", description=__doc__)
    parser.add_argument("--seeds", type=parse_seeds, required=True, metavar="A-B", help=SEEDS_HELP)
    parser.add_argument(
        "--jobs", type=_make_bounded_int_parser(1, 1000), default=1, help="number of seeds to run in parallel"
    )
    parser.add_argument(
        "bugs", nargs="*", metavar="BUG", help=f"any of {', '.join(STALE_READS)}; default: all"
    )
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.bugs if name not in STALE_READS]:
        parser.error(f"unknown bug {unknown[0]!r}; choose from: {', '.join(STALE_READS)}")
    print(ROW.format("Bug", "Members", "Caught by", "First seeds"), flush=True)
    with ProcessPoolExecutor(options.jobs, initializer=_reduce_garbage_collection) as pool:
        for name in options.bugs or STALE_READS:
            results = pool.map(partial(catches, name), options.seeds)
            seeds = [seed for seed, is_caught in zip(options.seeds, results, strict=True) if is_caught]
            share = f"{len(seeds)} of {len(options.seeds)}"
            first = " ".join(map(str, seeds[:PRINTED_SEEDS_MAX]))
            print(ROW.format(name, STALE_READS[name].members, share, first), flush=True)


if __name__ == "__main__":
    main()
