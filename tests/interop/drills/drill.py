"""Run one disturbance on a new cluster, with every load on the leader and on a follower."""

import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from typing import NamedTuple

from tests.interop.clusters import RANGE
from tests.interop.drills.cluster import SecureCluster
from tests.interop.drills.disturbances import Disturbance, Target
from tests.interop.drills.loads import (
    BURST,
    IMPATIENT_LOADS,
    IMPATIENT_UNLOCK,
    LARGE_VALUE,
    LOADS,
    PAUSE_SECONDS,
    Load,
)
from tests.interop.drills.rule import FOLLOWER, LEADER, Call, Interval, needless_failures
from tests.interop.proxy import Proxy
from tests.interop.servers import wait_until
from twistedetcd.pb import rpc_pb2 as pb

QUICK_SETUP = ("--bcrypt-cost=4", "--strict-reconfig-check=false")
PEER_BYTES_PER_SECOND = 4e6
"""Makes a small burst wait, however fast the machine is."""
BURST_WRITES = 50
"""Five times the write window of a quiet member.  The links need 2.5 s for both members' bursts."""
LATER_BURST_WRITES = 15
"""More than that window, to show that the fault has left none of it blocked."""
SUCCESSES = 3
"""How many calls show that a load works.  The lock may need the first two to replace its lease."""
HISTORY_KEYS, HISTORY_REVISIONS = 100, 20
RECEIVED_BYTES = "etcd_network_client_grpc_received_bytes_total"


class Outcome(NamedTuple):
    calls: list[Call]
    needless_failures: list[Call]


def run_drill(disturbance: Disturbance, directory: str, program: Sequence[str] = ()) -> Outcome:
    """
    Disturb a cluster while bursts wait, and continue until every load works again.

    Raises:
        AssertionError: The cluster or a load did not recover, an acknowledged write was lost, or a member
            warned of divergence.
    """
    with _running_cluster(directory, disturbance.flags, program) as target, _running_loads(target) as loads:
        bursts = [load for load in loads if load.name == BURST]
        steady = [load for load in loads if load.name in LOADS and load.name != BURST]
        _wait_for_success(steady)
        _deliver_bursts(target, bursts)

        began = time.monotonic()
        if disturbance.begin:
            disturbance.begin(target)
        target.proxy.release_bulk_traffic()
        disturbance.inject(target)
        target.cluster.wait_until_serving()
        fault = Interval(began, time.monotonic())

        for load in bursts:
            load.start_burst(LATER_BURST_WRITES)
        _wait_for_calls_in_flight(loads)
        _wait_for_success(steady)
        _wait_for_calls_in_flight(loads)
        calls = _mark_stored(target.cluster, [call for load in loads for call in load.calls])
        target.cluster.check_no_divergence()
    lost = [call.key for call in calls if call.key and call.error is None and not call.is_stored]
    assert not lost, f"acknowledged writes were lost: {lost}"
    patient_calls = [call for call in calls if call.load in LOADS]
    return Outcome(calls, needless_failures(patient_calls, fault, disturbance.may_fail))


def describe_failures(calls: Iterable[Call]) -> list[str]:
    """Return a line for each kind of failure among these calls."""
    counts = Counter(
        f"{call.load} on the {call.role}{', stored' if call.is_stored else ''}: {call.error}"
        for call in calls
        if call.error is not None
    )
    return [f"{count} x {kind}" for kind, count in counts.items()]


@contextmanager
def _running_cluster(directory: str, flags: Sequence[str], program: Sequence[str]) -> Iterator[Target]:
    def process_ids() -> dict[str, int]:
        return {name: process.pid for name, one in cluster.servers.copy().items() if (process := one.process)}

    with closing(Proxy(process_ids)) as proxy:
        cluster = SecureCluster(
            directory, flags=[*QUICK_SETUP, *flags], program=program, proxied=proxy.before
        )
        try:
            cluster.bootstrap()
            leader = cluster.leader()
            follower = next(name for name in cluster.live if name != leader)
            puts = [{"request_put": {"key": b"history/%d" % number}} for number in range(HISTORY_KEYS)]
            for _ in range(HISTORY_REVISIONS):
                response = cluster[leader].call("/etcdserverpb.KV/Txn", pb.TxnRequest(success=puts))
            proxy.limit_rate(PEER_BYTES_PER_SECOND)
            yield Target(cluster, proxy, {LEADER: leader, FOLLOWER: follower}, response.header.revision)
        finally:
            cluster.clean_up()


@contextmanager
def _running_loads(target: Target) -> Iterator[list[Load]]:
    loads, runs, load_classes = [], [], LOADS | IMPATIENT_LOADS
    with ThreadPoolExecutor(len(load_classes) * len(target.members)) as threads, ExitStack() as stops:
        for role, member in target.members.items():
            for name, load_class in load_classes.items():
                loads.append(load := load_class(name, role, target.cluster, member))
                stops.callback(load.stop)
                runs.append(threads.submit(load.run))
        try:
            yield loads
        finally:
            for run in runs:
                if run.done():  # Only an exception ends a load before it is stopped.
                    run.result()


def _deliver_bursts(target: Target, bursts: Sequence[Load]) -> None:
    """Start the bursts, and hold them back between the members, so that all arrive before any commits."""
    cluster = target.cluster
    burst_bytes = BURST_WRITES * len(LARGE_VALUE)
    goals = {load.member: cluster.metric(load.member, RECEIVED_BYTES) + burst_bytes for load in bursts}
    target.proxy.hold_bulk_traffic()
    for load in bursts:
        load.start_burst(BURST_WRITES)
    wait_until(
        lambda: all(cluster.metric(member, RECEIVED_BYTES) >= goal for member, goal in goals.items()),
        "the bursts to arrive",
        poll_seconds=PAUSE_SECONDS,
    )


def _wait_for_success(loads: Sequence[Load]) -> None:
    """Wait until each load has succeeded in `SUCCESSES` calls that begin after now."""
    now = time.monotonic()

    def works(load: Load) -> bool:
        return sum(call.interval.began > now and call.error is None for call in load.calls) >= SUCCESSES

    for load in loads:
        wait_until(partial(works, load), f"{load.name} on the {load.role} to succeed")


def _wait_for_calls_in_flight(loads: Sequence[Load]) -> None:
    in_flight = set().union(*(load.unfinished.copy() for load in loads))
    wait_until(lambda: all(in_flight.isdisjoint(load.unfinished.copy()) for load in loads), "calls to end")


def _mark_stored(cluster: SecureCluster, calls: Sequence[Call]) -> list[Call]:
    everything = cluster.call_any(RANGE, pb.RangeRequest(key=b"\0", range_end=b"\0", keys_only=True))
    keys = {item.key for item in everything.kvs}
    return [
        call._replace(is_stored=call.key not in keys if call.load == IMPATIENT_UNLOCK else call.key in keys)
        for call in calls
    ]
