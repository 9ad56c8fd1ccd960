"""
Operations on many keys at once, startup time, and memory use.

For a snapshot, etcd sends its file as it is, while twistedetcd encodes and verifies every record.
"""

import hashlib
import random
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from benchmarks.client import messages
from benchmarks.client.messages import DELETE, FIRST_KEY, PUT, RANGE, RANGE_END, SNAPSHOT
from benchmarks.harness.processes import BenchError, memory_mib
from benchmarks.harness.programs import Program
from benchmarks.harness.servers import Server
from benchmarks.harness.session import Group, Session
from benchmarks.results import Row
from twistedetcd.pb import rpc_pb2

PODS, PAGE, POD_BYTES = 10_000, 500, 1024
LARGE_VALUE_BYTES = 10_000
KEYS_PER_LARGE_VALUE = 5  # the row keys-only stores one large value for this many of --keys


def _check_count(found: int, expected: int) -> None:
    if found != expected:
        raise BenchError(f"the response has {found:,} keys instead of {expected:,}")


def _start_empty(session: Session, program: Program) -> float:
    with session.servers([program]) as [server]:
        started = time.perf_counter()
        server.client.call(PUT, messages.put(b"other"))
        return 1000 * (server.start_seconds + time.perf_counter() - started)


def _restart(keys: int, server: Server) -> float:
    milliseconds = 1000 * server.restart()
    request = rpc_pb2.RangeRequest(key=FIRST_KEY, range_end=RANGE_END, count_only=True).SerializeToString()
    _check_count(rpc_pb2.RangeResponse.FromString(server.client.call(RANGE, request)).count, keys)
    server.settle()
    return milliseconds


def _snapshot(server: Server) -> list[float]:
    started = time.perf_counter()
    responses = list(server.client.stream(SNAPSHOT, b""))
    milliseconds = 1000 * (time.perf_counter() - started)
    data = b"".join(rpc_pb2.SnapshotResponse.FromString(response).blob for response in responses)
    if hashlib.sha256(data[:-32]).digest() != data[-32:]:
        raise BenchError("the snapshot does not match its checksum")
    server.settle()
    return [milliseconds]


def _delete(keys: int, emptied: set[Server], server: Server) -> list[float]:
    if server in emptied:
        server.load(keys)
    emptied.add(server)
    request = rpc_pb2.DeleteRangeRequest(key=FIRST_KEY, range_end=RANGE_END).SerializeToString()
    started = time.perf_counter()
    response = server.client.call(DELETE, request)
    deleted_at = time.perf_counter()
    server.client.call(PUT, messages.put(b"other"))
    put_at = time.perf_counter()
    _check_count(rpc_pb2.DeleteRangeResponse.FromString(response).deleted, keys)
    server.settle()
    return [1000 * (deleted_at - started), 1000 * (put_at - deleted_at)]


def _list_pods(server: Server, seconds: float) -> list[float]:
    """List like the Kubernetes API server: in pages, at a revision that is no longer the latest."""
    revision = server.revision()
    server.client.call(PUT, messages.put(b"other"))
    lists, started = 0, time.perf_counter()
    while not lists or time.perf_counter() < started + seconds:
        request = rpc_pb2.RangeRequest(key=FIRST_KEY, range_end=RANGE_END, limit=PAGE, revision=revision)
        count, more = 0, True
        while more:
            page = rpc_pb2.RangeResponse.FromString(server.client.call(RANGE, request.SerializeToString()))
            _check_count(page.count, PODS - count)
            count, more, request.key = count + len(page.kvs), page.more, page.kvs[-1].key + b"\0"
        _check_count(count, PODS)
        lists += 1
    return [1000 * (time.perf_counter() - started) / lists]


def _keys_only(keys: int, server: Server) -> list[float]:
    """Return the peak growth of anonymous memory, after a restart that leaves little free heap to reuse."""
    server.restart()
    server.settle()
    request = rpc_pb2.RangeRequest(key=FIRST_KEY, range_end=RANGE_END, keys_only=True).SerializeToString()
    peak = before = memory_mib(server.pid, "RssAnon")
    with ThreadPoolExecutor(1) as thread:
        response, is_done = thread.submit(server.client.call, RANGE, request), False
        while not is_done:
            time.sleep(0.001)
            is_done = response.done()
            peak = max(peak, memory_mib(server.pid, "RssAnon"))
    _check_count(len(rpc_pb2.RangeResponse.FromString(response.result()).kvs), keys)
    return [peak - before]


def groups(keys: int, large_keys: int) -> list[Group]:
    """Return the groups of rows for the given values of ``--keys`` and ``--large-keys``."""
    start = Row("start", "First put after starting empty", "ms")
    restart = Row("restart", f"First put after a restart with {keys:,} keys", "ms")
    snapshot = Row("snapshot", f"Snapshot of {keys:,} keys", "ms")
    delete = Row("delete", f"Deleting {keys:,} keys", "ms")
    put_after = Row("put-after-delete", "Put right after that deletion", "ms")
    pods = Row("list-pods", f"Listing {PODS:,} pods of 1 KB in pages of {PAGE}", "ms")
    large_values = keys // KEYS_PER_LARGE_VALUE
    megabytes = large_values * LARGE_VALUE_BYTES // 10**6
    keys_only = Row("keys-only", f"Heap growth in a keys-only range over {megabytes} MB", "MiB")
    memory = Row("large-memory", f"Resident memory with {large_keys:,} keys", "MiB")
    heap = Row("large-heap", "The same without mapped files", "MiB")
    large_restart = Row("large-restart", f"First put after a restart with {large_keys:,} keys", "ms")

    def run_bulk(session: Session) -> None:
        if session.wants(restart, snapshot, delete, put_after):
            with session.servers() as servers:
                for server in servers:
                    server.load(keys)
                session.compare([restart], servers, lambda server: [_restart(keys, server)])
                session.compare([snapshot], servers, _snapshot)
                session.compare([delete, put_after], servers, partial(_delete, keys, set()))
        session.compare([start], session.programs, lambda program: [_start_empty(session, program)])

    def run_kubernetes(session: Session) -> None:
        if session.wants(pods):
            with session.servers() as servers:
                for server in servers:
                    server.load(PODS, random.randbytes(POD_BYTES))
                session.compare_timed([pods], servers, _list_pods)
        if session.wants(keys_only):
            with session.servers() as servers:
                for server in servers:
                    server.load(large_values, random.randbytes(LARGE_VALUE_BYTES))
                session.compare([keys_only], servers, partial(_keys_only, large_values))

    def run_large(session: Session) -> None:
        def measure(program: Program) -> list[float]:
            with session.servers([program]) as [server]:
                server.load(large_keys)
                sizes = [memory_mib(server.pid), memory_mib(server.pid, "RssAnon")]
                return [*sizes, _restart(large_keys, server)]

        session.compare([memory, heap, large_restart], session.programs, measure, rounds=1)

    return [
        Group("bulk", [restart, snapshot, delete, put_after, start], run_bulk),
        Group("kubernetes", [pods, keys_only], run_kubernetes),
        Group("large", [memory, heap, large_restart], run_large),
    ]
