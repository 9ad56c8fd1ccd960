"""Run measurements in alternating rounds and record their results."""

import argparse
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple, Protocol

from benchmarks.harness.certificate import make_certificate
from benchmarks.harness.processes import BenchError, ChildProcesses
from benchmarks.harness.programs import Program
from benchmarks.harness.servers import SERVER_ERRORS, Server, start, start_cluster
from benchmarks.results import Result, Results, Row, Sample

FAILURES = (BenchError, subprocess.SubprocessError, *SERVER_ERRORS)


class Named(Protocol):
    @property
    def name(self) -> str: ...


class Group(NamedTuple):
    """Rows that share servers or data, and the function that measures the selected ones."""

    name: str
    rows: Sequence[Row]
    run: Callable[[Session], None]


@dataclass
class Session:
    """One run of the command. ``programs`` starts with twistedetcd; ``selected`` maps rows to groups."""

    options: argparse.Namespace
    programs: Sequence[Program]
    selected: dict[Row, str]
    directory: Path
    results: Results
    started_at: float = field(default_factory=time.monotonic)

    def wants(self, *rows: Row) -> bool:
        """Return whether any of the rows is selected."""
        return any(row in self.selected for row in rows)

    def log(self, text: str) -> None:
        print(f"[{time.monotonic() - self.started_at:5.0f} s] {text}", file=sys.stderr, flush=True)

    def save(self) -> None:
        if self.options.json is not None:
            self.results.save(self.options.json)

    def run(self, group: Group) -> None:
        """Measure a group's selected rows. A failure is recorded, so that the other groups can still run."""
        try:
            group.run(self)
        except FAILURES as error:
            self.results.errors.append(f"The group {group.name} was aborted: {error}")
            self.log(self.results.errors[-1])
            self.save()

    @contextmanager
    def servers(
        self,
        programs: Sequence[Program] = (),
        *,
        tls: bool = False,
        client_auth: bool = False,
        cluster: bool = False,
    ) -> Iterator[list[Server]]:
        """
        Start an empty member or cluster of each program, by default of twistedetcd and the baselines.

        A cluster with ``tls`` also has mutual TLS between its members.
        """
        with ExitStack() as stack:
            directory = Path(stack.enter_context(TemporaryDirectory(dir=self.directory)))
            children = stack.enter_context(ChildProcesses())
            certificate = make_certificate(directory) if tls else None
            programs = programs or self.programs
            if certificate and client_auth:
                programs = [program.with_client_auth(certificate) for program in programs]
            servers = [
                start_cluster(children, one, directory, certificate)
                if cluster
                else start(children, one, directory, certificate)
                for one in programs
            ]
            try:
                yield servers
            finally:
                for member in (member for server in servers for member in (server, *server.peers)):
                    member.client.close()

    def compare[Subject: Named](
        self,
        rows: Sequence[Row],
        subjects: Sequence[Subject],
        measure: Callable[[Subject], Sequence[Sample | float]],
        rounds: int = 0,
    ) -> None:
        """
        Call ``measure``, which returns a sample for each row, on each subject in each round.

        The order rotates between rounds, and each sample is saved at once. A failure invalidates the
        subject's result. Nothing runs unless one of the rows is selected.
        """
        rounds, order = rounds or self.options.rounds, list(subjects)
        results = {
            at: Result(*row, self.selected[row], rounds, {subject.name: [] for subject in subjects})
            for at, row in enumerate(rows)
            if self.wants(row)
        }
        self.results.rows += results.values()
        for number in range(1, rounds + 1) if results else ():
            for subject in list(order):
                try:
                    samples = [one if isinstance(one, dict) else {"value": one} for one in measure(subject)]
                except FAILURES as error:
                    order.remove(subject)
                    outcome = f"invalid: {error}"
                    for result in results.values():
                        result.problems[subject.name] = str(error)
                else:
                    outcome = ", ".join(f"{samples[at]['value']:,.2f} {rows[at].unit}" for at in results)
                    for at, result in results.items():
                        result.samples[subject.name].append(samples[at])
                self.log(f"{rows[min(results)].name}, round {number} of {rounds}, {subject.name}: {outcome}")
                self.save()
            order = order[1:] + order[:1]

    def compare_timed(
        self, rows: Sequence[Row], servers: Sequence[Server], measure: Callable[[Server, float], list[float]]
    ) -> None:
        """Like `compare`, but warm up first; ``measure`` also gets the duration of its run."""
        for server in servers if self.options.warm_up and self.wants(*rows) else ():
            measure(server, self.options.warm_up)
        self.compare(rows, servers, lambda server: measure(server, self.options.seconds))
