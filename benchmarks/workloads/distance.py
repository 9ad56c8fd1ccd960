"""
One client's latency on three members that are a round trip apart, with mutual TLS. Needs root.

The client is on its member's host, so only peer traffic is delayed. The links carry IP packets, so they treat
any number of connections alike, and add no buffering to them. All clusters run at once and take short turns,
because a machine's speed drifts by more than the servers differ.

Each figure is a median over `TURNS_PER_ROUND` turns in each round.
"""

import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import NamedTuple

from benchmarks.client import messages
from benchmarks.harness.linked_cluster import LinkedServer, start_linked_cluster
from benchmarks.harness.links import Link, Network
from benchmarks.harness.processes import BenchError, ChildProcesses
from benchmarks.harness.programs import Program
from benchmarks.harness.session import Group, Session
from benchmarks.results import Row

ROUND_TRIPS_MS = (0.5, 2, 20)
"""As within a data center, between the zones of a cloud region, and between nearby regions."""
TURNS_PER_ROUND = 4
TURN_SHARE = 1 / 8  # of --seconds
CALIBRATION_SECONDS = 0.3
OVERHEAD_MS_MAX = 0.4
"""Forwarding costs less. More is a passing load, and correcting for that would leave the link too short."""
KEY = b"distant"
LEASE_ID = 1


class Request(NamedTuple):
    """A request that the client repeats, and the number of revisions that each one must add."""

    name: str
    path: bytes
    message: bytes
    revisions: int


PUT = Request("put", messages.PUT, messages.put(KEY), revisions=1)
GET = Request("get", messages.RANGE, messages.range_one(KEY), revisions=0)
RENEWAL = Request("renewal", messages.KEEP_ALIVE, messages.renew(LEASE_ID), revisions=0)


class Case(NamedTuple):
    """A request, and the member that receives it."""

    request: Request
    through_leader: bool

    def row(self, round_trip_ms: float) -> Row:
        role, member = ("leader", "the leader") if self.through_leader else ("follower", "a follower")
        return Row(
            f"distance-{round_trip_ms}-{role}-{self.request.name}",
            f"Three members {round_trip_ms} ms apart: one client's {self.request.name} through {member}",
            "median ms",
        )


CASES = [Case(request, through_leader) for request in (PUT, GET, RENEWAL) for through_leader in (True, False)]


def _round_trip_row(round_trip_ms: float) -> Row:
    title = f"Three members {round_trip_ms} ms apart: the measured round trip, during puts"
    return Row(f"distance-{round_trip_ms}-round-trip", title, "median ms")


def _rows(round_trip_ms: float) -> list[Row]:
    return [*(case.row(round_trip_ms) for case in CASES), _round_trip_row(round_trip_ms)]


@dataclass(frozen=True)
class DistantCluster:
    """One program's members on a network of their own. ``term`` is the one in which ``leader`` must stay."""

    name: str
    network: Network
    leader: LinkedServer
    follower: LinkedServer
    term: int | None

    def set_delay(self, round_trip_ms: float) -> None:
        self.network.set_links(self.network.hosts, self.network.hosts, Link(round_trip_ms / 1000))

    def ping_ms(self, seconds: float) -> float:
        """Return the median round trip between the leader's host and the follower's."""
        return 1000 * self.network.measure_round_trip(self.leader.host, self.follower.host, seconds)

    def latency_ms(self, case: Case, seconds: float) -> float:
        """Repeat a request and return its median latency, or raise `BenchError` if the run is invalid."""
        member, request = self.leader if case.through_leader else self.follower, case.request
        revision = member.revision()
        latencies: list[float] = []
        end = time.perf_counter() + seconds
        while (started := time.perf_counter()) < end or not latencies:
            response = member.client.call(request.path, request.message)
            latencies.append(time.perf_counter() - started)
            if request is RENEWAL and not messages.is_renewed(response):
                raise BenchError("the lease was not renewed")
        term = self.leader.leader_term()
        if term is None or term != self.term:
            raise BenchError("the leader changed")
        if (added := member.revision() - revision) != request.revisions * len(latencies):
            raise BenchError(f"{len(latencies)} {request.name}s added {added} revisions")
        return 1000 * median(latencies)

    def busy_ping_ms(self, seconds: float) -> float:
        """Like `ping_ms`, but during puts, when the links compete with the members for the CPU."""
        with ThreadPoolExecutor(1) as threads:
            putting = threads.submit(self.latency_ms, Case(PUT, through_leader=False), seconds)
            round_trip_ms = self.ping_ms(seconds)
            putting.result()
        return round_trip_ms


def _start(session: Session, resources: ExitStack, program: Program) -> DistantCluster:
    directory = Path(resources.enter_context(TemporaryDirectory(dir=session.directory)))
    network = resources.enter_context(closing(Network(3)))
    try:
        network.prioritize()
    except PermissionError:
        session.log("The links cannot get real-time priority, so check the measured round trips.")
    children = resources.enter_context(ChildProcesses())
    members = start_linked_cluster(children, network, [program] * 3, directory, client_tls=True)
    for member in members:
        resources.callback(member.client.close)
    leader, follower, _ = members
    # A get must find the key. The put also waits for the leader to take over, so that its term is known.
    leader.client.call(PUT.path, PUT.message)
    leader.client.call(messages.GRANT, messages.grant(LEASE_ID))
    return DistantCluster(program.name, network, leader, follower, leader.leader_term())


def corrected_delay_ms(wanted_ms: float, measured_ms: float) -> float:
    """Return the delay that gives a round trip of ``wanted_ms``, if a delay of that gave ``measured_ms``."""
    return wanted_ms - min(measured_ms - wanted_ms, OVERHEAD_MS_MAX)


def _set_round_trip(clusters: Sequence[DistantCluster], round_trip_ms: float) -> None:
    """Give all clusters the same delay, less the time that forwarding a packet takes."""
    clusters[0].set_delay(round_trip_ms)
    delay_ms = corrected_delay_ms(round_trip_ms, clusters[0].ping_ms(CALIBRATION_SECONDS))
    for cluster in clusters:
        cluster.set_delay(delay_ms)


def _measure(session: Session, clusters: Sequence[DistantCluster], round_trip_ms: float) -> None:
    turns, seconds = TURNS_PER_ROUND * session.options.rounds, TURN_SHARE * session.options.seconds

    def take_turn(case: Case, cluster: DistantCluster) -> list[float]:
        return [cluster.latency_ms(case, seconds)]

    _set_round_trip(clusters, round_trip_ms)
    for case in CASES:
        session.compare([case.row(round_trip_ms)], clusters, partial(take_turn, case), turns)
    session.compare(
        [_round_trip_row(round_trip_ms)], clusters, lambda one: [one.busy_ping_ms(seconds)], turns
    )


def _run_group(session: Session) -> None:
    with ExitStack() as resources:
        clusters = [_start(session, resources, program) for program in session.programs]
        for cluster in clusters:
            for case in CASES:
                cluster.latency_ms(case, session.options.warm_up)
        for round_trip_ms in ROUND_TRIPS_MS:
            if session.wants(*_rows(round_trip_ms)):
                _measure(session, clusters, round_trip_ms)


GROUP = Group("distance", [row for one in ROUND_TRIPS_MS for row in _rows(one)], _run_group)
