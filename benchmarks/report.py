"""Print a ``--json`` file as Markdown tables: ``python -m benchmarks.report REPORT``."""

import argparse
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from statistics import geometric_mean

from benchmarks.harness.programs import OURS
from benchmarks.results import BACKENDS, CLIENTS, GO_CLIENT, Result, Results, from_command_line

OUTLIER = "txn-mixed"
_FIGURES = {"value": "Requests/s", "p50_ms": "p50, ms", "p99_ms": "p99, ms", "cpu_us": "CPU, µs"}


def number(value: float | None) -> str:
    """Format a figure with at least three significant digits."""
    if value is None:
        return "n/a"
    return f"{value:,.0f}" if value >= 99.95 else f"{value:#.3g}"


def format_ratios(ratios: Iterable[float | None]) -> str:
    return " / ".join("n/a" if ratio is None else f"{ratio:.2f}" for ratio in ratios)


def _mean(rows: Sequence[Result], baseline: str) -> float | None:
    ratios = [ratio for row in rows if (ratio := row.ratio(baseline)) is not None]
    return geometric_mean(ratios) if len(ratios) == len(rows) else None


def table(header: Sequence[str], lines: Iterable[Sequence[str]]) -> str:
    head, *body = ("| " + " | ".join(cells) + " |" for cells in (header, *lines))
    return "\n".join([head, "|---|" + "--:|" * (len(header) - 1), *body])


def throughput_table(rows: Sequence[Result], baselines: Sequence[str]) -> str:
    """Return the table of the workloads of etcd's benchmark program, with their geometric means."""
    servers = [OURS, *baselines]
    lines = [
        [row.title, format_ratios(map(row.ratio, baselines))]
        + [" / ".join(number(row.median(server, figure)) for server in servers) for figure in _FIGURES]
        for row in rows
    ]
    means = {f"Geometric mean of {len(rows)}": rows}
    if 0 < len(others := [row for row in rows if row.name != OUTLIER]) < len(rows):
        means["The same without the mixed workload"] = others
    for title, chosen in means.items():
        lines.append([title, format_ratios(_mean(chosen, name) for name in baselines), *[""] * len(_FIGURES)])
    return f"Cells give {' / '.join(servers)}.\n\n" + table(["Workload", "Ratio", *_FIGURES.values()], lines)


def _comparison_table(rows: Sequence[Result], baselines: Sequence[str]) -> str:
    servers = [OURS, *baselines]
    lines = (
        [f"{row.title}, {row.unit}", f"`{row.name}`", format_ratios(map(row.ratio, baselines))]
        + [number(row.median(server)) for server in servers]
        for row in rows
    )
    return table(["Measurement", "`--rows`", "Ratio", *servers], lines)


def variant_table(heading: str, rows: Sequence[Result]) -> str:
    """
    Return a table with a line for each variant, such as a backend, and a column for each row.

    Rows that compare other variants get a table of their own.
    """
    tables = []
    for names, group in groupby(rows, key=lambda row: list(row.samples)):
        columns = list(group)
        lines = ([name, *(number(row.median(name)) for row in columns)] for name in names)
        tables.append(table([heading, *(f"{row.title}, {row.unit}" for row in columns)], lines))
    return "\n\n".join(tables)


def notes(results: Results) -> Iterator[str]:
    """Describe each row that is invalid or incomplete, and each group that was aborted."""
    for row in results.rows:
        for name, samples in row.samples.items():
            if name in row.problems:
                yield f"- `{row.name}` is invalid for {name}: {row.problems[name]}"
            elif len(samples) < row.rounds:
                yield f"- `{row.name}` has only {len(samples)} of {row.rounds} rounds for {name}."
    yield from (f"- {error}" for error in results.errors)


def markdown(results: Results) -> str:
    """Return the machine's description, the tables, and notes on invalid or incomplete rows."""
    parts = [
        "; ".join(f"{name}: {value}" for name, value in results.machine.items()),
        "Figures are medians, and each ratio is that of two medians. Above 1, twistedetcd is better.",
    ]
    if rows := [row for row in results.rows if row.group == GO_CLIENT]:
        parts.append(throughput_table(rows, results.baselines))
    if rows := [row for row in results.rows if row.group not in (GO_CLIENT, BACKENDS, CLIENTS)]:
        parts.append(_comparison_table(rows, results.baselines))
    for group, heading in ((BACKENDS, "Backend"), (CLIENTS, "Client")):
        if rows := [row for row in results.rows if row.group == group]:
            parts.append(variant_table(heading, rows))
    return "\n\n".join([*parts, "\n".join(notes(results))]).strip()


if __name__ == "__main__":
    print(markdown(from_command_line(argparse.ArgumentParser("python -m benchmarks.report", None, __doc__))))
