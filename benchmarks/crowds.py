"""
Measure what a crowd of clients does to the leader of three members: ``python -m benchmarks.crowds``.

While the crowd acts, a bystander puts a key at short intervals. Every case gets a new cluster.

The TLS clients only complete a handshake, with elliptic-curve certificates. One Python process runs the whole
crowd, so its own time counts too.
"""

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
from math import inf
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from threading import Event
from typing import NamedTuple

from benchmarks.client import messages
from benchmarks.client.blocking import Client
from benchmarks.client.codec import CallError
from benchmarks.client.flood import Flood
from benchmarks.client.messages import FIRST_KEY, PUT, RANGE, RANGE_END, STATUS, TXN
from benchmarks.client.watchers import MARKER, WATCH, Watchers
from benchmarks.harness.certificate import make_certificate
from benchmarks.harness.processes import BenchError, ChildProcesses
from benchmarks.harness.programs import Program, etcd_program, find_etcds, our_program, with_distinct_names
from benchmarks.harness.servers import SERVER_ERRORS, Server, start_cluster
from twistedetcd.pb.queues import candidate_key, create_revision_equals, first_candidate_request
from twistedetcd.pb.rpc_pb2 import (
    AuthenticateRequest,
    AuthenticateResponse,
    AuthUserAddRequest,
    AuthUserGrantRoleRequest,
    RangeRequest,
    TxnRequest,
    WatchRequest,
)

LISTED_KEYS = 1000
TXN_PUTS = 100
VALUE = bytes(100)
WATCHES_PER_BATCH = 500  # so many requests fit a stream's window
PAUSE_SECONDS = 0.02
AFTERMATH_SECONDS = 1.0  # for work that outlasts the crowd's calls
BURST_PUTS = 2000
BURST_STREAMS = 500
AUTH = b"/etcdserverpb.Auth/"
LOGIN_TIMEOUT_SECONDS = 1
STORM_SECONDS = 10
STORM_WARM_UP_SECONDS = 3  # not counted, because the first logins find the queue empty
CAPACITY_CALLS = 1000  # in flight while the capacity is measured
CAPACITY_SECONDS = 2
FLOOD_FACTOR = 3
RECOVERY_SECONDS_MAX = 30
RECOVERED_FRACTION = 0.9

Action = Callable[[], float | None]
"""What a crowd does. It returns the figure that its `Case` names, if any."""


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


def _receive_events(watchers: Watchers, count: int) -> None:
    events = watchers.events()
    while count > 0:
        received_count, _ = next(events)
        count -= received_count


def _prepare_busy_prefix(server: Server, cleanup: ExitStack, size: int) -> Action:
    busy = cleanup.enter_context(closing(Watchers(server.port, [[[FIRST_KEY]]] * size, range_end=RANGE_END)))
    quiet = cleanup.enter_context(closing(Watchers(server.port, [[[b"quiet"]]])))
    reader = cleanup.enter_context(ThreadPoolExecutor(1))
    writer = cleanup.enter_context(closing(server.connect()))
    puts = [messages.put(messages.key(number), MARKER + VALUE) for number in range(BURST_PUTS)]

    def measure_lag_after_burst() -> float:
        reading = reader.submit(_receive_events, busy, size * BURST_PUTS)
        list(writer.call_each(PUT, puts, BURST_STREAMS))
        began = time.monotonic()
        writer.call(PUT, messages.put(b"quiet", MARKER))
        _receive_events(quiet, 1)
        lag_seconds = time.monotonic() - began
        reading.result()
        return lag_seconds

    return measure_lag_after_burst


def _prepare_logins(server: Server, cleanup: ExitStack, logins_per_second: int) -> Action:
    root = server.client
    root.call(AUTH + b"UserAdd", AuthUserAddRequest(name="root", password="secret").SerializeToString())
    root.call(AUTH + b"UserGrantRole", AuthUserGrantRoleRequest(user="root", role="root").SerializeToString())
    root.call(AUTH + b"AuthEnable", b"")
    request = AuthenticateRequest(name="root", password="secret").SerializeToString()
    token = AuthenticateResponse.FromString(root.call(AUTH + b"Authenticate", request)).token
    root.metadata = [(b"token", token.encode())]
    threads = cleanup.enter_context(ThreadPoolExecutor(logins_per_second * STORM_SECONDS))

    def logs_in_on_time() -> bool:
        deadline = time.monotonic() + LOGIN_TIMEOUT_SECONDS
        try:
            with closing(Client(server.port, LOGIN_TIMEOUT_SECONDS)) as client:
                client.metadata = [(b"grpc-timeout", b"%dS" % LOGIN_TIMEOUT_SECONDS)]
                client.call(AUTH + b"Authenticate", request)
        except CallError, TimeoutError:
            return False
        return time.monotonic() < deadline

    def measure_login_rate() -> float:
        began = time.monotonic()
        logins = []
        for number in range(logins_per_second * STORM_SECONDS):
            time.sleep(max(0, began + number / logins_per_second - time.monotonic()))
            logins.append(threads.submit(logs_in_on_time))
        successes = [login.result() for login in logins]
        counted = successes[logins_per_second * STORM_WARM_UP_SECONDS :]
        return sum(counted) / (STORM_SECONDS - STORM_WARM_UP_SECONDS)

    return measure_login_rate


def _prepare_flood(server: Server, cleanup: ExitStack, connection_count: int) -> Action:
    flood = cleanup.enter_context(closing(Flood(server.port, connection_count)))
    capacity = flood.keep_in_flight(CAPACITY_CALLS, CAPACITY_SECONDS)

    def measure_recovery() -> float:
        flood.offer(FLOOD_FACTOR * capacity, STORM_SECONDS)
        for seconds in range(RECOVERY_SECONDS_MAX):
            if flood.offer(capacity / 2, 1) >= RECOVERED_FRACTION * capacity / 2:
                return seconds
        return inf

    return measure_recovery


class Case(NamedTuple):
    """A crowd. ``prepare`` sets it up, and returns what it then does at once."""

    size: int
    title: str
    prepare: Callable[[Server, ExitStack, int], Action]
    uses_tls: bool = False
    figure_title: str = ""


_FLOOD = Case(
    8,
    f"connections send {FLOOD_FACTOR} times the capacity in writes for {STORM_SECONDS} s",
    _prepare_flood,
    figure_title=f"Until half the capacity is served again, s (inf: over {RECOVERY_SECONDS_MAX})",
)
CASES = {
    "list": Case(3000, f"clients list {LISTED_KEYS:,} keys", _prepare_lists),
    "keys": Case(1000, "clients list them, keys only", partial(_prepare_lists, keys_only=True)),
    "lock": Case(2000, "clients join a lock", _prepare_lock),
    "json": Case(3000, f"JSON watches get a transaction of {TXN_PUTS} puts", _prepare_json_watches),
    "close": Case(50_000, "watches of one stream close", _prepare_stream),
    "tls": Case(1000, "clients connect with TLS", _prepare_handshakes, uses_tls=True),
    "busy": Case(
        1000,
        f"watchers of a prefix get {BURST_PUTS:,} puts",
        _prepare_busy_prefix,
        figure_title="Lag of an unrelated watch after the puts, s",
    ),
    "login": Case(
        60,
        f"logins per second for {STORM_SECONDS} s",
        _prepare_logins,
        figure_title=f"Logins per second that succeed within {LOGIN_TIMEOUT_SECONDS} s",
    ),
    "flood8": _FLOOD,
    "flood200": _FLOOD._replace(size=200),
}


class Outcome(NamedTuple):
    """What one crowd did to a cluster."""

    longest_put_seconds: float
    crowd_seconds: float
    """Infinite if one of the crowd's calls failed, because the rest of the crowd is then not awaited."""
    was_disturbed: bool
    """Whether there was an election, or a call failed that was not part of a flood of logins or writes."""
    figure: float | None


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


def allow_many_connections() -> None:
    """Raise this process's limit on open files as far as it may."""
    _, descriptors_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors_max, descriptors_max))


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
        client.metadata = server.client.metadata
        bystander = cleanup.enter_context(ThreadPoolExecutor(1)).submit(_put_until, client, ended)
        cleanup.callback(ended.set)
        began, has_crowd_failed = time.monotonic(), False
        figure = None
        try:
            figure = act()
        except CallError:
            has_crowd_failed = True
        crowd_seconds = inf if has_crowd_failed else time.monotonic() - began
        time.sleep(AFTERMATH_SECONDS)
        ended.set()
        longest_seconds, has_put_failed = bystander.result()
        had_election = term is None or server.leader_term() != term
        was_disturbed = had_election or has_crowd_failed or has_put_failed
        return Outcome(longest_seconds, crowd_seconds, was_disturbed, figure)


def _format_figure(runs: Sequence[Outcome]) -> str:
    figures = [one.figure for one in runs if one.figure is not None]
    return f"{median(figures):.2f}" if figures else "failed"


def main() -> None:
    """Print a table for twistedetcd and the programs in the ``ETCD`` environment variable."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.crowds", description=__doc__)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=CASES, help="crowds (all)")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each crowd (3)")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    allow_many_connections()
    programs = with_distinct_names([our_program(""), *map(etcd_program, find_etcds(os.environ))])
    print(f"Cells give {' / '.join(program.name for program in programs)}. Times are medians.\n")
    print("| At once | Longest put, s | Whole crowd, s | Rounds with an election or a failed call |")
    print("|---|--:|--:|--:|")
    figure_rows = []
    for case in map(CASES.__getitem__, options.cases):
        rounds = [[measure(program, case) for program in programs] for _ in range(options.rounds)]
        by_program = list(zip(*rounds, strict=True))
        puts = " / ".join(f"{median(one.longest_put_seconds for one in runs):.2f}" for runs in by_program)
        crowds = " / ".join(f"{median(one.crowd_seconds for one in runs):.1f}" for runs in by_program)
        disturbed = " / ".join(str(sum(one.was_disturbed for one in runs)) for runs in by_program)
        print(f"| {case.size:,} {case.title} | {puts} | {crowds} | {disturbed} |", flush=True)
        if case.figure_title:
            figures = " / ".join(map(_format_figure, by_program))
            figure_rows.append(f"| {case.size:,} {case.title} | {case.figure_title} | {figures} |")
    if figure_rows:
        print("\n| Load | Measure | Result |", "|---|---|--:|", *figure_rows, sep="\n")


if __name__ == "__main__":
    try:
        main()
    except (BenchError, *SERVER_ERRORS) as error:
        sys.exit(f"The benchmark was aborted: {error}")
