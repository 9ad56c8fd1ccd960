"""
``python -m benchmarks.verification``: measure what the background checksum verification adds to put latency.

One member verifies its store without a break, and another never does.  Rounds alternate between them.
"""

import argparse
import shlex
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from statistics import median, quantiles
from tempfile import TemporaryDirectory

from benchmarks.client import messages
from benchmarks.client.blocking import Client
from benchmarks.harness.processes import BenchError, ChildProcesses
from benchmarks.harness.programs import our_program
from benchmarks.harness.servers import SERVER_ERRORS, Server, start

CLIENT_COUNTS = (1, 8)
ROUND_SECONDS = 1.0
SCAN_SECONDS_MAX = 600.0


def _put_until(port: int, end: float, client_number: int) -> list[float]:
    request, latencies = messages.put(messages.key(client_number)), []
    with closing(Client(port)) as client:
        while (started := time.perf_counter()) < end:
            client.call(messages.PUT, request)
            latencies.append(time.perf_counter() - started)
    return latencies


def measure_round(server: Server, clients: int) -> list[float]:
    """Return the latencies of one round, in seconds."""
    put = partial(_put_until, server.port, time.perf_counter() + ROUND_SECONDS)
    with ThreadPoolExecutor(clients) as threads:
        return [latency for latencies in threads.map(put, range(clients)) for latency in latencies]


def _p99(latencies: list[float]) -> float:
    return quantiles(latencies, n=100)[-1]


def compare(plain: Server, verifying: Server, clients: int, rounds: int) -> str:
    """Return a table row.  The change is the median over pairs of rounds, which resists a noisy moment."""
    pairs = []
    for number in range(rounds):
        order = (plain, verifying) if number % 2 else (verifying, plain)
        measured = {server: measure_round(server, clients) for server in order}
        pairs.append((measured[plain], measured[verifying]))
    cells = [str(clients)]
    for statistic in (median, _p99):
        values = [(statistic(off), statistic(on)) for off, on in pairs]
        cells += [f"{1000 * median(pair[side] for pair in values):.2f}" for side in (0, 1)]
        cells.append(f"{median(on / off for off, on in values) - 1:+.1%}")
    return f"| {' | '.join(cells)} |"


def wait_for_scan(server: Server) -> None:
    """Raise `BenchError` unless the member completes another scan, which shows that it has been verifying."""
    marker, deadline = "verified the store", time.monotonic() + SCAN_SECONDS_MAX
    before = server.log.read_text().count(marker)
    while (text := server.log.read_text()).count(marker) == before:
        if time.monotonic() > deadline or "is damaged" in text:
            raise BenchError("The member did not verify its store.")
        time.sleep(0.5)
    print(f"\n{[line for line in text.splitlines() if marker in line][-1]}")


def main() -> None:
    """Print the median and the 99th percentile of put latency, without and with verification."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.verification", description=__doc__)
    parser.add_argument("--keys", type=int, default=100_000, help="keys in each store (100000)")
    parser.add_argument("--rounds", type=int, default=20, help="rounds of one second for each member (20)")
    options = parser.parse_args()
    with TemporaryDirectory(prefix="twistedetcd-bench-") as name, ChildProcesses() as children:
        servers = []
        for interval in ("off", "100ms"):
            command = [
                str(Path(sys.executable).with_name("twistedetcd")),
                f"--checksum-verify-interval={interval}",
            ]
            servers.append(start(children, our_program(shlex.join(command)), Path(name, interval)))
            servers[-1].load(options.keys)
        plain, verifying = servers
        print("| Clients | Median, ms | Verifying | Change | p99, ms | Verifying | Change |")
        print("|--:" * 7 + "|")
        for clients in CLIENT_COUNTS:
            print(compare(plain, verifying, clients, options.rounds), flush=True)
        wait_for_scan(verifying)


if __name__ == "__main__":
    try:
        main()
    except (BenchError, *SERVER_ERRORS) as error:
        sys.exit(f"The benchmark was aborted: {error}")
