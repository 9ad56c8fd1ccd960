"""What ``make figures`` measures, in steps that are saved one by one."""

import argparse
from collections.abc import Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from benchmarks import __main__ as bench
from benchmarks import catch_up, crowds, report, rows
from benchmarks.figures import groups
from benchmarks.harness.machine import host_info
from benchmarks.harness.programs import Program
from benchmarks.harness.session import Group, Session
from benchmarks.results import BACKENDS, CLIENTS, GO_CLIENT, Results
from benchmarks.workloads.python_clients import THIRD_PARTY_CLIENTS

KILLS = 5
THREE_ROUNDS_MIN = 5
"""The CPU time of three members varies too much for fewer."""


class Sizes(NamedTuple):
    """The sizes that the main benchmark's options do not cover. ``crowd`` replaces each crowd's, if not 0."""

    large_store_keys: int
    encrypted_keys: int
    missed_bytes: int
    crowd: int


REAL = Sizes(5_000_000, 200_000, catch_up.MISSED_BYTES, 0)
SMOKE = Sizes(10_000, 2000, 400_000, 5)


class Step(NamedTuple):
    """
    The measurement of one group.

    Attributes:
        group: The group, which also names the step.
        settings: The options of the main benchmark. A saved result counts only if it has the same.
        left_out: Parts of the names of rows that the manual does not report.
        variants: What the group would skip if it were unavailable, but the manual reports.
    """

    group: Group
    settings: Mapping[str, float]
    left_out: Sequence[str] = ()
    variants: Sequence[str] = ()


def plan(rounds: int, is_smoke_test: bool) -> list[Step]:
    """Return the steps in running order."""
    sizes = SMOKE if is_smoke_test else REAL
    options = bench.parser().parse_args(["--quick" if is_smoke_test else f"--rounds={rounds}"])
    bench.resolve_options(options)
    names = (*bench.SIZES, "warm_up", "requests", "idle_watches", "quick")
    usual = {name: getattr(options, name) for name in names}
    main = {group.name: group for group in rows.groups(options.keys, options.large_keys)}
    three_rounds = 1 if is_smoke_test else max(THREE_ROUNDS_MIN, rounds)
    cases = {name: case._replace(size=sizes.crowd or case.size) for name, case in crowds.CASES.items()}
    return [
        # It comes first, because it installs packages, which may fail.
        Step(main[CLIENTS], usual | {"seconds": options.seconds / 2}, variants=list(THIRD_PARTY_CLIENTS)),
        Step(main[BACKENDS], usual, variants=["berkeleydb", "lmdb", "memory"]),
        Step(main["three"], usual | {"rounds": three_rounds}, ["-count-", "-wakeups"]),
        Step(main["distance"], usual),
        # Only the row that is left out depends on the duration.
        Step(main["apiserver"], usual | {"seconds": 0.01}, ["apiserver-idle"]),
        Step(main["cluster"], usual | {"kills": min(KILLS, options.kills)}),
        *(Step(main[name], usual) for name in (GO_CLIENT, "bulk", "kubernetes", "watches", "starting")),
        *(Step(main[name], usual) for name in ("history", "pauses")),
        Step(main["large"], usual | {"rounds": 1}),
        Step(groups.catch_up_group(sizes.missed_bytes), usual),
        Step(groups.slow_disk_group(), usual),
        Step(groups.encryption_group(sizes.encrypted_keys), usual),
        *(Step(groups.crowd_group(name, case), usual) for name, case in cases.items()),
        Step(groups.large_store_group(sizes.large_store_keys), usual | {"rounds": 1}),
    ]


def measure(step: Step, programs: Sequence[Program], path: Path) -> list[str]:
    """Run a step, save its samples in ``path`` as they arrive, and return what makes them unusable."""
    options = argparse.Namespace(**step.settings, json=path)
    reported = (row for row in step.group.rows if not any(part in row.name for part in step.left_out))
    selected = dict.fromkeys(reported, step.group.name)
    with TemporaryDirectory(prefix="twistedetcd-bench-") as name:
        results = Results(host_info(Path(name)), dict(step.settings), [one.name for one in programs[1:]])
        Session(options, programs, selected, Path(name), results).run(step.group)
    measured = {variant for row in results.rows for variant in row.samples}
    return [
        *report.notes(results),
        *(f"- {one} was skipped." for one in step.variants if one not in measured),
    ]
