"""The store's CPU time under a real kube-apiserver, which connects with mutual TLS."""

import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Any
from urllib.parse import quote

from benchmarks.client import messages
from benchmarks.client.apiserver import APIConnection, start_apiserver
from benchmarks.harness.processes import BenchError, ChildProcesses, memory_mib
from benchmarks.harness.programs import Program
from benchmarks.harness.servers import Server
from benchmarks.harness.session import Group, Session
from benchmarks.results import Row
from twistedetcd.pb import rpc_pb2

WRITERS, WATCHES, NODES, PAGE = 8, 3, 100, 500
KEYS_PER_LISTED_POD, KEYS_PER_WRITE = 5, 50  # of --keys
IDLE_RUNS = 10  # of --seconds, because an idle member uses few clock ticks
PODS = "/api/v1/namespaces/default/pods"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
_POD_KEY, _POD_NAME = b"/registry/pods/default/", b"pod-%07d"
Connect = Callable[[], APIConnection]


def pod_manifest(number: int) -> dict[str, Any]:
    settings = [{"name": f"SETTING_{one}", "value": f"value-{one}"} for one in range(8)]
    container = {"name": "app", "image": "registry.example/app:1.2.3", "env": settings}
    return {
        "metadata": {"name": (_POD_NAME % number).decode(), "labels": {"app": "web", "tier": "front"}},
        "spec": {"nodeName": f"node-{number % NODES}", "containers": [container]},
    }


def _copy_first_pod(server: Server, numbers: range) -> None:
    """Write the copies directly to the store, which is much quicker than through the API server."""
    first = _POD_NAME % 0
    [pod] = rpc_pb2.RangeResponse.FromString(
        server.client.call(messages.RANGE, messages.range_one(_POD_KEY + first))
    ).kvs
    names = (_POD_NAME % number for number in numbers)
    puts = [messages.put(_POD_KEY + name, pod.value.replace(first, name)) for name in names]
    list(server.client.call_each(messages.PUT, puts, 100))


def share_among_writers(
    connect: Connect, write: Callable[[APIConnection, int], object], items: range
) -> None:
    def work(numbers: Iterable[int]) -> None:
        with closing(connect()) as connection:
            for number in numbers:
                write(connection, number)

    with ThreadPoolExecutor(WRITERS) as threads:
        list(threads.map(work, (items[first::WRITERS] for first in range(WRITERS))))


def _create_pods(connect: Connect, revision: int, numbers: range) -> None:
    def watch() -> None:
        with closing(connect()) as connection:
            path = f"{PODS}?watch=1&resourceVersion={revision}"
            events = connection.open("GET", path, accept=";as=PartialObjectMetadata;g=meta.k8s.io;v=v1")
            if not all(b'"ADDED"' in events.readline() for _ in numbers):
                raise BenchError("a watch missed a new pod")

    with ThreadPoolExecutor(WATCHES) as threads:
        watches = [threads.submit(watch) for _ in range(WATCHES)]
        share_among_writers(
            connect, lambda one, number: one.call("POST", PODS, pod_manifest(number)), numbers
        )
        for future in watches:
            future.result()


def send_heartbeats(count: int, connection: APIConnection, node: int, interval_seconds: float = 0.0) -> None:
    """Create a node's lease and renew it, with ``count`` writes in all."""
    started_at = time.monotonic()
    name = f"node-{node}"
    spec = {"holderIdentity": name, "leaseDurationSeconds": 40}
    lease = connection.call("POST", LEASES, {"metadata": {"name": name}, "spec": spec})
    for number in range(1, count):
        time.sleep(max(0.0, started_at + number * interval_seconds - time.monotonic()))
        lease["spec"]["renewTime"] = f"2026-01-01T00:00:00.{number:06}Z"
        lease = connection.call("PUT", f"{LEASES}/{name}", lease)


def _list_pods(connect: Connect, expected: int) -> None:
    found, token = 0, ""
    with closing(connect()) as connection:
        while True:
            path = f"{PODS}?limit={PAGE}&continue={quote(token)}"
            page = connection.call("GET", path, accept=";as=Table;g=meta.k8s.io;v=v1")
            found, token = found + len(page["rows"]), page["metadata"].get("continue")
            if not token:
                break
    if found != expected:
        raise BenchError(f"the list has {found:,} pods instead of {expected:,}")


def _measure(session: Session, pods: int, writes: int, program: Program) -> list[float]:
    with session.servers([program], tls=True, client_auth=True) as [server], ChildProcesses() as children:
        certificate = server.config.certificate
        assert certificate is not None
        port = start_apiserver(children, server, certificate, caches_pods=False)
        connect = partial(APIConnection, port, certificate)

        def cost_of(work: Callable[[], object]) -> float:
            before = server.settle()
            work()
            return server.settle() - before

        with closing(connect()) as connection:
            connection.call("POST", PODS, pod_manifest(0))
        _copy_first_pod(server, range(1, pods))
        create = partial(_create_pods, connect, server.revision(), range(pods, pods + writes))
        per_node, idle_seconds = max(1, writes // NODES), IDLE_RUNS * session.options.seconds
        beat = partial(share_among_writers, connect, partial(send_heartbeats, per_node), range(NODES))
        return [
            1e6 * cost_of(create) / writes,
            1e6 * cost_of(beat) / (NODES * per_node),
            1e3 * cost_of(partial(_list_pods, connect, pods + writes)),
            100 * cost_of(partial(time.sleep, idle_seconds)) / idle_seconds,
            memory_mib(server.pid, "RssAnon"),
        ]


def group(keys_option: int) -> Group:
    """Return the rows for a value of ``--keys``. Each round starts a new store and API server."""
    pods, writes = keys_option // KEYS_PER_LISTED_POD, max(1, keys_option // KEYS_PER_WRITE)
    rows = [
        Row("apiserver-create", f"Creating a pod, with {WATCHES} watches", "CPU µs"),
        Row("apiserver-heartbeat", "A node's heartbeat", "CPU µs"),
        Row("apiserver-list", f"Listing {pods + writes:,} pods in pages of {PAGE}", "CPU ms"),
        Row("apiserver-idle", "Idle", "% of a core"),
        Row("apiserver-heap", "Heap after all that", "MiB"),
    ]

    def run_group(session: Session) -> None:
        session.compare(rows, session.programs, partial(_measure, session, pods, writes))

    return Group("apiserver", rows, run_group)
