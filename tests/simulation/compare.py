"""
Check that a refactoring changes nothing that the cluster simulation can see.

Each seed runs on this checkout and on a git revision. Their transcripts must be equal, together with every
packet between members and every logged event. Only the loggers' names may differ: they follow the modules.
"""

import argparse
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import zip_longest
from os import cpu_count
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.interop.fork_server import ROOT
from tests.interop.releases import unpack_release

SEED_COUNTS = {(): 30, ("--drills",): 10, ("--auto",): 10}
"""How many seeds run with each set of options."""
LINES_MAX = 1_000_000
PROGRAM = """
import random, sys
from zlib import crc32
from twisted.logger import formatEvent, globalLogPublisher
from twistedetcd.testing import simulate
from twistedetcd.testing.network import SimulatedNetwork
from twistedetcd.testing.simulation import transcript

def print_and_send(network, packet, send=SimulatedNetwork.send):
    print("sent:", network.clock.seconds(), packet.sender, packet.to, packet.kind, crc32(packet.body))
    return send(network, packet)

# The simulated operator runs the real offline commands, which draw the name of a restored history.
random.SystemRandom = lambda generator=random.Random(0): generator
SimulatedNetwork.send = print_and_send
transcript.TRANSCRIPT_LINES_MAX = None
globalLogPublisher.addObserver(lambda event: print("logged:", formatEvent(event)))
simulate.main(sys.argv[1:])
"""


def transcript_of(tree, arguments):
    """Return the lines that one simulation prints, with the code in ``tree``."""
    command = [sys.executable, "-c", PROGRAM, f"--lines={LINES_MAX}", *arguments]
    lines = subprocess.run(
        command, cwd=tree, stdout=subprocess.PIPE, text=True, check=True
    ).stdout.splitlines()
    assert len(lines) < LINES_MAX, "the transcript was cut: use fewer --seconds"
    return lines


def first_difference(before, after):
    """Describe the first line in which two transcripts differ; return an empty string if none does."""
    for number, (old, new) in enumerate(zip_longest(before, after, fillvalue="(end)"), 1):
        if old != new:
            return f"line {number} differs\n  before: {old}\n  after:  {new}"
    return ""


def main(arguments=None):
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.compare", description=__doc__)
    parser.add_argument("revision", help="the git revision to compare with, such as HEAD")
    parser.add_argument("--seconds", default="20", help="seconds of fault injection (default: 20)")
    parser.add_argument("--jobs", type=int, default=cpu_count(), help="seeds to run in parallel")
    options = parser.parse_args(arguments)
    runs = [
        [f"--seed={seed}", f"--seconds={options.seconds}", *extra]
        for extra, count in SEED_COUNTS.items()
        for seed in range(1, count + 1)
    ]
    with TemporaryDirectory() as directory, ThreadPoolExecutor(options.jobs) as pool:
        old_tree = unpack_release(Path(directory, "old"), options.revision)

        def compare(run):
            before = transcript_of(old_tree, run)
            difference = first_difference(before, transcript_of(ROOT, run))
            print(*run, difference or f"has the same {len(before)} lines", flush=True)
            return bool(difference)

        different_count = sum(pool.map(compare, runs))
    print(f"{len(runs) - different_count} transcripts are the same, {different_count} differ")
    return int(different_count > 0)


if __name__ == "__main__":
    sys.exit(main())
