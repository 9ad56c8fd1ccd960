"""
Measure how a distant member catches up while the leader serves reads: ``python -m benchmarks.catch_up``.

It needs root. Two members are near each other, and the third restarts after missing 20 MB of writes.
The peers use mutual TLS.

The reported time includes the start of the process.
"""

import argparse
import os
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Event
from typing import NamedTuple

from benchmarks.client import messages
from benchmarks.client.messages import PUT, RANGE
from benchmarks.harness.linked_cluster import LinkedServer, start_linked_cluster
from benchmarks.harness.links import Link, Network
from benchmarks.harness.processes import BenchError, ChildProcesses
from benchmarks.harness.programs import Program, etcd_program, find_etcds, our_program, with_distinct_names
from benchmarks.harness.servers import SERVER_ERRORS

MISSED_BYTES = 20_000_000
VALUE_BYTES = 40_000  # the client needs a request to fit into HTTP/2's initial window
READ_PAUSE_SECONDS = 0.001
CATCH_UP_SECONDS_MAX = 180.0
POLL_SECONDS = 0.05
ROUND_TRIP_MS, RATE_MB = 50.0, 12.0


class CatchUp(NamedTuple):
    """
    What a member needed from its launch until it served a linearizable read.

    Attributes:
        seconds: The time, which includes the start of the process.
        received_bytes: What its links carried to it.
        log: Its own log and that of the leader.
    """

    seconds: float
    received_bytes: int
    log: str


def _read_until(stopped: Event, server: LinkedServer) -> None:
    with closing(server.connect()) as client:
        while not stopped.is_set():
            client.call(RANGE, messages.range_one(b"absent"))
            time.sleep(READ_PAUSE_SECONDS)


def measure(program: Program, link: Link, missed_bytes: int = MISSED_BYTES) -> CatchUp:
    """Let a member at the end of a link miss some writes, and restart it."""
    with (
        TemporaryDirectory(prefix="twistedetcd-bench-") as directory,
        closing(Network(3)) as network,
        ChildProcesses() as children,
        ThreadPoolExecutor(1) as threads,
    ):
        leader, near, far = start_linked_cluster(children, network, [program] * 3, Path(directory))
        with closing(leader.client), closing(near.client):
            far.stop()
            network.set_links([leader.host, near.host], [far.host], link)
            value = random.Random(0).randbytes(VALUE_BYTES)
            puts = [
                messages.put(messages.key(number), value) for number in range(missed_bytes // VALUE_BYTES)
            ]
            list(leader.client.call_each(PUT, puts))
            stopped, bytes_before = Event(), network.received_bytes(far.host)
            reading = threads.submit(_read_until, stopped, leader)
            try:
                far.launch()
                far.wait_until_ready(seconds_max=CATCH_UP_SECONDS_MAX, retry_seconds=POLL_SECONDS)
            finally:
                stopped.set()
            received_bytes = network.received_bytes(far.host) - bytes_before
            with closing(far.client):
                reading.result()
                if far.revision() != leader.revision():
                    raise BenchError(f"{far.name} served a read before it had caught up.")
        return CatchUp(far.start_seconds, received_bytes, far.log.read_text() + leader.log.read_text())


def main() -> None:
    """Print a table for both peer protocols, and for the programs in the ``ETCD`` environment variable."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.catch_up", description=__doc__)
    parser.add_argument("--round-trip", type=float, default=ROUND_TRIP_MS, help="of the link, in ms (50)")
    parser.add_argument("--rate", type=float, default=RATE_MB, help="of the link, in MB/s (12)")
    options = parser.parse_args()
    link = Link(options.round_trip / 1000, options.rate * 1e6)
    programs = {
        "twistedetcd": our_program(""),
        "twistedetcd, etcd's peer protocol": our_program("").with_flags("--peer-transport=rafthttp"),
        **{one.name: one for one in with_distinct_names(map(etcd_program, find_etcds(os.environ)))},
    }
    print(f"| Catching up on {MISSED_BYTES / 1e6:.0f} MB | Seconds | MB received |\n|---|--:|--:|")
    for name, program in programs.items():
        result = measure(program, link)
        print(f"| {name} | {result.seconds:.1f} | {result.received_bytes / 1e6:.0f} |", flush=True)


if __name__ == "__main__":
    try:
        main()
    except (BenchError, *SERVER_ERRORS) as error:
        sys.exit(f"The benchmark was aborted: {error}")
