"""Check that nothing grows in three members under constant writes, even while their backup target fails."""

import shutil
import signal
import sys
from argparse import ArgumentParser
from contextlib import ExitStack
from pathlib import Path
from tempfile import mkdtemp

from tests.interop.drills.cluster import CHECKOUT, find_source
from tests.interop.soak.cluster import MeasuredCluster
from tests.interop.soak.schedule import Soak

MINUTES_MIN = 2
"""A shorter outage has too few retries to show their cost."""


def main() -> None:
    parser = ArgumentParser(prog="python -m tests.interop.soak", description=__doc__)
    parser.add_argument("server", nargs="?", default=CHECKOUT, help="a release's version, or a git revision")
    parser.add_argument("--minutes", type=int, required=True)
    arguments = parser.parse_args()
    if arguments.minutes < MINUTES_MIN:
        parser.error(f"--minutes must be at least {MINUTES_MIN}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the members are killed too
    directory = Path(mkdtemp(prefix="soak-"))
    print(f"The members' logs and data are in {directory}, which is removed if the soak passes.", flush=True)
    cluster = MeasuredCluster(directory / "cluster", find_source(arguments.server, directory / "source"))
    with ExitStack() as stack:
        for name in cluster.servers:
            stack.callback(cluster.kill, name)
        cluster.bootstrap()
        cluster.wait_for_backups()
        channels = [stack.enter_context(cluster.open_channel(name)) for name in cluster.live]
        failures = Soak(cluster, channels, arguments.minutes).run()
    if failures:
        sys.exit("\n".join(["The soak failed:", *failures]))
    shutil.rmtree(directory)
    print("The soak passed.")


if __name__ == "__main__":
    main()
