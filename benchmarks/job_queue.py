"""
Compares the cost of taking a job from a short queue and from a long one.

Usage: ``python -m benchmarks.job_queue [ENDPOINT]``

Without an endpoint, it starts a temporary member.  Takes alternate between the queues, so that other load
affects both alike, and each uses a new queue object, so that no state in the client can help.
"""

from __future__ import annotations

import sys
import time
from statistics import mean, median

from twistedetcd import prefix, sync, txn
from twistedetcd.testing.server import temporary_member

SHORT_JOBS, LONG_JOBS, TAKES, JOBS_PER_TXN = 100, 100_000, 1000, 100


def measure(endpoint: str) -> None:
    """Print the latency of a take from each queue, and the ratio of the means."""
    with sync.connect(endpoint) as root:
        client = root.prefixed(f"benchmark-{time.time_ns()}/")
        seconds: dict[int, list[float]] = {SHORT_JOBS: [], LONG_JOBS: []}
        for size in seconds:
            for first in range(0, size, JOBS_PER_TXN):  # in bulk, with IDs that sort before those of put()
                keys = (f"{size}/.queue/jobs/{0:016x}-{first + n:012x}" for n in range(JOBS_PER_TXN))
                client.txn([], [txn.put(key, "x" * 100) for key in keys])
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


if __name__ == "__main__":
    if sys.argv[1:]:
        measure(sys.argv[1])
    else:
        with temporary_member() as member:
            measure(member.url)
