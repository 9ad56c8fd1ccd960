"""The names that ``--rows`` accepts."""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks.harness.processes import BenchError
from benchmarks.harness.session import Group
from benchmarks.results import GO_CLIENT, Row
from benchmarks.workloads import (
    apiserver,
    bulk,
    distance,
    failover,
    go_client,
    history,
    pauses,
    pipelined,
    python_clients,
    starting,
    three_members,
    watches,
)

ALIASES = {
    "P1": "put-pipelined",
    "P2": "put-1",
    "P3": "get-pipelined",
    "P4": "get-1",
    "P8": "cluster-put-1",
    "X1": "tls-put-1000",
    "X2": "tls-put-1",
    "X3": "tls-get-1000",
    "K2": "list-pods",
    "B1": "start",
    "B2": "restart",
    "E1": "failover",
    "P10": "watch-fanout",
    "P10C": "watch-fanout-cpu",
    "P11": "watch-latency",
    "P11T": "watch-latency-p99",
    "W2": "put-after-delete",
    "P13": "large-memory",
    "P14": "large-restart",
    "S1": "backends",
    "C1": "python-clients",
}
"""The names that earlier releases used for rows that still exist."""
REPLACEMENTS = {
    "put-1000": "H1 T1 U1 J1",
    "put-1": "H2",
    "get-1000": "H3 T3 U3 J2",
    "get-1": "H4",
    "tls-get-1000": "X4",
    "stm": "P6 K1",
    "keepalive": "P12G P12K",
    "cluster-put-1000": "P7",
    "cluster-get-1000": "P9",
    "list-pods": "P5 L1",
    "watch-latency": "F1 F1T",
    "watch-fanout": "W1",
    "snapshot": "L2",
    "delete": "L3 L4 L5",
}
"""The removed rows of earlier releases, by their closest replacement."""


def groups(keys: int, large_keys: int) -> list[Group]:
    """Return all groups in execution order, for the given values of ``--keys`` and ``--large-keys``."""
    servers = [go_client.GROUP, *bulk.groups(keys, large_keys), watches.GROUP, failover.GROUP]
    servers += [starting.GROUP, history.group(keys), pauses.group(keys), apiserver.group(keys)]
    servers += [three_members.group(keys), distance.GROUP]
    return [*servers, pipelined.GROUP, pipelined.BACKEND_GROUP, python_clients.GROUP]


def select(available: Sequence[Group], names: str, has_benchmark: bool) -> dict[Row, str]:
    """Return the rows that a ``--rows`` value selects with their groups' names, or raise `BenchError`."""
    rows = {row: group.name for group in available for row in group.rows}
    known = {"all", *rows.values(), *(row.name for row in rows)}
    wanted = set()
    for given in filter(None, map(str.strip, names.split(","))):
        name = ALIASES.get(given.upper(), given.lower())
        for replacement, removed in REPLACEMENTS.items():
            if given.upper() in removed.split():
                raise BenchError(f"The row {given} was removed; the closest one is {replacement}.")
        if name not in known:
            raise BenchError(f"There is no row {given}; --help lists the rows.")
        wanted.add(name)
    if not wanted:
        return {row: group for row, group in rows.items() if (group == GO_CLIENT) == has_benchmark}
    return {row: group for row, group in rows.items() if wanted & {"all", group, row.name}}
