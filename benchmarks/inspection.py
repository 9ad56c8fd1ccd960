"""``python -m benchmarks.inspection``: time browsing, ``du``, ``top`` and ``revert`` on a large store."""

import argparse
import os
import shlex
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.request import urlopen

from benchmarks.harness.processes import BenchError, ChildProcesses, memory_mib
from benchmarks.harness.programs import our_program
from benchmarks.harness.reactor_timer import FILE_VARIABLE
from benchmarks.harness.servers import Server, start
from twistedetcd import sync
from twistedetcd.client.txn import prefix, put

PREFIXES = 10
PUTS_PER_TXN = 100
VALUE = bytes(256)
CLIENTS = 10_000


def longest_iteration_ms(server: Server, timings_file: Path) -> float:
    """Return the longest reactor iteration since the previous call."""
    timings_file.unlink(missing_ok=True)
    os.kill(server.pid, signal.SIGUSR2)
    while not timings_file.exists():
        server.revision()
    return 1000 * float(timings_file.read_text().split()[0])


def many_clients(server: Server) -> None:
    """Send the server one request from each of `CLIENTS` loopback addresses."""
    for number in range(CLIENTS):
        source = f"127.1.{number // 250}.{number % 250 + 1}"
        with socket.create_connection(("127.0.0.1", server.port), 10, (source, 0)) as connection:
            connection.sendall(b"POST /v3/maintenance/status HTTP/1.0\r\nContent-Length: 2\r\n\r\n{}")
            connection.recv(4096)


def run(server: Server, client: sync.Client, timings_file: Path, keys: int) -> None:
    """Fill the store, then print a table row for each operation."""

    def measure(name: str, operation: Callable[..., object], *arguments: object) -> None:
        cpu = server.settle()
        longest_iteration_ms(server, timings_file)
        heap, started = memory_mib(server.pid, "RssAnon"), time.monotonic()
        operation(*arguments)
        seconds, turn = time.monotonic() - started, longest_iteration_ms(server, timings_file)
        cpu, growth = server.cpu_seconds() - cpu, memory_mib(server.pid, "RssAnon") - heap
        print(
            f"| {name} | {seconds:.2f} | {cpu:.2f} | {turn:.0f} | {growth:+.0f} |",
            flush=True,
        )

    def ctl(line: str) -> None:
        command = [str(Path(sys.executable).with_name("twistedetcdctl")), f"--endpoints={server.url('')}"]
        subprocess.run([*command, *line.split()], check=True, stdout=subprocess.DEVNULL)

    def first_page() -> None:
        for method, body in (("browse", b"{}"), ("changes", b'{"is_prefix":true,"limit":15}')):
            with urlopen(server.url(f"/v3/inspect/{method}"), body) as response:
                response.read()

    for first in range(0, keys, PUTS_PER_TXN):
        numbers = range(first, min(keys, first + PUTS_PER_TXN))
        client.txn([], [put(f"/p{number % PREFIXES}/{number:09}", VALUE) for number in numbers])
    revision = server.revision()
    print(
        "| Operation | Seconds | Server CPU, s | Longest turn, ms | Heap growth, MiB |\n|---|--:|--:|--:|--:|"
    )
    measure("The console's first page of keys and history", first_page)
    measure("`du`", ctl, "du")
    measure("`history` of one key", ctl, "history /p0/000000000")
    deleted = client.delete(*prefix("/p0/"))
    measure(f"`revert` of {deleted:,} deleted keys", ctl, f"revert /p0/ --prefix --to {revision} --yes")
    if client.range(*prefix("/p0/"), limit=1).count != deleted:
        raise BenchError("revert did not restore all keys")
    measure(f"A request from each of {CLIENTS:,} addresses", many_clients, server)
    measure("`top` after that", ctl, "top")


def main() -> None:
    """Run the benchmark on a new member."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000, help="number of keys; a tenth is reverted")
    keys = parser.parse_args().keys
    with TemporaryDirectory() as directory, ChildProcesses() as children:
        timings_file = Path(directory, "turns")
        program = our_program(
            f"{shlex.quote(sys.executable)} -m benchmarks.harness.reactor_timer",
            {FILE_VARIABLE: str(timings_file)},
        )
        server = start(children, program, Path(directory))
        with sync.connect(server.url(""), call_seconds=60) as client:
            run(server, client, timings_file, keys)


if __name__ == "__main__":
    main()
