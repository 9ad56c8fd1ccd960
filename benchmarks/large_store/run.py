"""Run the steps on one server, and check the cluster after each of them."""

import shutil
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.harness.processes import ChildProcesses, memory_mib
from benchmarks.harness.programs import OURS, Program
from benchmarks.harness.session import FAILURES
from benchmarks.large_store.cluster import Cluster, Settings, status
from benchmarks.large_store.memory_limits import MemoryLimits
from benchmarks.large_store.monitors import sampling
from benchmarks.large_store.steps import OURS_ONLY, Figures, Step

LOG_TAIL_LINES = 15


@dataclass
class Outcome:
    """
    The result of one step on one server.

    It has no figures if the step could not be completed. ``details`` has the last lines of the logs and
    the last write error if there are problems, since the logs are deleted with the data.
    """

    server: str
    step: str
    figures: Figures = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)
    details: list[str] = field(default_factory=list)


def run(program: Program, steps: Sequence[Step], settings: Settings, parent: Path) -> Generator[Outcome]:
    """Yield the outcome of each step until one cannot be completed. Closing this deletes all data."""
    with (
        TemporaryDirectory(prefix="twistedetcd-bench-", dir=parent) as name,
        closing(MemoryLimits(settings.memory_bytes)) as limits,
        ChildProcesses() as children,
        closing(Cluster(children, limits, program, Path(name).resolve(), settings)) as cluster,
    ):
        for step in steps:
            if step.name in OURS_ONLY and program.name != OURS:
                continue
            try:
                figures = _measure(cluster, step)
            except FAILURES as error:
                yield Outcome(program.name, step.name, {}, [str(error), *_exits(cluster)], _details(cluster))
                return
            if step.leaves and all(other.needs != step.name for other in steps):
                copy = cluster.directory / step.leaves
                (shutil.rmtree if copy.is_dir() else Path.unlink)(copy)
            outcome = Outcome(program.name, step.name, figures)
            outcome.problems += find_problems(outcome, settings.disk_bytes_max)
            if outcome.problems:
                outcome.details = _details(cluster)
            yield outcome


def _measure(cluster: Cluster, step: Step) -> Figures:
    term = None if step.restarts else _term(cluster)
    with sampling(cluster.measure_disk_bytes) as disk:
        figures = step.run(cluster)
    leader = cluster.leader()
    figures |= {"heap_mib": memory_mib(leader.pid, "RssAnon"), "disk_mb": disk.highest / 1e6}
    cluster.check_data(leader)
    return figures if term is None else {**figures, "new_terms": _term(cluster) - term}


def _term(cluster: Cluster) -> int:
    return max(status(member).raftTerm for member in cluster.members)


def _exits(cluster: Cluster) -> Iterator[str]:
    """Describe the members that have exited, which explain most failed calls."""
    for member in cluster.members:
        try:
            member.check_running()
        except FAILURES as error:
            yield str(error)


def _details(cluster: Cluster) -> list[str]:
    lines = [f"last write error: {error}" for error in cluster.write_errors[-1:]]
    for log in sorted(cluster.directory.glob("*.log")):
        tail = log.read_text(errors="replace").splitlines()[-LOG_TAIL_LINES:]
        lines += [f"{log.name}: {line}" for line in tail]
    return lines


def find_problems(outcome: Outcome, disk_bytes_max: int) -> Iterator[str]:
    """Describe the figures that make a completed step fail."""
    figures = outcome.figures
    if figures.get("new_terms"):
        yield "an election happened"
    # etcd is documented to block writes while it defragments, so they time out on a large store.
    if figures.get("failed_writes") and (outcome.server == OURS or outcome.step != "defragmentation"):
        yield f"{figures['failed_writes']} of {figures['writes']} writes failed"
    if figures["disk_mb"] * 1e6 > disk_bytes_max:
        yield f"disk use exceeded the budget of {disk_bytes_max / 1e9:.1f} GB, which pauses the writers"
