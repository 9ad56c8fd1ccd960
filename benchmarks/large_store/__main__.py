"""
Take one large store through restarts, snapshot, restore, backup, maintenance and member replacement.

twistedetcd runs first, then the program in the ETCD environment variable with the same keys. The exit status
is 1 if a step or a write fails, if data differs, or if an election happens.
"""

import argparse
import json
import math
import os
import re
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import asdict, replace
from pathlib import Path

from benchmarks.harness.machine import host_info
from benchmarks.harness.processes import BenchError
from benchmarks.harness.programs import OURS, etcd_program, find_etcds, our_program, with_distinct_names
from benchmarks.large_store.cluster import Settings
from benchmarks.large_store.dataset import VALUE_BYTES_MAX, Dataset, stored_bytes_per_key
from benchmarks.large_store.run import Outcome, run
from benchmarks.large_store.steps import OUR_CTL, OUR_UTL, STEPS, Step, count_copies
from benchmarks.report import number, table

SERVERS = (OURS, "etcd")
STEP_NAMES = [step.name for step in STEPS]
_TITLES = {
    "seconds": "Time, s",
    "heap_mib": "Leader's heap, MiB",
    "disk_mb": "Peak disk, MB",
    "new_terms": "New terms",
    "writes": "Writes",
    "failed_writes": "Failed writes",
    "slowest_write_ms": "Slowest write, ms",
    "voting_seconds": "Promoted and current, s",
    "heap_growth_mib": "Leader's heap growth, MiB",
    "receiver_disk_ratio": "Receiver's peak disk / store",
    "snapshots_sent": "Snapshots sent",
    "store_mb": "Store in use, MB",
    "file_mb": "File, MB",
    "read_mb": "Read from disk, MB",
    "tool_seconds": "Restore command alone, s",
}
_TABLES = (slice(0, 7), slice(7, 11), slice(11, None))
"""The columns of each table, as parts of `_TITLES`."""


def quantity(text: str) -> int:
    """Parse a positive number with an optional unit, such as ``8GB``, ``1.5 GiB``, ``5M`` or ``5,000``."""
    match = re.fullmatch(r"(\d+(?:[,_]\d{3})*(?:\.\d+)?) *(?:([kmgt])(i?))?b?", text.strip().lower())
    if match:
        digits, prefix, is_binary = match.groups()
        unit = (1024 if is_binary else 1000) ** " kmgt".index(prefix or " ")
        if value := round(float(digits.replace(",", "")) * unit):
            return int(value)
    raise argparse.ArgumentTypeError(f"{text!r} is not a positive quantity such as 500, 5M, 8GB or 8KiB")


def value_sizes(text: str) -> range:
    """Parse a size, or an inclusive range of sizes such as ``8KiB-10KiB``."""
    low, _, high = text.partition("-")
    sizes = range(quantity(low), quantity(high or low) + 1)
    if not sizes or sizes[-1] > VALUE_BYTES_MAX or (high and low.isdigit() and not high.isdigit()):
        raise argparse.ArgumentTypeError(
            f"{text!r} is not a size or a range such as 8KiB-10KiB, of at most {VALUE_BYTES_MAX} bytes"
        )
    return sizes


def _names(text: str, known: Sequence[str]) -> list[str]:
    names = text.replace(",", " ").split()
    if not names or not set(names) <= set(known):
        raise argparse.ArgumentTypeError(f"{text!r} is not a comma-separated list of: {', '.join(known)}")
    return names


def select_steps(text: str) -> list[Step]:
    """Return the steps in a comma-separated list and the steps that they need, in running order."""
    wanted = set(_names(text, STEP_NAMES))
    for step in reversed(STEPS):
        if step.name in wanted:
            wanted.add(step.needs)
    return [step for step in STEPS if step.name in wanted]


def parser() -> argparse.ArgumentParser:
    """Return the parser of the command line."""
    result = argparse.ArgumentParser("python -m benchmarks.large_store", description=__doc__)
    size = result.add_mutually_exclusive_group(required=True)
    size.add_argument("--size", type=quantity, help="twistedetcd's dbSizeInUse to aim for, such as 8GB")
    size.add_argument("--keys", type=quantity, help="number of keys, such as 5M")
    add = result.add_argument
    add("--value-bytes", type=value_sizes, default="8KiB-10KiB", help="a size or a range (%(default)s)")
    steps_help = f"steps to run, along with those that they need (all: {', '.join(STEP_NAMES)})"
    add("--steps", type=select_steps, default=STEPS, help=steps_help)
    add("--servers", type=lambda text: _names(text, SERVERS), default=",".join(SERVERS), help="(%(default)s)")
    add(
        "--memory",
        type=quantity,
        help="limit each member's and tool's memory, with its page cache; needs root",
    )
    add("--backend", default="lmdb", help="twistedetcd's backend (%(default)s)")
    add("--write-rate", type=quantity, default=500, help="puts/s in defragmentation and replacement (500)")
    add("--timeout", type=quantity, default=1200, help="limit on each wait, in seconds (1200)")
    add("--directory", type=Path, default=tempfile.gettempdir(), help="where to keep the data (%(default)s)")
    add("--json", type=Path, help="also save the results in this file, after each step")
    return result


def _cell(value: float | None) -> str:
    return f"{value:,}" if isinstance(value, int) else number(value)


def markdown(outcomes: Sequence[Outcome]) -> str:
    """Return tables with a row for each step, in which a cell has the figures of all servers."""
    servers = list(dict.fromkeys(outcome.server for outcome in outcomes))
    figures = {(outcome.step, outcome.server): outcome.figures for outcome in outcomes}

    def cell(step: str, name: str) -> str:
        values = [figures.get((step, server), {}).get(name) for server in servers]
        return "" if values.count(None) == len(values) else " / ".join(map(_cell, values))

    parts = [f"Cells give {' / '.join(servers)}."]
    for names in (list(_TITLES)[columns] for columns in _TABLES):
        lines = [[step, *(cell(step, name) for name in names)] for step in STEP_NAMES]
        if lines := [line for line in lines if any(line[1:])]:
            parts.append(table(["Step", *(_TITLES[name] for name in names)], lines))
    peak_mb = max((one.get("disk_mb", 0) for one in figures.values()), default=0)
    return "\n\n".join([*parts, f"Peak disk use: {number(peak_mb / 1000)} GB."])


def _tools(etcds: Sequence[str]) -> tuple[Path, Path]:
    """Return the tools that all servers share: those beside the first etcd, or else twistedetcd's."""

    def find(name: str, fallback: Path) -> Path:
        return next(filter(Path.exists, (Path(etcd).with_name(name) for etcd in etcds[:1])), fallback)

    return find("etcdctl", OUR_CTL), find("etcdutl", OUR_UTL)


def _benchmark(options: argparse.Namespace, outcomes: list[Outcome]) -> None:
    """Run the selected servers, and append to ``outcomes`` after each step."""
    etcds = find_etcds(os.environ) if "etcd" in options.servers or os.environ.get("ETCD") else []
    ours = our_program("")
    with_backend = replace(ours, argv=lambda config: [*ours.argv(config), f"--backend={options.backend}"])
    programs = [with_backend] if OURS in options.servers else []
    programs += map(etcd_program, etcds if "etcd" in options.servers else [])
    sizes = options.value_bytes
    dataset = Dataset(options.keys or math.ceil(options.size / stored_bytes_per_key(sizes)), sizes)
    settings = Settings(
        dataset,
        *_tools(etcds),
        options.write_rate,
        options.timeout,
        count_copies(options.steps),
        options.memory,
        options.backend,
    )
    restores = any(step.name == "restore" for step in options.steps)
    if restores and "etcd" in options.servers and settings.utl == OUR_UTL:
        raise BenchError(
            f"etcd cannot start on a directory that {OUR_UTL.name} restores; "
            f"put etcdutl beside {etcds[0]}, or leave restore out of --steps."
        )
    if (free := shutil.disk_usage(options.directory).free) < settings.disk_bytes_max:
        raise BenchError(
            f"{options.directory} has {free / 1e9:.1f} GB free, and these steps need "
            f"{settings.disk_bytes_max / 1e9:.1f} GB; free some space or use --directory."
        )
    with tempfile.TemporaryDirectory(dir=options.directory) as name:
        machine = host_info(Path(name))
    setup = {"keys": dataset.keys, "value_bytes": [sizes[0], sizes[-1]], "write_rate": options.write_rate}
    setup |= {"backend": options.backend, "memory_limit_bytes": options.memory}
    setup |= {"tools": [settings.ctl.name, settings.utl.name], "disk_bytes_max": settings.disk_bytes_max}
    print("; ".join(f"{name}: {value}" for name, value in (setup | machine).items()), end="\n\n", flush=True)

    def save() -> None:
        if options.json is not None:
            results = {**setup, "machine": machine, "outcomes": list(map(asdict, outcomes))}
            options.json.write_text(json.dumps(results, indent=1) + "\n")

    save()
    started = time.monotonic()
    for program in with_distinct_names(programs):
        with closing(run(program, options.steps, settings, options.directory)) as results:
            for outcome in results:
                outcomes.append(outcome)
                figures = [f"{name}={_cell(value)}" for name, value in outcome.figures.items()]
                text = " ".join([*figures, *(f"FAILED: {problem}" for problem in outcome.problems)])
                elapsed = time.monotonic() - started
                line = f"[{elapsed:5.0f} s] {program.name}, {outcome.step}: {text}"
                print(line, *outcome.details, sep="\n    ", file=sys.stderr, flush=True)
                save()


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command, and return its exit status."""
    options = parser().parse_args(arguments)
    outcomes: list[Outcome] = []
    errors = []
    try:
        _benchmark(options, outcomes)
    except (BenchError, OSError) as error:
        errors.append(f"The benchmark was aborted: {error}")
    except KeyboardInterrupt:
        errors.append("The benchmark was interrupted.")
    if outcomes:
        print(markdown(outcomes), flush=True)
    errors += [
        f"{one.server} failed in {one.step}: {problem}" for one in outcomes for problem in one.problems
    ]
    for line in errors:
        print(line, file=sys.stderr)
    return 1 if errors else 0


if __name__ == "__main__":
    for signal_number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(signal_number) != signal.SIG_IGN:  # as under nohup
            signal.signal(signal_number, signal.default_int_handler)  # so that the data is deleted
    sys.exit(main())
