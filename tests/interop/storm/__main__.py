"""Check that members near their quota, on slow disks, stay correct while all maintenance jobs run at once."""

import shutil
import signal
import sys
from argparse import ArgumentParser
from contextlib import closing
from itertools import product
from pathlib import Path
from random import randrange
from tempfile import mkdtemp
from unittest import SkipTest

from tests.interop.drills.cluster import CHECKOUT, find_source
from tests.interop.storm.cluster import BACKENDS, StormCluster, require_tools
from tests.interop.storm.run import run_storm
from tests.interop.storm.schedule import JOBS

SIZES = 1, 3


def main() -> None:
    parser = ArgumentParser(prog="python -m tests.interop.storm", description=__doc__)
    parser.add_argument("server", nargs="?", default=CHECKOUT, help="a release's version, or a git revision")
    parser.add_argument("--seconds", type=int, required=True, help="for each size and backend")
    parser.add_argument("--members", type=int, nargs="+", choices=SIZES, default=SIZES)
    parser.add_argument("--backends", nargs="+", choices=BACKENDS, default=BACKENDS)
    parser.add_argument("--without", nargs="+", choices=JOBS, default=(), help="leave out these jobs")
    parser.add_argument("--seed", type=int, default=randrange(1_000_000), help="by default, a random one")
    arguments = parser.parse_args()
    jobs = {name: job for name, job in JOBS.items() if name not in arguments.without}
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the members are killed too
    directory = Path(mkdtemp(prefix="storm-"))
    try:
        for backend in arguments.backends:
            require_tools(backend)
        source = find_source(arguments.server, directory / "source")
    except SkipTest as error:
        shutil.rmtree(directory)
        parser.error(str(error))
    print(f"The members' logs and data are in {directory}, which is removed if the storm passes.")
    for size, backend in product(arguments.members, arguments.backends):
        print(f"--members={size} --backends={backend} --seed={arguments.seed}", flush=True)
        with closing(StormCluster(directory / f"{size}-{backend}", size, backend, source)) as cluster:
            report = run_storm(cluster, arguments.seconds, arguments.seed, jobs)
        for line in report.summary:
            print(f"  {line}", flush=True)
        if report.problems:
            sys.exit("\n".join(["The storm failed:", *report.problems]))
    shutil.rmtree(directory)
    print("The storm passed.")


if __name__ == "__main__":
    main()
