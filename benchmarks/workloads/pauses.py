"""
What maintenance jobs do to the latency of small requests, on the store of the group ``history``.

The snapshot is saved on the member's own disk.

``--keys=1000000`` measures ten times the default size.
"""

import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from functools import partial
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.client import messages
from benchmarks.client.blocking import Client
from benchmarks.client.messages import PUT, RANGE
from benchmarks.harness import page_cache
from benchmarks.harness.processes import ChildProcesses
from benchmarks.harness.programs import LARGE_QUOTA, Program
from benchmarks.harness.servers import Server, start
from benchmarks.harness.session import Group, Session
from benchmarks.results import Row
from benchmarks.workloads.history import KEYS_SHARE, STEP_SECONDS_MAX, fill, run_ctl, store_path

REQUESTS = {"put": (PUT, messages.put(b"other")), "get": (RANGE, messages.range_one(b"other"))}
REQUEST_GAP_SECONDS = 0.001  # leaves the job most of the member's time
JOBS = ("hash", "snapshot", "compaction")


def _probe(port: int, job: Future[None], request: tuple[bytes, bytes]) -> tuple[float, float]:
    """Repeat a request until a job ends, and return the 99th percentile and the maximum in milliseconds."""
    latencies: list[float] = []
    with closing(Client(port, STEP_SECONDS_MAX)) as client:
        while not (job.done() and latencies):
            time.sleep(REQUEST_GAP_SECONDS)
            began = time.perf_counter()
            client.call(*request)
            latencies.append(1000 * (time.perf_counter() - began))
    return sorted(latencies)[len(latencies) * 99 // 100], max(latencies)


def _latencies_during(server: Server, program: Program, *command: str) -> list[float]:
    """Probe with a client for each request, so that a stalled put does not hide what happens to gets."""
    page_cache.load(store_path(server))
    with ThreadPoolExecutor(1 + len(REQUESTS)) as threads:
        job = threads.submit(run_ctl, server, program, *command)
        figures = threads.map(partial(_probe, server.port, job), REQUESTS.values())
        job.result()
        return list(chain.from_iterable(figures))


def _measure(parent: Path, keys: int, program: Program) -> list[float]:
    with TemporaryDirectory(dir=parent) as directory, ChildProcesses() as children:
        server = start(children, program.with_flags(LARGE_QUOTA), Path(directory))
        fill(server, keys)
        during = partial(_latencies_during, server, program)
        figures = during("endpoint", "hashkv")
        figures += during("snapshot", "save", str(Path(directory, "snapshot.db")))
        figures += during("compaction", "--physical", str(server.revision()))
        server.client.close()
        return figures


def group(keys_option: int) -> Group:
    """Return the rows for a value of ``--keys``. Each round fills a new store."""
    rows = [
        Row(f"pause-{job}-{request}-{figure}", f"{request.title()} during a {job}, {figure}", "ms")
        for job in JOBS
        for request in REQUESTS
        for figure in ("p99", "longest")
    ]

    def run_group(session: Session) -> None:
        keys = int(keys_option * KEYS_SHARE)
        session.compare(rows, session.programs, partial(_measure, session.directory, keys))

    return Group("pauses", rows, run_group)
