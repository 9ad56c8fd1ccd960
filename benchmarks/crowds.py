"""
Measure what a crowd of clients does to the leader of three members: ``python -m benchmarks.crowds``.

While the crowd acts, a bystander puts a key at short intervals. Every case gets a new cluster.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import resource
import sys
import time
from base64 import b64encode
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from threading import Event
from typing import NamedTuple

from benchmarks.client import messages
from benchmarks.client.blocking import Client
from benchmarks.client.codec import CallError
from benchmarks.client.messages import FIRST_KEY, PUT, RANGE, RANGE_END, STATUS, TXN
from benchmarks.client.watchers import WATCH
from benchmarks.harness.certificate import make_certificate
from benchmarks.harness.processes import BenchError, ChildProcesses
from benchmarks.harness.programs import Program, etcd_program, find_etcds, our_program, with_distinct_names
from benchmarks.harness.servers import SERVER_ERRORS, Server, start_cluster
from twistedetcd.pb.queues import candidate_key, create_revision_equals, first_candidate_request
from twistedetcd.pb.rpc_pb2 import RangeRequest, TxnRequest, WatchRequest

LISTED_KEYS = 1000
TXN_PUTS = 100
VALUE = bytes(100)
WATCHES_PER_BATCH = 500  # so many requests fit a stream's window
PAUSE_SECONDS = 0.02
AFTERMATH_SECONDS = 1.0  # for work that outlasts the crowd's calls

Action = Callable[[], None]


def _prepare_calls(server: Server, cleanup: ExitStack, path: bytes, requests: Sequence[bytes]) -> Action:
    clients = []
    for _ in requests:
        clients.append(cleanup.enter_context(closing(server.connect())))
        clients[-1].call(STATUS, b"")

    def call_together() -> None:
        calls = [client.stream(path, request) for client, request in zip(clients, requests, strict=True)]
        for call in calls:
            list(call)

    return call_together


def _prepare_lists(server: Server, cleanup: ExitStack, size: int, keys_only: bool = False) -> Action:
    server.load(LISTED_KEYS, VALUE)
    request = RangeRequest(key=FIRST_KEY, range_end=RANGE_END, keys_only=keys_only)
    return _prepare_calls(server, cleanup, RANGE, [request.SerializeToString()] * size)


def _prepare_lock(server: Server, cleanup: ExitStack, size: int) -> Action:
    requests = []
    for number in range(size):
        key = candidate_key(b"lock", number)
        join = TxnRequest(compare=[create_revision_equals(key, 0)])
        join.success.add(request_put={"key": key})
        join.success.add(request_range=first_candidate_request(b"lock"))
        requests.append(join.SerializeToString())
    return _prepare_calls(server, cleanup, TXN, requests)


def _prepare_json_watches(server: Server, cleanup: ExitStack, size: int) -> Action:
    span = {"key": b64encode(FIRST_KEY).decode(), "range_end": b64encode(RANGE_END).decode()}
    streams = []
    for _ in range(size):
        connection = cleanup.enter_context(closing(HTTPConnection("127.0.0.1", server.port, timeout=60)))
        connection.request("POST", "/v3/watch", json.dumps({"create_request": span}))
        streams.append(connection.getresponse())
        streams[-1].readline()

    def write() -> None:
        server.client.call(TXN, messages.put_many(range(TXN_PUTS), VALUE))
        if any(stream.readline().count(b'"kv"') != TXN_PUTS for stream in streams):
            raise BenchError("a watch missed events")

    return write


def _prepare_stream(server: Server, cleanup: ExitStack, size: int) -> Action:
    client = cleanup.enter_context(closing(server.connect()))
    stream = client.stream(WATCH, b"", lasts=True)
    created_count = 0
    for count in range(1, size + 1):
        request = WatchRequest(create_request={"key": b"%d/" % count, "range_end": b"%d0" % count})
        client.send(stream, request.SerializeToString())
        if count % WATCHES_PER_BATCH == 0 or count == size:
            while created_count < count:
                created_count += len(stream.receive())
    return client.close


def _prepare_handshakes(server: Server, cleanup: ExitStack, size: int) -> Action:
    assert server.config.certificate is not None, "this case needs TLS"
    context = server.config.certificate.client_context()

    async def connect_together() -> None:
        attempts = [asyncio.open_connection("127.0.0.1", server.port, ssl=context) for _ in range(size)]
        for _, writer in await asyncio.gather(*attempts):
            writer.transport.abort()

    return lambda: asyncio.run(connect_together())


class Case(NamedTuple):
    """A crowd. ``prepare`` sets it up, and returns what it then does at once."""

    size: int
    title: str
    prepare: Callable[[Server, ExitStack, int], Action]
    uses_tls: bool = False


CASES = {
    "list": Case(3000, f"clients list {LISTED_KEYS:,} keys", _prepare_lists),
    "keys": Case(1000, "clients list them, keys only", partial(_prepare_lists, keys_only=True)),
    "lock": Case(2000, "clients join a lock", _prepare_lock),
    "json": Case(3000, f"JSON watches get a transaction of {TXN_PUTS} puts", _prepare_json_watches),
    "close": Case(50_000, "watches of one stream close", _prepare_stream),
    "tls": Case(1000, "clients connect with TLS", _prepare_handshakes, uses_tls=True),
}


class Outcome(NamedTuple):
    """What one crowd did to a cluster."""

    longest_put_seconds: float
    crowd_seconds: float
    was_disturbed: bool
    """Whether there was an election, or a call failed."""


def _put_until(client: Client, ended: Event) -> tuple[float, bool]:
    """Return the bystander's longest wait, and whether one of its puts failed."""
    longest_seconds, has_failed = 0.0, False
    while not ended.is_set():
        began = time.monotonic()
        try:
            client.call(PUT, messages.put(b"other"))
        except CallError:
            has_failed = True
        longest_seconds = max(longest_seconds, time.monotonic() - began)
        ended.wait(PAUSE_SECONDS)
    return longest_seconds, has_failed


def measure(program: Program, case: Case) -> Outcome:
    """Run one crowd on a new cluster."""
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(TemporaryDirectory(prefix="twistedetcd-bench-")))
        children = cleanup.enter_context(ChildProcesses())
        certificate = make_certificate(directory) if case.uses_tls else None
        server = start_cluster(children, program, directory, certificate)
        act = case.prepare(server, cleanup, case.size)
        term = server.leader_term()
        ended = Event()
        client = cleanup.enter_context(closing(server.connect()))
        bystander = cleanup.enter_context(ThreadPoolExecutor(1)).submit(_put_until, client, ended)
        cleanup.callback(ended.set)
        began, has_crowd_failed = time.monotonic(), False
        try:
            act()
        except CallError:
            has_crowd_failed = True
        crowd_seconds = time.monotonic() - began
        time.sleep(AFTERMATH_SECONDS)
        ended.set()
        longest_seconds, has_put_failed = bystander.result()
        had_election = term is None or server.leader_term() != term
        return Outcome(longest_seconds, crowd_seconds, had_election or has_crowd_failed or has_put_failed)


def main() -> None:
    """Print a table for twistedetcd and the programs in the ``ETCD`` environment variable."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.crowds", description=__doc__)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=CASES, help="crowds (all)")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each crowd (3)")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    _, descriptors_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors_max, descriptors_max))
    programs = with_distinct_names([our_program(""), *map(etcd_program, find_etcds(os.environ))])
    print(f"Cells give {' / '.join(program.name for program in programs)}. Times are medians.\n")
    print("| At once | Longest put, s | Whole crowd, s | Rounds with an election or a failed call |")
    print("|---|--:|--:|--:|")
    for case in map(CASES.__getitem__, options.cases):
        rounds = [[measure(program, case) for program in programs] for _ in range(options.rounds)]
        by_program = list(zip(*rounds, strict=True))
        puts = " / ".join(f"{median(one.longest_put_seconds for one in runs):.2f}" for runs in by_program)
        crowds = " / ".join(f"{median(one.crowd_seconds for one in runs):.1f}" for runs in by_program)
        disturbed = " / ".join(str(sum(one.was_disturbed for one in runs)) for runs in by_program)
        print(f"| {case.size:,} {case.title} | {puts} | {crowds} | {disturbed} |", flush=True)


if __name__ == "__main__":
    try:
        main()
    except (BenchError, *SERVER_ERRORS) as error:
        sys.exit(f"The benchmark was aborted: {error}")
