"""
Three members with mutual TLS and few clients, as in production. CPU time is the sum of the members'.

A managed cluster also manages its membership and backs up to a directory. etcd has neither feature, and runs
as it does in the plain rows.

kube-apiserver has all three endpoints and its default watch cache.
"""

from __future__ import annotations

import json
import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import mean, median
from tempfile import TemporaryDirectory

from benchmarks.client import messages
from benchmarks.client.apiserver import APIConnection, start_apiserver
from benchmarks.client.watchers import MARKER, Watchers
from benchmarks.harness import counting_member
from benchmarks.harness.counting_member import Counts, counts_path
from benchmarks.harness.processes import (
    BenchError,
    ChildProcesses,
    exact_cpu_seconds,
    memory_mib,
    wakeup_count,
)
from benchmarks.harness.programs import Program, flags
from benchmarks.harness.servers import READY_SECONDS_MAX, Server, find_leader
from benchmarks.harness.session import Group, Session
from benchmarks.results import Row
from benchmarks.workloads.apiserver import (
    NODES,
    PODS,
    WRITERS,
    pod_manifest,
    send_heartbeats,
    share_among_writers,
)

KEYS_PER_WRITE = 200  # of --keys
STEADY_RATE = 50  # the heartbeats of 500 nodes
RENEWAL_RATE = 100  # a thousand clients, each with a TTL of 30 s
LEASE_ID = 1
COUNTED_PUTS = 100
POLL_SECONDS = 0.005
KEY = b"followed"
PUT_REQUEST = messages.put(KEY, MARKER + messages.VALUE[len(MARKER) :])

FOLLOWER_ROWS = [
    Row(f"three-follower-{name}-{figure}", f"Three members: one client's {title} through a follower", unit)
    for name, title in (("put", "put"), ("get", "get"), ("watch", "put and its watch event"))
    for figure, unit in (("cpu", "CPU µs"), ("latency", "median µs"))
]
RENEWAL_ROWS = [
    Row(f"three-{role}-renewal-{figure}", f"Three members: {RENEWAL_RATE} renewals/s through {member}", unit)
    for role, member in (("leader", "the leader"), ("follower", "a follower"))
    for figure, unit in (("cpu", "CPU µs"), ("latency", "median µs"))
]
COUNT_ROWS = [
    Row(f"three-count-{name}-{count}", f"Three managed members: {title}", f"{unit} {per}")
    for name, title, per in (("idle", "idle", "per second"), ("put", "a put through a follower", "per put"))
    for count, unit in zip(Counts._fields, ("raft messages", "reactor turns", "Python calls"), strict=True)
]


def _apiserver_rows(prefix: str, cluster: str) -> list[Row]:
    served = f"{cluster} under kube-apiserver"
    return [
        Row(f"{prefix}-create", f"{served}: creating a pod, {WRITERS} writers", "CPU µs"),
        Row(f"{prefix}-heartbeat", f"{served}: a heartbeat, {WRITERS} writers", "CPU µs"),
        Row(f"{prefix}-steady", f"{served}: a heartbeat, {STEADY_RATE} per second", "CPU µs"),
        Row(f"{prefix}-idle", f"{served}: idle", "% of a core"),
        Row(f"{prefix}-heap", f"{served}: a member's heap", "MiB"),
        Row(f"{prefix}-wakeups", f"{cluster} without clients: a member's wake-ups", "per second"),
    ]


def _wait_until(is_done: Callable[[], bool], problem: str) -> None:
    deadline = time.monotonic() + READY_SECONDS_MAX
    while not is_done():
        if time.monotonic() > deadline:
            raise BenchError(problem)
        time.sleep(POLL_SECONDS)


@contextmanager
def _cluster(session: Session, program: Program, is_managed: bool) -> Iterator[list[Server]]:
    """Yield the members of a new cluster, leader first. An election meanwhile invalidates the round."""
    with TemporaryDirectory(dir=session.directory) as backups:
        has_backups = is_managed and not program.is_etcd
        if has_backups:
            program = program.with_flags(
                "--initial-cluster-state=auto",
                "--initial-cluster-token=benchmark",
                f"--backup-to={backups}",
                "--restore-if-empty",
            )
        with session.servers([program], tls=True, client_auth=True, cluster=True) as [server]:
            if has_backups:
                _wait_until(lambda: any(Path(backups).rglob("*.db")), "the members made no backup")
            leader = find_leader(server)
            term = leader.leader_term()
            yield [leader, *leader.peers]
            if leader.leader_term() != term:
                raise BenchError("the leader changed")


def _cpu_seconds_of(members: list[Server], work: Callable[[], object]) -> float:
    pids = [member.pid for member in members]
    before = exact_cpu_seconds(*pids)
    work()
    return exact_cpu_seconds(*pids) - before


def _wakeups_per_second(members: list[Server], seconds: float) -> float:
    pids = [member.pid for member in members]
    members[0].settle()
    before = wakeup_count(*pids)
    time.sleep(seconds)
    return (wakeup_count(*pids) - before) / seconds / len(members)


def _measure_apiserver(session: Session, writes: int, is_managed: bool, program: Program) -> list[float]:
    seconds = session.options.seconds
    per_node, steady_count = max(2, writes // NODES), max(2, round(STEADY_RATE * seconds))
    with _cluster(session, program, is_managed) as members, ChildProcesses() as children:
        certificate = members[0].config.certificate
        assert certificate is not None
        port = start_apiserver(children, members[0], certificate, caches_pods=True)
        connect, cost_of = partial(APIConnection, port, certificate), partial(_cpu_seconds_of, members)

        def create(connection: APIConnection, number: int) -> None:
            connection.call("POST", PODS, pod_manifest(number))

        def beat_steadily() -> None:
            with closing(connect()) as connection:
                send_heartbeats(steady_count, connection, NODES, 1 / STEADY_RATE)

        beat = partial(share_among_writers, connect, partial(send_heartbeats, per_node), range(NODES))
        members[0].settle()
        figures = [
            1e6 * cost_of(partial(share_among_writers, connect, create, range(writes))) / writes,
            1e6 * cost_of(beat) / (NODES * per_node),
            1e6 * cost_of(beat_steadily) / steady_count,
        ]
        members[0].settle()
        figures.append(100 * cost_of(partial(time.sleep, seconds)) / seconds)
        figures.append(mean(memory_mib(member.pid, "RssAnon") for member in members))
        children.kill_all()
        return [*figures, _wakeups_per_second(members, seconds)]


def _repeat(
    members: list[Server], request: Callable[[], float], seconds: float, interval_seconds: float = 0.0
) -> list[float]:
    """Repeat a request that returns when it was served; return its CPU time and median latency in µs."""
    latencies: list[float] = []

    def work() -> None:
        end = time.perf_counter() + seconds
        while (started := time.perf_counter()) < end or not latencies:
            latencies.append(request() - started)
            if interval_seconds:
                time.sleep(max(0.0, started + interval_seconds - time.perf_counter()))

    return [1e6 * _cpu_seconds_of(members, work) / len(latencies), 1e6 * median(latencies)]


def _measure_follower(session: Session, program: Program) -> list[float]:
    with _cluster(session, program, is_managed=False) as members:
        follower, certificate = members[1], members[1].config.certificate
        assert certificate is not None
        repeat = partial(_repeat, members, seconds=session.options.seconds / 2)

        def call(path: bytes, request: bytes) -> float:
            follower.client.call(path, request)
            return time.perf_counter()

        def put_and_await_event() -> float:
            # Sent as a stream, so that the event can be read before the put's response.
            put = follower.client.stream(messages.PUT, PUT_REQUEST)
            count, arrived_at = next(event for event in events if event[0])
            if count != 1 or len(list(put)) != 1:
                raise BenchError("a put did not cause exactly one event")
            return arrived_at

        repeat(partial(call, messages.PUT, PUT_REQUEST), seconds=session.options.warm_up)
        figures = repeat(partial(call, messages.PUT, PUT_REQUEST))
        figures += repeat(partial(call, messages.RANGE, messages.range_one(KEY)))
        with closing(Watchers(follower.port, [[[KEY]]], certificate.client_context())) as watchers:
            events = watchers.events()
            return figures + repeat(put_and_await_event)


def _measure_renewals(session: Session, program: Program) -> list[float]:
    def renew(member: Server) -> float:
        response = member.client.call(messages.KEEP_ALIVE, messages.renew(LEASE_ID))
        served_at = time.perf_counter()
        if not messages.is_renewed(response):
            raise BenchError("the lease was not renewed")
        return served_at

    with _cluster(session, program, is_managed=False) as members:
        leader, follower, _ = members
        leader.client.call(messages.GRANT, messages.grant(LEASE_ID))
        figures: list[float] = []
        for member in (leader, follower):
            request = partial(renew, member)
            _repeat(members, request, session.options.warm_up)
            figures += _repeat(members, request, session.options.seconds / 2, 1 / RENEWAL_RATE)
        return figures


def _read_counts(members: list[Server]) -> list[int]:
    """Return the sums of the members' `Counts`."""
    paths = [counts_path(member.config.data) for member in members]
    for member, path in zip(members, paths, strict=True):
        path.unlink(missing_ok=True)
        os.kill(member.pid, signal.SIGUSR2)
    _wait_until(lambda: all(map(Path.exists, paths)), "a member did not report its counts")
    return [sum(each) for each in zip(*(json.loads(path.read_text()) for path in paths), strict=True)]


def _counts_of(members: list[Server], work: Callable[[], object]) -> tuple[list[int], float]:
    """Return what the members count during some work, and its duration."""
    before, started_at = _read_counts(members), time.monotonic()
    work()
    after = _read_counts(members)
    return [last - first for first, last in zip(before, after, strict=True)], time.monotonic() - started_at


def _measure_counts(session: Session, program: Program) -> list[float]:
    command = [program.python, "-P", counting_member.__file__]
    counting = replace(program, argv=lambda config: [*command, *flags(config)])
    with _cluster(session, counting, is_managed=True) as members:

        def put() -> None:
            list(members[1].client.call_each(messages.PUT, [PUT_REQUEST] * COUNTED_PUTS, streams=1))

        put()
        busy, busy_seconds = _counts_of(members, put)
        members[0].settle()
        idle, idle_seconds = _counts_of(members, partial(time.sleep, session.options.seconds))
    rates = [count / idle_seconds for count in idle]
    # Without the idle share, a put would count more on a slower machine.
    per_put = [(count - rate * busy_seconds) / COUNTED_PUTS for count, rate in zip(busy, rates, strict=True)]
    return rates + per_put


def group(keys_option: int) -> Group:
    """Return the rows for a value of ``--keys``. Each round starts new clusters, one at a time."""
    writes = max(1, keys_option // KEYS_PER_WRITE)
    plain = _apiserver_rows("three-apiserver", "Three members")
    managed = _apiserver_rows("three-managed", "Three managed members")

    def run_group(session: Session) -> None:
        session.compare(plain, session.programs, partial(_measure_apiserver, session, writes, False))
        session.compare(managed, session.programs, partial(_measure_apiserver, session, writes, True))
        session.compare(FOLLOWER_ROWS, session.programs, partial(_measure_follower, session))
        session.compare(RENEWAL_ROWS, session.programs, partial(_measure_renewals, session))
        countable = [program for program in session.programs if program.python]
        session.compare(COUNT_ROWS, countable, partial(_measure_counts, session))

    return Group("three", [*plain, *managed, *FOLLOWER_ROWS, *RENEWAL_ROWS, *COUNT_ROWS], run_group)
