"""
Run each group of benchmarks on a fresh pair of etcd and twistedetcd servers.

With several etcd versions, a group runs against each in turn and every row keeps its worst result.
"""

from __future__ import annotations

import argparse
import shlex
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple, TypeVar

from benchmarks.certificate import Certificate, make_certificate
from benchmarks.clients import ClientResult, measure_clients
from benchmarks.clusters import Cluster, Failover
from benchmarks.engines import EngineResult, measure_engines
from benchmarks.following import Following
from benchmarks.go_client import OURS, QUICK_REQUESTS, GoClient, WorkloadResult
from benchmarks.large import Large, LargeResult
from benchmarks.measure import Bench, Result
from benchmarks.processes import Children
from benchmarks.programs import Program, by_version, our_program
from benchmarks.rows import LargeRow, Row, Table, WatchRow
from benchmarks.servers import Server, start
from benchmarks.starting import Starting
from benchmarks.turns import FILE_VARIABLE
from benchmarks.watching import Watching, WatchResult, idle_watches
from benchmarks.workloads import Workload

AnyResult = TypeVar("AnyResult", bound=Result | LargeResult | WatchResult)


class Pair(NamedTuple):
    """
    The etcd and twistedetcd programs for one comparison.

    Attributes:
        children: Owns the child processes.
        etcd: The baseline.
        ours: The system under test.
        directory: An empty directory for their data.
    """

    children: Children
    etcd: Program
    ours: Program
    directory: Path

    def servers(self, certificate: Certificate | None = None) -> tuple[Server, Server]:
        """Start a single-member server of each program, with TLS if ``certificate`` is given."""
        etcd = start(self.children, self.etcd, self.directory, certificate)
        return etcd, start(self.children, self.ours, self.directory, certificate)

    def clusters(self) -> tuple[Cluster, Cluster]:
        """Start a three-member cluster of each program."""
        etcd = Cluster(self.children, self.etcd, self.directory)
        return etcd, Cluster(self.children, self.ours, self.directory)


def worst(results: Sequence[Sequence[AnyResult]]) -> list[AnyResult]:
    """Return, for each row, the result that is least favorable to twistedetcd."""
    return [min(of_one_row, key=lambda result: result.standing) for of_one_row in zip(*results, strict=True)]


@dataclass(frozen=True)
class Session:
    """
    One benchmark invocation, with a method for each group of workloads.

    Attributes:
        options: The parsed command line.
        directory: The directory for temporary files.
        h2load: The path of ``h2load``.
        etcds: The baseline programs.
        tell: Receives progress messages.
    """

    options: argparse.Namespace
    directory: Path
    h2load: str
    etcds: Sequence[Program]
    tell: Callable[[str], None]

    def _against_each_etcd(self, measure: Callable[[Pair], list[AnyResult]]) -> list[AnyResult]:
        """Run ``measure`` against each etcd version and return each row's worst result."""
        found = []
        for etcd in self.etcds:
            if len(self.etcds) > 1:
                self.tell(f"Comparing with etcd {etcd.version}:")
            with TemporaryDirectory(dir=self.directory) as place, Children() as children:
                results = measure(Pair(children, etcd, our_program(self.options.ours), Path(place)))
            if len(self.etcds) > 1:
                for result in results:
                    result.beside = etcd.version
            found.append(results)
        return worst(found)

    def _bench(self, children: Children, servers: tuple[Server, Server]) -> Bench:
        etcd, ours = servers
        return Bench(
            children=children,
            h2load=self.h2load,
            directory=self.directory,
            etcd=etcd,
            ours=ours,
            rounds=self.options.rounds,
            seconds=self.options.seconds,
            warm_up=self.options.warm_up,
            requests=self.options.requests,
            tell=self.tell,
        )

    def workloads(self, tool: str, rows: Sequence[Workload]) -> list[WorkloadResult]:
        """Run workloads with etcd's ``benchmark`` program, comparing with every etcd version."""
        programs = {OURS: our_program(self.options.ours), **by_version(self.etcds)}
        requests = self.options.requests or (QUICK_REQUESTS if self.options.quick else 0)
        return GoClient(tool, programs, self.options.rounds, requests, self.tell).measure(
            rows, self.directory
        )

    def members(self, rows: Sequence[Row]) -> list[Result]:
        """Run throughput workloads on single-member servers."""
        keys, idle = self.options.keys, self.options.idle_watches

        def measure(pair: Pair) -> list[Result]:
            servers = pair.servers()
            work = self._bench(pair.children, servers)
            with ExitStack() as watches:
                for server in servers if idle else ():
                    watches.enter_context(closing(idle_watches(server.port, idle)))
                self.tell(f"Putting {keys:,} keys into each store.")
                work.fill(keys)
                results = []
                hot = has_pods = users = False
                for row in rows:
                    if row.table is Table.HOT and not hot:
                        self.tell(f"Giving one key {keys:,} revisions.")
                        work.heat(keys)
                        hot = True
                    if row.table is Table.KUBERNETES and not has_pods:
                        work.add_pods()
                        has_pods = True
                    if row.table is Table.USERS and not users:
                        work.log_in()
                        users = True
                    results.append(work.measure(row))
            return results

        return self._against_each_etcd(measure)

    def over_tls(self, rows: Sequence[Row]) -> list[Result]:
        """Run throughput workloads on single-member servers over TLS."""
        certificate = make_certificate(self.directory)

        def measure(pair: Pair) -> list[Result]:
            work = self._bench(pair.children, pair.servers(certificate))
            self.tell(f"Putting {self.options.keys:,} keys into each store, over TLS.")
            work.fill(self.options.keys)
            return [work.measure(row) for row in rows]

        return self._against_each_etcd(measure)

    def clusters(self, rows: Sequence[Row]) -> list[Result]:
        """Run throughput workloads on three-member clusters."""

        def measure(pair: Pair) -> list[Result]:
            clusters = pair.clusters()
            leaders = clusters[0].server(leads=True), clusters[1].server(leads=True)
            work = self._bench(pair.children, leaders)
            self.tell(f"Putting {self.options.keys:,} keys into each cluster.")
            work.fill(self.options.keys)
            results = []
            for row in rows:
                etcd, ours = (cluster.server(leads=not row.at_follower) for cluster in clusters)
                results.append(replace(work, etcd=etcd, ours=ours).measure(row))
            return results

        return self._against_each_etcd(measure)

    def failover(self, rows: Sequence[LargeRow]) -> list[LargeResult]:
        """Measure leader failover time."""
        return self._against_each_etcd(
            lambda pair: Failover(*pair.clusters(), self.options.kills, self.tell).measure(rows)
        )

    def starting(self, rows: Sequence[LargeRow]) -> list[LargeResult]:
        """Measure server startup time."""
        keys, rounds = self.options.keys, self.options.rounds
        return self._against_each_etcd(lambda pair: Starting(*pair, keys, rounds, self.tell).measure(rows))

    def watching(self, rows: Sequence[WatchRow]) -> list[WatchResult]:
        """Run watch benchmarks on single-member servers."""
        rounds, seconds, warm_up = self.options.rounds, self.options.seconds, self.options.warm_up
        return self._against_each_etcd(
            lambda pair: Watching(*pair.servers(), rounds, seconds, warm_up, self.tell).measure(rows)
        )

    def following(self, rows: Sequence[WatchRow]) -> list[WatchResult]:
        """Measure watch latency at a follower."""
        rounds, seconds = self.options.rounds, self.options.seconds

        def measure(pair: Pair) -> list[WatchResult]:
            clusters = pair.clusters()
            return Following(
                pair.children, self.h2load, self.directory, *clusters, rounds, seconds, self.tell
            ).measure(rows)

        return self._against_each_etcd(measure)

    def large(self, rows: Sequence[LargeRow]) -> list[LargeResult]:
        """Run the large-store benchmarks."""

        def measure(pair: Pair) -> list[LargeResult]:
            file = pair.directory / "turns"
            timed = self.options.ours or f"{shlex.quote(sys.executable)} -m benchmarks.turns"
            ours = our_program(timed, {FILE_VARIABLE: str(file)})
            return Large(
                children=pair.children,
                start_etcd=lambda: start(pair.children, pair.etcd, pair.directory),
                start_ours=lambda: start(pair.children, ours, pair.directory),
                turns=None if self.options.ours else file,
                keys=self.options.large_keys,
                tell=self.tell,
            ).measure(rows)

        return self._against_each_etcd(measure)

    def engines(self) -> list[EngineResult]:
        """Compare the installed storage backends with every etcd version."""
        etcds = self.etcds
        if len(etcds) > 1:
            etcds = [replace(etcd, name=f"etcd {etcd.version.split()[0]}") for etcd in etcds]
        with Children() as children:
            return measure_engines(
                children,
                etcds,
                self.directory / "engines",
                lambda server: self._bench(children, (server, server)),
                self.options.keys,
                self.tell,
            )

    def clients(self) -> list[ClientResult]:
        """Compare the Python client libraries."""
        place = self.directory / "clients"
        with Children() as children:
            server = start(children, our_program(self.options.ours), place)
            return measure_clients(server, place, self.options.rounds, self.options.seconds, self.tell)
