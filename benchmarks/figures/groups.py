"""The separate benchmarks as groups of rows, so that all results have one format."""

from collections.abc import Sequence
from contextlib import closing
from functools import partial
from itertools import product
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from benchmarks import backup, catch_up, crowds, slow_disk
from benchmarks.harness.links import Link
from benchmarks.harness.processes import BenchError, ChildProcesses
from benchmarks.harness.programs import Program
from benchmarks.harness.session import Group, Session
from benchmarks.large_store import run as large_store
from benchmarks.large_store.cluster import Settings
from benchmarks.large_store.dataset import Dataset
from benchmarks.large_store.steps import OURS_ONLY, STEPS, count_copies
from benchmarks.results import Row, Sample

SLOW_DISKS = ("1ms", "10ms")
SLOW_DISK_RUNS = 2  # of --seconds
LARGE_VALUE_BYTES = 256
LARGE_PUTS_PER_SECOND = 500
LARGE_WAIT_SECONDS_MAX = 1200


def _single(name: str, rows: Sequence[Row], measure: partial[Sequence[Sample | float]]) -> Group:
    """Return a group in which ``measure`` starts its own servers, and gives a sample for each row."""
    return Group(name, rows, lambda session: session.compare(rows, session.programs, measure))


def _catch_up(missed_bytes: int, program: Program) -> Sequence[Sample | float]:
    link = Link(catch_up.ROUND_TRIP_MS / 1000, catch_up.RATE_MB * 1e6)
    result = catch_up.measure(program, link, missed_bytes)
    return [result.seconds, result.received_bytes / 1e6]


def catch_up_group(missed_bytes: int) -> Group:
    """Return the rows of `catch_up`."""
    rows = [
        Row("catch-up", f"Serving again after missing {missed_bytes / 1e6:g} MB", "s"),
        Row("catch-up-received", "Received meanwhile", "MB"),
    ]
    return _single("catch-up", rows, partial(_catch_up, missed_bytes))


def _crowd(case: crowds.Case, program: Program) -> Sequence[Sample | float]:
    outcome = crowds.measure(program, case)
    sample = {
        "value": outcome.longest_put_seconds,
        "crowd_seconds": outcome.crowd_seconds,
        "disturbed": float(outcome.was_disturbed),
    }
    if case.figure_title:
        sample["figure"] = inf if outcome.figure is None else outcome.figure
    return [sample]


def crowd_group(name: str, case: crowds.Case) -> Group:
    """Return the row of one case of `crowds`, whose value is the bystander's longest put."""
    row = Row(f"crowd-{name}", f"{case.size:,} {case.title}", "s")
    return _single(row.name, [row], partial(_crowd, case))


def slow_disk_group() -> Group:
    """Return the rows of `slow_disk`, whose values are puts per second."""
    rows = {
        (members, disk): Row(f"slow-disk-{members}-{disk}", f"{title}, {disk[:-2]} ms", "puts/s")
        for (members, title), disk in product(((1, "One member"), (3, "Three members")), SLOW_DISKS)
    }

    def measure(seconds: float, members: int, disk: str, program: Program) -> list[Sample]:
        outcome = slow_disk.measure(
            slow_disk.slowed(program, disk), members, seconds, SLOW_DISK_RUNS * seconds
        )
        if outcome.has_new_leader or any(latency.failed_count for latency in outcome.latencies):
            raise BenchError("the leader changed, or a request failed")
        medians = (latency.median_ms for latency in outcome.latencies)
        return [{"value": outcome.puts_per_second, **dict(zip(slow_disk.PROBES, medians, strict=True))}]

    def run(session: Session) -> None:
        for (members, disk), row in rows.items():
            session.compare([row], session.programs, partial(measure, session.options.seconds, members, disk))

    return Group("slow-disk", list(rows.values()), run)


class _Encryption(NamedTuple):
    name: str
    key_files: Sequence[Path]


def encryption_group(keys: int) -> Group:
    """Return the rows of `backup.encryption`, which compare plain backups with encrypted ones."""
    rows = {
        "snapshot, MB": Row("encryption-size", "Snapshot", "MB"),
        "backup, s": Row("encryption-backup", "Backup", "s"),
        "backup, MiB": Row("encryption-backup-heap", "The member's peak heap", "MiB"),
        "restore, s": Row("encryption-restore", "Restore", "s"),
        "restore, MiB": Row("encryption-restore-heap", "The tool's peak heap", "MiB"),
    }

    def run(session: Session) -> None:
        with TemporaryDirectory(dir=session.directory) as home, ChildProcesses() as children:

            def measure(variant: _Encryption) -> list[float]:
                figures = backup.back_up_and_restore(children, Path(home), *variant.key_files)
                return [figures[title] for title in rows]

            key_file = backup.prepare_encryption(children, Path(home), keys)
            variants = [_Encryption("Plain", []), _Encryption("Encrypted", [key_file])]
            session.compare(list(rows.values()), variants, measure)

    return Group("encryption", list(rows.values()), run)


def large_store_settings(keys: int, etcd: Program) -> Settings:
    """Return the settings of the large store, for which both servers use etcd's tools."""
    dataset = Dataset(keys, range(LARGE_VALUE_BYTES, LARGE_VALUE_BYTES + 1))
    [ctl], [utl] = etcd.tool("ctl"), etcd.tool("utl")
    return Settings(
        dataset, Path(ctl), Path(utl), LARGE_PUTS_PER_SECOND, LARGE_WAIT_SECONDS_MAX, count_copies(STEPS)
    )


def large_store_group(keys: int) -> Group:
    """Return a row for each step of `large_store` that both servers have. Its value is the step's time."""
    steps = [step for step in STEPS if step.name not in OURS_ONLY]
    rows = [Row(f"store-{step.name}", f"{keys:,} keys: {step.name}", "s") for step in steps]

    def measure(session: Session, program: Program) -> list[Sample]:
        settings = large_store_settings(keys, session.programs[1])
        samples = []
        with closing(large_store.run(program, steps, settings, session.directory)) as outcomes:
            for outcome in outcomes:
                if outcome.problems:
                    raise BenchError(
                        "\n".join([f"{outcome.step} failed:", *outcome.problems, *outcome.details])
                    )
                session.log(f"{program.name}, {outcome.step}: {outcome.figures['seconds']:.1f} s")
                samples.append({"value": outcome.figures["seconds"], **outcome.figures})
        return samples

    def run(session: Session) -> None:
        session.compare(rows, session.programs, partial(measure, session))

    return Group("large-store", rows, run)
