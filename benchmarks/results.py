"""The results of a run, in the form that ``--json`` saves and that `report` and `chart` read."""

import argparse
import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from benchmarks.harness.programs import OURS

GO_CLIENT, BACKENDS, CLIENTS = "go-client", "backends", "python-clients"
"""The groups that have tables of their own."""
Sample = dict[str, float]
"""One run's figures: ``value``, in the row's unit, and any others."""


class Row(NamedTuple):
    """A measurement and its name for ``--rows``. Higher is better for a rate, and lower for other units."""

    name: str
    title: str
    unit: str


@dataclass
class Result:
    """One row's samples by server and round, and the reason why a server's samples are invalid, if any."""

    name: str
    title: str
    unit: str
    group: str
    rounds: int
    samples: dict[str, list[Sample]]
    problems: dict[str, str] = field(default_factory=dict)

    def median(self, server: str, figure: str = "value") -> float | None:
        """Return the median over all rounds, or ``None`` if a round was invalid or none has finished."""
        if server in self.problems or not self.samples.get(server):
            return None
        return median(sample[figure] for sample in self.samples[server])

    def ratio(self, baseline: str) -> float | None:
        """Return the ratio of the two medians, if it exists. Above 1, twistedetcd is better."""
        ours, theirs = self.median(OURS), self.median(baseline)
        if not ours or not theirs:
            return None
        return ours / theirs if self.unit.endswith("/s") else theirs / ours


@dataclass
class Results:
    """The results of a run. ``errors`` has the reason for each group of rows that was aborted."""

    machine: dict[str, Any]
    settings: dict[str, Any]
    baselines: list[str]
    rows: list[Result] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)

    def save(self, path: Path) -> None:
        """Replace the file atomically, so that an interruption leaves the previous results."""
        partial = path.with_name(path.name + ".partial")
        partial.write_text(json.dumps(asdict(self), indent=1, ensure_ascii=False) + "\n")
        partial.replace(path)

    @classmethod
    def load(cls, path: Path) -> Results:
        """Read a file that `save` wrote."""
        saved = json.loads(path.read_text())
        return cls(**{**saved, "rows": [Result(**row) for row in saved["rows"]]})


def from_command_line(parser: argparse.ArgumentParser, arguments: Sequence[str] | None = None) -> Results:
    """Read the results that a command line names, with only the baselines that it selects."""
    parser.add_argument("report", type=Path, help="the --json file of a run")
    parser.add_argument("--baselines", metavar="NAMES", help="comma-separated, as in 3.6.17,before (all)")
    options = parser.parse_args(arguments)
    try:
        results = Results.load(options.report)
    except (OSError, ValueError, TypeError, KeyError) as error:
        parser.error(f"cannot read {options.report} as a --json file of this release: {error}")
    if options.baselines:
        known = {short: name for name in results.baselines for short in (name, name.removeprefix("etcd "))}
        wanted = [name.strip() for name in options.baselines.split(",") if name.strip()]
        if not wanted or not known.keys() >= set(wanted):
            parser.error(f"--baselines must be among: {', '.join(results.baselines)}")
        results.baselines = [known[name] for name in wanted]
    return results
