"""The workloads that etcd's own ``benchmark`` program runs, through the Go client."""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple

READ_KEY = "foo"
"""The key that the get workloads read."""


class Setup(Enum):
    """How the servers of a workload are started."""

    SINGLE = "single"
    TLS = "tls"
    CLUSTER = "cluster"


class Workload(NamedTuple):
    """
    One command line of ``benchmark``.

    Attributes:
        name: The identifier used with ``--rows``.
        work: The description in the report.
        total: Requests per run.
        arguments: The subcommand and its flags.
        setup: The servers that it runs on.
    """

    name: str
    work: str
    total: int
    arguments: str
    setup: Setup = Setup.SINGLE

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
    Workload("cluster-put-1", "3 members: put, 1 client", 1500, f"{_PUT} --target-leader", Setup.CLUSTER),
    Workload("cluster-put-1000", "3 members: put, 1,000 clients", 20_000, f"{_PUT} {_1000}", Setup.CLUSTER),
    Workload("cluster-get-1000", "3 members: get, 1,000 clients", 30_000, f"{_GET} {_1000}", Setup.CLUSTER),
)
"""In execution order. The workloads of one setup share a store, so each sees the keys of the earlier ones."""
