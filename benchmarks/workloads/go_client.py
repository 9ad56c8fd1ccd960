"""The workloads that etcd's own ``benchmark`` program runs, through the Go client."""

import os
import re
import shutil
import subprocess
from collections.abc import Mapping
from enum import Enum
from functools import partial
from typing import NamedTuple

from benchmarks.client import messages
from benchmarks.harness.processes import BenchError
from benchmarks.harness.servers import Server, find_leader
from benchmarks.harness.session import Group, Session
from benchmarks.results import GO_CLIENT, Row, Sample

RUN_SECONDS_MAX = 600
QUICK_REQUESTS = 500
READ_KEY = "foo"
Setup = Enum("Setup", "SINGLE TLS CLUSTER")


class Workload(NamedTuple):
    """One command line of ``benchmark``, which sends ``total`` requests, to all members by default."""

    name: str
    title: str
    total: int
    arguments: str
    setup: Setup = Setup.SINGLE
    leader_only: bool = False

    @property
    def row(self) -> Row:
        return Row(self.name, self.title, "requests/s")

    @property
    def revisions_per_request(self) -> int | None:
        """How much each request raises the store revision, or ``None`` if that varies."""
        return {"put": 1, "txn-put": 1, "range": 0, "lease-keepalive": 0}.get(self.arguments.split()[0])


_PUT = "put --key-size=8 --sequential-keys --key-space-size=100000 --val-size=256"
_GET = f"range {READ_KEY}"
_TXN = "txn-put --key-space-size=10000"
_MIXED = "txn-mixed --limit=100 --key-space-size=1000 --val-size=256"
_16, _100, _1000 = "--conns=4 --clients=16", "--conns=10 --clients=100", "--conns=100 --clients=1000"

WORKLOADS = (
    Workload("put-1", "Put, 1 client", 3000, _PUT),
    Workload("put-1000", "Put, 1,000 clients", 30_000, f"{_PUT} {_1000}"),
    Workload("put-connections", "Put, 1,000 connections", 20_000, f"{_PUT} --conns=1000 --clients=1000"),
    Workload("get-1", "Get, 1 client", 5000, _GET),
    Workload("get-1000", "Get, 1,000 clients", 40_000, f"{_GET} {_1000}"),
    Workload("txn-8", "Transaction of 8 puts", 8000, f"{_TXN} --txn-ops=8 --val-size=256 {_100}"),
    Workload("txn-128", "Transaction of 128 puts", 800, f"{_TXN} --txn-ops=128 --val-size=64 {_16}"),
    Workload("txn-mixed", "Mixed ranges and puts", 1500, f"{_MIXED} {_100}"),
    Workload("stm", "STM on 4 keys", 4000, "stm --keys=10000 --keys-per-txn=4 --conns=10 --clients=50"),
    Workload("lock", "Contended lock", 500, "stm --stm-locker=lock-client --conns=10 --clients=10"),
    Workload("keepalive", "Lease keepalive, stream per call", 20_000, f"lease-keepalive {_100}"),
    Workload("put-large", "Put of 100 KB", 1000, f"put --key-space-size=100 --val-size=100000 {_16}"),
    Workload("tls-put-1", "TLS: put, 1 client", 3000, _PUT, Setup.TLS),
    Workload("tls-put-1000", "TLS: put, 1,000 clients", 30_000, f"{_PUT} {_1000}", Setup.TLS),
    Workload("tls-get-1000", "TLS: get, 1,000 clients", 40_000, f"{_GET} {_1000}", Setup.TLS),
    Workload("cluster-put-1", "3 members: put, 1 client", 1500, _PUT, Setup.CLUSTER, True),
    Workload("cluster-put-1000", "3 members: put, 1,000 clients", 20_000, f"{_PUT} {_1000}", Setup.CLUSTER),
    Workload("cluster-get-1000", "3 members: get, 1,000 clients", 30_000, f"{_GET} {_1000}", Setup.CLUSTER),
)
"""In execution order. The workloads of one setup share a store, so each sees the keys of the earlier ones."""


class Summary(NamedTuple):
    """The figures that ``benchmark`` prints."""

    succeeded: int
    rate: float
    p50_ms: float
    p99_ms: float


def find_benchmark(environment: Mapping[str, str]) -> str:
    """Return the program that the ``BENCHMARK`` environment variable names, or raise `BenchError`."""
    found = shutil.which(environment.get("BENCHMARK", ""))
    if found is None:
        raise BenchError("Set BENCHMARK to the path of etcd's benchmark program; see benchmarks/RESULTS.md.")
    return found


def parse_summary(text: str) -> Summary:
    """
    Parse the output of ``benchmark --precise``.

    ``txn-mixed`` reports reads and writes separately. Their rates are added, and the higher latency counts.

    Raises:
        BenchError: A figure is missing, because too few requests succeeded.
    """

    def numbers(pattern: str) -> list[float]:
        found = re.findall(pattern, text)
        if len(found) < max(1, text.count("Requests/sec:")):
            raise BenchError(
                "benchmark printed no complete summary, which needs 100 successful requests of each kind "
                f"(see --requests); it ends with: {' '.join(text[-200:].split())}"
            )
        return [float(number) for number in found]

    return Summary(
        round(sum(numbers(r"\[(\d+)\]\t\|"))),  # the histogram's buckets
        sum(numbers(r"Requests/sec:\s+(\S+)")),
        1000 * max(numbers(r" 50% in (\S+) secs")),
        1000 * max(numbers(r" 99% in (\S+) secs")),
    )


def validate(row: Workload, total: int, succeeded: int, revisions: int) -> list[str]:
    """Return the reasons why a run of ``total`` requests, which added ``revisions``, is invalid."""
    problems = []
    if succeeded != total:
        problems.append(f"{succeeded} of {total} requests succeeded")
    if row.revisions_per_request is not None and revisions != total * row.revisions_per_request:
        problems.append(f"the revision grew by {revisions}, not {total * row.revisions_per_request}")
    return problems


def connection_flags(workload: Workload, leader: Server) -> list[str]:
    """Return the flags that connect ``benchmark``, not all versions of which have ``--target-leader``."""
    members = [leader] if workload.leader_only else [leader, *leader.peers]
    trust = [f"--cacert={leader.config.certificate.cert_file}"] if leader.config.certificate else []
    return ["--endpoints=" + ",".join(member.url("") for member in members), *trust]


def _measure(tool: str, workload: Workload, total: int, server: Server) -> list[Sample]:
    leader = find_leader(server)
    flags = [*connection_flags(workload, leader), "--precise", f"--total={total}"]
    term, revision, cpu_seconds = leader.leader_term(), leader.revision(), leader.cpu_seconds()
    command = [tool, *workload.arguments.split(), *flags]
    done = subprocess.run(command, capture_output=True, text=True, timeout=RUN_SECONDS_MAX, check=False)
    if done.returncode:
        raise BenchError(f"benchmark failed: {done.stderr.strip()[-500:]}")
    summary = parse_summary(done.stdout)
    cpu_us = (leader.settle() - cpu_seconds) / total * 1e6
    problems = validate(workload, total, summary.succeeded, leader.revision() - revision)
    if term is None or leader.leader_term() != term:
        problems.append("the leader changed during the run")
    if problems:
        raise BenchError("; ".join(problems))
    return [{"value": summary.rate, "p50_ms": summary.p50_ms, "p99_ms": summary.p99_ms, "cpu_us": cpu_us}]


def _run(session: Session) -> None:
    tool, options = find_benchmark(os.environ), session.options
    requests = options.requests or (QUICK_REQUESTS if options.quick else 0)
    chosen = [workload for workload in WORKLOADS if session.wants(workload.row)]
    for setup in dict.fromkeys(workload.setup for workload in chosen):
        with session.servers(tls=setup is Setup.TLS, cluster=setup is Setup.CLUSTER) as servers:
            for server in servers:
                server.client.call(messages.PUT, messages.put(READ_KEY.encode()))
            for workload in chosen:
                if workload.setup is setup:
                    measure = partial(_measure, tool, workload, requests or workload.total)
                    session.compare([workload.row], servers, measure)


GROUP = Group(GO_CLIENT, [workload.row for workload in WORKLOADS], _run)
