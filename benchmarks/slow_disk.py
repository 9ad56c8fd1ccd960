"""
Measure reads and lease renewals beside writers on a slow disk: ``python -m benchmarks.slow_disk``.

``strace`` delays the servers' fsyncs. ``h2load`` keeps puts in flight, while one client for each kind of
request calls the leader with short pauses.
"""

import argparse
import os
import shutil
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import NamedTuple

from benchmarks.client import messages
from benchmarks.client.blocking import Client
from benchmarks.client.codec import CallError
from benchmarks.client.messages import GRANT, KEEP_ALIVE, PUT, RANGE
from benchmarks.harness.processes import BenchError, ChildProcesses
from benchmarks.harness.programs import Program, etcd_program, find_etcds, our_program, with_distinct_names
from benchmarks.harness.servers import SERVER_ERRORS, Server, start, start_cluster
from twistedetcd.pb.rpc_pb2 import RangeRequest
from twistedetcd.protocols.grpc.calls import message_prefix

WRITERS = 8
PAUSE_SECONDS = 0.002
WARM_UP_SECONDS = 2.0
STALL_WARM_UP_SECONDS = 6.0  # long enough to include the first stall of every member
KEY, LEASE = b"key", 1
DISKS = {
    "1ms": "delay_exit=1000",
    "3ms": "delay_exit=3000",
    "10ms": "delay_exit=10000",
    "stalls": "delay_exit=1000000:when=300+300",  # strace counts the calls of each thread
}
PROBES = {
    "Serializable get": (RANGE, RangeRequest(key=KEY, serializable=True).SerializeToString()),
    "Linearizable get": (RANGE, RangeRequest(key=KEY).SerializeToString()),
    "Lease renewal": (KEEP_ALIVE, messages.renew(LEASE)),
}


class Latency(NamedTuple):
    """What the client of one probe saw."""

    median_ms: float
    worst_ms: float
    failed_count: int

    def __str__(self) -> str:
        failures = f" ({self.failed_count} failed)" if self.failed_count else ""
        return f"{self.median_ms:.2f}; {self.worst_ms:,.0f}{failures}"


class Outcome(NamedTuple):
    """The figures of one server. ``latencies`` has the order of `PROBES`."""

    puts_per_second: float
    has_new_leader: bool
    latencies: list[Latency]


def slowed(program: Program, disk: str) -> Program:
    """Return a program whose fsyncs are delayed. With ``-D`` the server, not strace, is the child process."""
    strace = ["strace", "-D", "-f", "--seccomp-bpf", "-qq", "-o", os.devnull, "-e", "signal=none"]
    strace += ["-e", "trace=fsync,fdatasync", "-e", f"inject=fsync,fdatasync:{DISKS[disk]}"]
    return replace(program, argv=lambda member_config: [*strace, *program.argv(member_config)])


def _probe(port: int, end: float, probe: tuple[bytes, bytes]) -> Latency:
    """Repeat a request until ``end``."""
    times: list[float] = []
    failed = 0
    with closing(Client(port)) as client:
        while (started := time.monotonic()) < end or not times:
            try:
                client.call(probe[0], probe[1])
            except CallError:
                failed += 1
            times.append(1000 * (time.monotonic() - started))
            time.sleep(PAUSE_SECONDS)
    return Latency(median(times), max(times), failed)


def _revision(server: Server) -> int:
    """Return the store revision without waiting for the disk."""
    path, request = PROBES["Serializable get"]
    return messages.revision_of(server.client.call(path, request))


def measure(program: Program, members: int, warm_up: float, seconds: float) -> Outcome:
    """Run the writers and the probes on a new member or cluster."""
    with TemporaryDirectory(prefix="twistedetcd-bench-") as name, ChildProcesses() as children:
        server = (start if members == 1 else start_cluster)(children, program, Path(name))
        server.client.call(GRANT, messages.grant(LEASE))
        body, put = Path(name, "body"), messages.put(KEY)
        body.write_bytes(message_prefix(len(put)) + put)
        load = ["h2load", "-D", "1h", "-c", str(WRITERS), "-H", "content-type: application/grpc"]
        children.spawn([*load, "-H", "te: trailers", "-d", str(body), server.url(PUT.decode())])
        time.sleep(warm_up)
        revision, started = _revision(server), time.monotonic()
        with ThreadPoolExecutor(len(PROBES)) as threads:
            latencies = list(threads.map(partial(_probe, server.port, started + seconds), PROBES.values()))
        rate = (_revision(server) - revision) / (time.monotonic() - started)
        return Outcome(rate, server.leader_term() is None, latencies)


def main() -> None:
    """Print a table for twistedetcd and the programs in the ``ETCD`` environment variable."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.slow_disk", description=__doc__)
    parser.add_argument("--disks", nargs="+", choices=DISKS, default=DISKS, help="fsync delays (all)")
    parser.add_argument("--seconds", type=float, default=4.0, help="duration of each measurement (4)")
    options = parser.parse_args()
    if shutil.which("h2load") is None:
        raise BenchError("h2load was not found: install the Debian package nghttp2-client.")
    programs = with_distinct_names([our_program(""), *map(etcd_program, find_etcds(os.environ))])
    print("Latencies are median; worst, in ms.\n")
    print(f"| Members | fsync | Server | Puts/s | {' | '.join(PROBES)} |\n|--:|---|---|--:|--:|--:|--:|")
    for members, disk, program in product((1, 3), options.disks, programs):
        warm_up = STALL_WARM_UP_SECONDS if disk == "stalls" else WARM_UP_SECONDS
        outcome = measure(slowed(program, disk), members, warm_up, options.seconds)
        rate = f"{outcome.puts_per_second:,.0f}" + (" (new leader)" if outcome.has_new_leader else "")
        cells = [rate, *map(str, outcome.latencies)]
        print(f"| {members} | {disk} | {program.name} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    try:
        main()
    except (BenchError, *SERVER_ERRORS) as error:
        sys.exit(f"The benchmark was aborted: {error}")
