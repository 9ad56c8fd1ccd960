"""
Three members with mutual TLS and few clients, as in production. CPU time is the sum of the members'.

A managed cluster also manages its membership and backs up to a directory. etcd has neither feature, and runs
as it does in the plain rows.

kube-apiserver has all three endpoints and its default watch cache.

The clusters of all programs run at once and take short turns, because a machine's speed drifts by more than
the servers differ. A round is one turn of each cluster.
"""

import json
import os
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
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
    Connect,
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
    Row(f"three-count-{name}-{field}", f"Three managed members: {title}", f"{unit} {per}")
    for name, title, per in (("idle", "idle", "per second"), ("put", "a put through a follower", "per put"))
    for field, unit in zip(Counts._fields, ("raft messages", "reactor turns", "Python calls"), strict=True)
]


def _apiserver_rows(prefix: str, cluster: str) -> list[Row]:
    served = f"{cluster} under kube-apiserver"
    return [
        Row(f"{prefix}-create", f"{served}: creating a pod, {WRITERS} writers", "CPU µs"),
        Row(f"{prefix}-heap", f"{served}: a member's heap", "MiB"),
        Row(f"{prefix}-heartbeat", f"{served}: a heartbeat, {WRITERS} writers", "CPU µs"),
        Row(f"{prefix}-steady", f"{served}: a heartbeat, {STEADY_RATE} per second", "CPU µs"),
        Row(f"{prefix}-idle", f"{served}: idle", "% of a core"),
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


@dataclass(frozen=True)
class RunningCluster:
    """One program's members, leader first, and the term in which that member must stay the leader."""

    name: str
    members: list[Server]
    term: int | None


@contextmanager
def _clusters(session: Session, is_managed: bool) -> Iterator[list[RunningCluster]]:
    """Yield a new cluster of each program."""
    with ExitStack() as stack:
        clusters = []
        for program in session.programs:
            members = stack.enter_context(_cluster(session, program, is_managed))
            clusters.append(RunningCluster(program.name, members, members[0].leader_term()))
        yield clusters


def _take_turns(
    session: Session,
    clusters: Sequence[RunningCluster],
    rows: Sequence[Row],
    measure: Callable[[list[Server]], list[float]],
) -> None:
    def take_turn(cluster: RunningCluster) -> list[float]:
        leader = cluster.members[0]
        leader.settle()
        figures = measure(cluster.members)
        if cluster.term is None or leader.leader_term() != cluster.term:
            raise BenchError("the leader changed")
        return figures

    session.compare(rows, clusters, take_turn)


def _cpu_seconds_of(members: list[Server], work: Callable[[], object]) -> float:
    pids = [member.pid for member in members]
    before = exact_cpu_seconds(*pids)
    work()
    return exact_cpu_seconds(*pids) - before


def _wakeups_per_second(seconds: float, members: list[Server]) -> list[float]:
    pids = [member.pid for member in members]
    before = wakeup_count(*pids)
    time.sleep(seconds)
    return [(wakeup_count(*pids) - before) / seconds / len(members)]


def _compare_apiserver(session: Session, rows: Sequence[Row], writes: int, is_managed: bool) -> None:
    create_row, heap_row, heartbeat_row, steady_row, idle_row, wakeups_row = rows
    seconds = session.options.seconds
    per_node, steady_count = max(2, writes // NODES), max(2, round(STEADY_RATE * seconds))
    connectors: dict[Server, Connect] = {}  # by leader
    turn_numbers = count()

    def unused_numbers(amount: int) -> range:
        first = next(turn_numbers) * max(writes, NODES)
        return range(first, first + amount)

    def create_pod(connection: APIConnection, number: int) -> None:
        connection.call("POST", PODS, pod_manifest(number))

    def create(members: list[Server]) -> list[float]:
        work = partial(share_among_writers, connectors[members[0]], create_pod, unused_numbers(writes))
        cost = 1e6 * _cpu_seconds_of(members, work) / writes
        return [cost, mean(memory_mib(member.pid, "RssAnon") for member in members)]

    def beat(members: list[Server]) -> list[float]:
        send = partial(send_heartbeats, per_node)
        work = partial(share_among_writers, connectors[members[0]], send, unused_numbers(NODES))
        return [1e6 * _cpu_seconds_of(members, work) / (NODES * per_node)]

    def beat_steadily(members: list[Server]) -> list[float]:
        [node] = unused_numbers(1)
        with closing(connectors[members[0]]()) as connection:
            work = partial(send_heartbeats, steady_count, connection, node, 1 / STEADY_RATE)
            return [1e6 * _cpu_seconds_of(members, work) / steady_count]

    def idle(members: list[Server]) -> list[float]:
        return [100 * _cpu_seconds_of(members, partial(time.sleep, seconds)) / seconds]

    with _clusters(session, is_managed) as clusters:
        with ChildProcesses() as children:
            for leader in (cluster.members[0] for cluster in clusters):
                certificate = leader.config.certificate
                assert certificate is not None
                port = start_apiserver(children, leader, certificate, caches_pods=True)
                connectors[leader] = partial(APIConnection, port, certificate)
            _take_turns(session, clusters, [create_row, heap_row], create)
            _take_turns(session, clusters, [heartbeat_row], beat)
            _take_turns(session, clusters, [steady_row], beat_steadily)
            _take_turns(session, clusters, [idle_row], idle)
        _take_turns(session, clusters, [wakeups_row], partial(_wakeups_per_second, seconds))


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


def _call(member: Server, path: bytes, request: bytes) -> float:
    member.client.call(path, request)
    return time.perf_counter()


def _compare_follower(session: Session) -> None:
    seconds = session.options.seconds / 2

    def put(members: list[Server], seconds: float = seconds) -> list[float]:
        return _repeat(members, partial(_call, members[1], messages.PUT, PUT_REQUEST), seconds)

    def get(members: list[Server]) -> list[float]:
        return _repeat(members, partial(_call, members[1], messages.RANGE, messages.range_one(KEY)), seconds)

    def watch(members: list[Server]) -> list[float]:
        follower, certificate = members[1], members[1].config.certificate
        assert certificate is not None

        def put_and_await_event() -> float:
            # Sent as a stream, so that the event can be read before the put's response.
            responses = follower.client.stream(messages.PUT, PUT_REQUEST)
            event_count, arrived_at = next(event for event in events if event[0])
            if event_count != 1 or len(list(responses)) != 1:
                raise BenchError("a put did not cause exactly one event")
            return arrived_at

        with closing(Watchers(follower.port, [[[KEY]]], certificate.client_context())) as watchers:
            events = watchers.events()
            return _repeat(members, put_and_await_event, seconds)

    with _clusters(session, is_managed=False) as clusters:
        for cluster in clusters:
            put(cluster.members, session.options.warm_up)
        _take_turns(session, clusters, FOLLOWER_ROWS[:2], put)
        _take_turns(session, clusters, FOLLOWER_ROWS[2:4], get)
        _take_turns(session, clusters, FOLLOWER_ROWS[4:], watch)


def _renew(member: Server) -> float:
    response = member.client.call(messages.KEEP_ALIVE, messages.renew(LEASE_ID))
    served_at = time.perf_counter()
    if not messages.is_renewed(response):
        raise BenchError("the lease was not renewed")
    return served_at


def _compare_renewals(session: Session) -> None:
    def renew_steadily(position: int, members: list[Server]) -> list[float]:
        request = partial(_renew, members[position])
        return _repeat(members, request, session.options.seconds / 2, 1 / RENEWAL_RATE)

    with _clusters(session, is_managed=False) as clusters:
        for cluster in clusters:
            cluster.members[0].client.call(messages.GRANT, messages.grant(LEASE_ID))
            for member in cluster.members[:2]:
                _repeat(cluster.members, partial(_renew, member), session.options.warm_up)
        _take_turns(session, clusters, RENEWAL_ROWS[:2], partial(renew_steadily, 0))
        _take_turns(session, clusters, RENEWAL_ROWS[2:], partial(renew_steadily, 1))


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
    rates = [total / idle_seconds for total in idle]
    # Without the idle share, a put would count more on a slower machine.
    per_put = [(total - rate * busy_seconds) / COUNTED_PUTS for total, rate in zip(busy, rates, strict=True)]
    return rates + per_put


def group(keys_option: int) -> Group:
    """Return the rows for a value of ``--keys``."""
    writes = max(1, keys_option // KEYS_PER_WRITE)
    plain = _apiserver_rows("three-apiserver", "Three members")
    managed = _apiserver_rows("three-managed", "Three managed members")

    def run_group(session: Session) -> None:
        for rows, is_managed in ((plain, False), (managed, True)):
            if session.wants(*rows):
                _compare_apiserver(session, rows, writes, is_managed)
        if session.wants(*FOLLOWER_ROWS):
            _compare_follower(session)
        if session.wants(*RENEWAL_ROWS):
            _compare_renewals(session)
        countable = [program for program in session.programs if program.python]
        session.compare(COUNT_ROWS, countable, partial(_measure_counts, session))

    return Group("three", [*plain, *managed, *FOLLOWER_ROWS, *RENEWAL_ROWS, *COUNT_ROWS], run_group)
