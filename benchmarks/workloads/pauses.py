"""What maintenance jobs do to the latency of small requests, on the store of the group ``history``."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.client import messages
from benchmarks.client.messages import PUT, RANGE
from benchmarks.harness import page_cache
from benchmarks.harness.processes import ChildProcesses
from benchmarks.harness.programs import LARGE_QUOTA, Program
from benchmarks.harness.servers import Server, start
from benchmarks.harness.session import Group, Session
from benchmarks.results import Row
from benchmarks.workloads.history import KEYS_SHARE, fill, run_ctl, store_path

REQUESTS = {"put": (PUT, messages.put(b"other")), "get": (RANGE, messages.range_one(b"other"))}
REQUEST_GAP_SECONDS = 0.001  # leaves the job most of the member's time
JOBS = ("hash", "snapshot", "compaction")


def _latencies_during(server: Server, program: Program, *command: str) -> list[float]:
    """Return the 99th percentile and the maximum for each request while a command runs, in milliseconds."""
    latencies: dict[str, list[float]] = {name: [] for name in REQUESTS}
    page_cache.load(store_path(server))
    with ThreadPoolExecutor(1) as threads:
        job = threads.submit(run_ctl, server, program, *command)
        while not (job.done() and latencies["get"]):
            for name, request in REQUESTS.items():
                time.sleep(REQUEST_GAP_SECONDS)
                began = time.perf_counter()
                server.client.call(*request)
                latencies[name].append(1000 * (time.perf_counter() - began))
        job.result()
    return [ms for each in latencies.values() for ms in (sorted(each)[len(each) * 99 // 100], max(each))]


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
