"""
Measure every figure of docs/performance.md, benchmarks/RESULTS.md and the README, and rewrite them.

Each finished step is saved, so the same command resumes an interrupted run, and repeats the steps that
failed. The pages change only once all steps have valid results. benchmarks/RESULTS.md lists what a run needs.
"""

import argparse
import fcntl
import json
import os
import signal
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.__main__ import INTERRUPTED
from benchmarks.crowds import allow_many_connections
from benchmarks.figures import conditions, pages, steps, tables
from benchmarks.harness.processes import BenchError
from benchmarks.harness.programs import Program, etcd_program, find_etcds, our_program
from benchmarks.harness.session import FAILURES
from benchmarks.results import Results

CHECKOUT = Path(__file__).parents[2]


def parser() -> argparse.ArgumentParser:
    """Return the command-line parser."""
    options = argparse.ArgumentParser("python -m benchmarks.figures", description=__doc__)
    options.add_argument(
        "--rounds",
        type=int,
        default=3,
        help=f"of most rows (3); those of three members with TLS get at least {steps.THREE_ROUNDS_MIN}",
    )
    options.add_argument(
        "--smoke-test",
        action="store_true",
        help="run each step once at a tiny size, and write the pages to build/figures-smoke-test instead",
    )
    return options


def _check_unchanged(directory: Path, current: Mapping[str, Any]) -> None:
    """Record the conditions of a new run, or raise `BenchError` if its saved steps had others."""
    path = directory / "conditions"
    if not any(directory.glob("*.json")):
        path.write_text(json.dumps(current, indent=1) + "\n")
    saved = json.loads(path.read_text())
    if changed := [name for name in current if saved.get(name) != current[name]]:
        raise BenchError(
            f"The results in {directory} were measured under other conditions ({', '.join(changed)}). "
            "Undo the change to resume, or delete that directory to measure everything again."
        )


def _run_steps(
    plan: Sequence[steps.Step], programs: Sequence[Program], directory: Path, is_unchanged: Callable[[], bool]
) -> list[Results]:
    """Return the results of all steps, measuring those that are not saved; or raise `BenchError`."""
    finished, failures = [], []
    for number, step in enumerate(plan, 1):
        name = step.group.name
        path, unfinished = directory / f"{name}.json", directory / f"{name}.unfinished"
        heading = f"Step {number} of {len(plan)}, {name}"
        if path.exists() and Results.load(path).settings == step.settings:
            print(f"{heading}: already measured.", flush=True)
        else:
            print(f"{heading}: measuring.", flush=True)
            started_at = time.monotonic()
            problems = steps.measure(step, programs, unfinished)
            if not is_unchanged():
                raise BenchError(
                    f"The code or a program changed during the step {name}, so it was not saved."
                )
            if problems:
                print(f"{heading}: failed.", *problems, sep="\n", flush=True)
                failures.append(name)
                continue
            unfinished.replace(path)
            print(f"{heading}: took {time.monotonic() - started_at:.0f} s.", flush=True)
        finished.append(Results.load(path))
    if failures:
        raise BenchError(f"No page was changed. Run the command again to repeat: {', '.join(failures)}.")
    return finished


def _read_pages() -> dict[str, str]:
    texts = {name: (CHECKOUT / name).read_text() for name in (pages.MANUAL, pages.RESULTS, pages.README)}
    pages.check_markers(texts.values(), tables.BLOCKS)
    return texts


def _write_pages(figures: tables.Figures, root: Path) -> None:
    blocks = {name: generate(figures) for name, generate in tables.BLOCKS.items()}
    texts = {name: pages.fill(text, blocks) for name, text in _read_pages().items()}
    texts[pages.CHART] = tables.throughput_chart(figures)
    for name, text in texts.items():
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_text(text)
        print(f"Wrote {root / name}.")


def _run(options: argparse.Namespace) -> None:
    plan = steps.plan(options.rounds, options.smoke_test)
    path, *others = find_etcds(os.environ)
    if others:
        raise BenchError("ETCD must name a single program.")
    etcd = etcd_program(path)
    sizes = steps.SMOKE if options.smoke_test else steps.REAL
    if missing := list(conditions.missing_prerequisites(etcd, sizes.large_store_keys)):
        raise BenchError("\n".join(missing))
    _read_pages()  # A wrong marker must not show only after the last step.
    directory = CHECKOUT / "build" / ("figures-smoke-test" if options.smoke_test else "figures")
    directory.mkdir(parents=True, exist_ok=True)
    with (directory / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise BenchError(f"Another run is using {directory}.") from error
        describe = partial(conditions.describe, CHECKOUT, etcd)
        current = describe()
        _check_unchanged(directory, current)
        results = _run_steps(plan, [our_program(""), etcd], directory, lambda: describe() == current)
        _write_pages(tables.Figures(results, current), directory if options.smoke_test else CHECKOUT)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command, and return its exit status."""
    options = parser().parse_args(arguments)
    try:
        _run(options)
    except FAILURES as error:
        print(error, file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("Interrupted. The same command resumes with the unfinished step.", file=sys.stderr)
        return INTERRUPTED
    return 0


if __name__ == "__main__":
    # Treat these signals like Ctrl-C, so that unwinding the stack kills the child processes.
    for signal_number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(signal_number) is not signal.SIG_IGN:  # as under nohup
            signal.signal(signal_number, signal.default_int_handler)
    allow_many_connections()
    sys.exit(main())
