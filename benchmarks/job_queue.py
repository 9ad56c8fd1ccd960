"""
Measures the throughput of a queue with 1, 8 and 128 consumers, and the latency of a take by queue length.

Usage: ``python -m benchmarks.job_queue [ENDPOINT]``

Without an endpoint, it starts a temporary member.  Each consumer has a connection of its own.  Takes
alternate between the short and the long queue, so that other load affects both alike, and each uses a new
queue object, so that no state in the client can help.
"""

import sys
import time
from contextlib import ExitStack
from statistics import mean, median
from typing import Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater, react

from twistedetcd import EtcdClient, connect, prefix, sync, txn
from twistedetcd.testing.server import temporary_member

SHORT_JOBS, LONG_JOBS, TAKES, JOBS_PER_TXN = 100, 100_000, 1000, 100
CONSUMER_COUNTS, WARM_UP_JOBS, MEASURED_JOBS = (1, 8, 128), 500, 3000


def fill(client: sync.Client, name: str, count: int) -> None:
    """Add jobs in bulk, with IDs that sort before those of ``put``."""
    for first in range(0, count, JOBS_PER_TXN):
        keys = (f"{name}/.queue/jobs/{0:016x}-{first + n:012x}" for n in range(JOBS_PER_TXN))
        client.txn([], [txn.put(key, "x" * 100) for key in keys])


async def measure_throughput(reactor: Any, endpoint: str, consumers: int) -> None:
    """Print the jobs per second, and the Raft entries per job, of consumers that work off a backlog."""
    name, finished, is_stopping = f"benchmark-{time.time_ns()}", 0, False

    async def consume(client: EtcdClient) -> None:
        nonlocal finished
        while not is_stopping:
            async with client.queue(name).take():
                pass
            finished += 1

    async def sample_after(jobs: int) -> tuple[int, float, int]:
        while finished < jobs and not consuming.called:
            await deferLater(reactor, 0.02)
        return finished, time.perf_counter(), (await clients[0].status()).raftIndex

    with sync.connect(endpoint) as producer:
        fill(producer, name, 2 * MEASURED_JOBS)
        clients = [connect(endpoint) for _ in range(consumers)]
        consuming = gatherResults(
            [Deferred.fromCoroutine(consume(one)) for one in clients], consumeErrors=True
        )
        before, after = await sample_after(WARM_UP_JOBS), await sample_after(WARM_UP_JOBS + MEASURED_JOBS)
        is_stopping = True
        await consuming
        await gatherResults([client.close() for client in clients])
        producer.delete(*prefix(name))
    jobs, seconds, entries = (last - first for first, last in zip(before, after, strict=True))
    print(f"{consumers:>3} consumers: {jobs / seconds:.0f} jobs/s, {entries / jobs:.1f} Raft entries per job")


def measure_latency(endpoint: str) -> None:
    """Print the latency of a take from each queue, and the ratio of the means."""
    with sync.connect(endpoint) as root:
        client = root.prefixed(f"benchmark-{time.time_ns()}/")
        seconds: dict[int, list[float]] = {SHORT_JOBS: [], LONG_JOBS: []}
        for size in seconds:
            fill(client, str(size), size)
        for _ in range(TAKES):
            for size, samples in seconds.items():
                queue, started_at = client.queue(str(size)), time.perf_counter()
                with queue.take(timeout=10):
                    samples.append(time.perf_counter() - started_at)
                queue.put("x" * 100)
        client.delete(*prefix(""))
    for size, samples in seconds.items():
        print(f"{size:>7} jobs: mean {mean(samples) * 1000:.2f} ms, median {median(samples) * 1000:.2f} ms")
    print(f"ratio of the means: {mean(seconds[LONG_JOBS]) / mean(seconds[SHORT_JOBS]):.2f}")


async def main(reactor: Any, endpoint: str = "") -> None:
    """Run both measurements."""
    with ExitStack() as stack:
        endpoint = endpoint or stack.enter_context(temporary_member()).url
        for consumers in CONSUMER_COUNTS:
            await measure_throughput(reactor, endpoint, consumers)
        measure_latency(endpoint)


if __name__ == "__main__":
    react(main, sys.argv[1:])
