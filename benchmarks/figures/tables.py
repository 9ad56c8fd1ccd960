"""The generated parts of the manual and the README, by the names of their markers."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from math import inf
from statistics import median
from typing import Any

from benchmarks import chart, crowds, report
from benchmarks.harness.programs import OURS
from benchmarks.results import BACKENDS, CLIENTS, GO_CLIENT, Result, Results
from benchmarks.workloads.distance import ROUND_TRIPS_MS

LEVEL_RATIO = 1.05
"""The README names no winner within this factor."""


def _cell(value: float, is_whole: bool) -> str:
    if value == inf:
        return "did not finish"
    return f"{value:,g}" if is_whole or not value else report.number(value)


class Figures:
    """The rows of all steps by their names, and the conditions under which they were measured."""

    def __init__(self, steps: Sequence[Results], conditions: Mapping[str, Any]) -> None:
        self.conditions = conditions
        self.etcd: str = conditions["etcd"]
        self.servers = (OURS, self.etcd)
        self.rows = {row.name: row for results in steps for row in results.rows}
        self.fsync_ms = median(results.machine["fdatasync_microseconds"] for results in steps) / 1000

    def group(self, name: str) -> list[Result]:
        return [row for row in self.rows.values() if row.group == name]

    def medians(self, name: str) -> list[float]:
        """Return both servers' medians of a row, or of one of its other figures, as in ``row:figure``."""
        row, _, figure = name.partition(":")
        samples = self.rows[row].samples
        return [median(sample[figure or "value"] for sample in samples[server]) for server in self.servers]

    def cells(self, name: str) -> list[str]:
        is_whole = name.endswith(":failed_writes") or (name.startswith("crowd-flood") and ":" in name)
        return [_cell(value, is_whole) for value in self.medians(name)]

    def pair(self, name: str) -> str:
        return " / ".join(self.cells(name))

    def ratio(self, name: str) -> str:
        """Return a row's ratio. Its other figures have none."""
        return "" if ":" in name else report.format_ratios([self.rows[name].ratio(self.etcd)])


def _comparison(names: str, figures: Figures) -> str:
    rows = (figures.rows[name] for name in names.split())
    return _labeled("Measurement", {f"{row.title}, {row.unit}": row.name for row in rows}, figures)


def _labeled(heading: str, names: Mapping[str, str], figures: Figures) -> str:
    lines = ([label, figures.ratio(name), *figures.cells(name)] for label, name in names.items())
    return report.table([heading, "Ratio", OURS, "etcd"], lines)


def _grid(
    heading: str,
    lines: Mapping[str, str],
    columns: Mapping[str, object],
    figures: Figures,
    has_ratios: bool = False,
) -> str:
    """Return a table of pairs. Each column completes the name of each line's row, in place of ``{}``."""

    def cell(name: str) -> str:
        return figures.pair(name) + (f" ({figures.ratio(name)})" if has_ratios else "")

    body = ([label, *(cell(name.format(part)) for part in columns.values())] for label, name in lines.items())
    return report.table([heading, *columns], body)


def _crowds(cases: str, column: str, figure: str, figures: Figures) -> str:
    lines = []
    for row in (figures.rows[f"crowd-{case}"] for case in cases.split()):
        counts = (sum(sample["disturbed"] for sample in row.samples[server]) for server in figures.servers)
        disturbed = " / ".join(f"{count:.0f} of {row.rounds}" for count in counts)
        other = "" if row.name in _UNTIMED_CROWDS else figures.pair(f"{row.name}:{figure}")
        lines.append([row.title, figures.pair(row.name), other, disturbed])
    return report.table(["Load", "The other client's longest put, s", column, "Disturbed rounds"], lines)


def _floods(figures: Figures) -> str:
    return _crowds("flood8 flood200", f"Recovery, s (limit {crowds.RECOVERY_SECONDS_MAX})", "figure", figures)


def _slow_disks(figures: Figures) -> str:
    lines = {row.title: row.name + "{}" for row in figures.group("slow-disk")}
    columns = {"Puts/s": ""} | {
        f"{one}, median ms": f":{one}" for one in ("Linearizable get", "Lease renewal")
    }
    return _grid("Members, and delay of each fsync", lines, columns, figures)


def _conditions(figures: Figures) -> str:
    def rounds(name: str) -> str:
        count = figures.rows[name].rounds
        return "a single round" if count == 1 else f"{count} rounds"

    facts = figures.conditions
    return (
        f"This page compares twistedetcd {facts[OURS]} with {figures.etcd}. Servers and clients shared "
        f"{facts['cores']} cores ({facts['cpu']}) and {facts['memory_bytes'] / 1e9:.0f} GB of memory.\n"
        f"The disk had {facts['filesystem']}, and an fdatasync took {figures.fsync_ms:.2f} ms. "
        f"Python was {facts['python']}, and kube-apiserver {facts['kube-apiserver']}.\n"
        f"Most figures rest on {rounds('put-1')}. Those of three members with TLS rest on "
        f"{rounds('three-apiserver-steady')}, those of the distance between members on "
        f"{rounds('distance-2-leader-put')}, and failover on {rounds('failover')}.\n"
        f"Those with a million keys or more rest on {rounds('store-fill')}."
    )


def _headlines(figures: Figures) -> str:
    lines = []
    for label, name in _HEADLINES.items():
        ours, theirs = figures.medians(name)
        if max(ours, theirs) <= LEVEL_RATIO * min(ours, theirs):
            ahead = "Neither"
        else:
            is_rate = name in figures.rows and figures.rows[name].unit.endswith("/s")
            ahead = OURS if (ours > theirs) == is_rate else "etcd"
        lines.append([label, *figures.cells(name), ahead])
    facts = figures.conditions
    heading = f"On {facts['cores']} cores, shared with the client"
    return report.table([heading, f"{OURS} {facts[OURS]}", figures.etcd, "Ahead"], lines)


def throughput_chart(figures: Figures) -> str:
    """Return the SVG chart of the throughput table."""
    rows = figures.group(GO_CLIENT)
    return chart.chart({row.title: {figures.etcd: row.ratio(figures.etcd) or 0.0} for row in rows}) + "\n"


_HEADLINES = {
    "Puts per second from 1,000 clients to three members, without TLS": "cluster-put-1000",
    "Time to the first put after the leader's process is killed, ms": "failover",
    "Latency of one client's put through a follower, with TLS and 2 ms round trips, as between cloud zones, "
    "ms": "distance-2-follower-put",
    "CPU time of three members for each heartbeat of 500 Kubernetes nodes, µs": "three-apiserver-steady",
    "Heap of each of those members, MiB": "three-apiserver-heap",
    "Restart with five million keys and a cold cache, s": "store-cold-restart",
    "Another client's longest put during a [flood of writes](benchmarks/RESULTS.md#crowds) over 200 "
    "connections, s": "crowd-flood200",
    "Recovery after that flood, s": "crowd-flood200:figure",
}
_KUBERNETES = {
    "Creating a pod, eight writers, CPU µs": "three-{}-create",
    "A node's heartbeat, eight writers, CPU µs": "three-{}-heartbeat",
    "A node's heartbeat, 50 per second, CPU µs": "three-{}-steady",
    "Idle, % of a core": "three-{}-idle",
    "Heap of a member, MiB": "three-{}-heap",
}
_FOLLOWER = {
    "Put": "three-follower-put-{}",
    "Put, until its watch event": "three-follower-watch-{}",
    "Get": "three-follower-get-{}",
}
_DISTANCE = {
    "Put through the leader": "distance-{}-leader-put",
    "Put through a follower": "distance-{}-follower-put",
    "Get through the leader": "distance-{}-leader-get",
    "Get through a follower": "distance-{}-follower-get",
    "Round trip, measured during puts": "distance-{}-round-trip",
}
_RENEWALS = {
    "100 per second, CPU µs": "three-{}-renewal-cpu",
    "100 per second, median µs": "three-{}-renewal-latency",
    "Members 2 ms apart, median ms": "distance-2-{}-renewal",
    "Members 20 ms apart, median ms": "distance-20-{}-renewal",
}
_PAUSES = {
    "`hashkv`": "pause-hash-{}",
    "`snapshot save`": "pause-snapshot-{}",
    "Compaction": "pause-compaction-{}",
}
_PAUSE_COLUMNS = {
    "Put, p99 ms": "put-p99",
    "Longest put, ms": "put-longest",
    "Longest get, ms": "get-longest",
}
_LARGE_STORE = {
    "Size in use, MB": "store-fill:store_mb",
    "Restart, cold cache, s": "store-cold-restart",
    "Heap after that restart, MiB": "store-cold-restart:heap_mib",
    "Restart after a kill, warm cache, s": "store-warm-restart",
    "`snapshot save`, s": "store-snapshot",
    "`etcdutl snapshot restore`, and the first start, s": "store-restore",
    "Compaction, after a tenth of the keys were overwritten, s": "store-compaction",
    "Slowest write during the compaction, ms": "store-compaction:slowest_write_ms",
    "Defragmentation, s": "store-defragmentation",
    "Slowest write during the defragmentation, ms": "store-defragmentation:slowest_write_ms",
    "Writes that failed during the defragmentation": "store-defragmentation:failed_writes",
    "A new member serves, s": "store-new-member",
    "Slowest write while it joins, ms": "store-new-member:slowest_write_ms",
    "Replacing one of three members, s": "store-replacement",
    "Slowest write during the replacement, ms": "store-replacement:slowest_write_ms",
    "Growth of the leader's heap during the replacement, MiB": "store-replacement:heap_growth_mib",
    "The replacement's peak disk use, as a multiple of its store": "store-replacement:receiver_disk_ratio",
}
_UNTIMED_CROWDS = ("crowd-close", "crowd-login")  # The server cannot change how long they take.
_CROWD_EFFECTS = {crowds.CASES[case].figure_title: f"crowd-{case}:figure" for case in ("busy", "login")}

BLOCKS: dict[str, Callable[[Figures], str]] = {
    "headlines": _headlines,
    "conditions": _conditions,
    "kubernetes": partial(
        _grid,
        "Under kube-apiserver",
        _KUBERNETES,
        {"Plain members (ratio)": "apiserver", "Managed members (ratio)": "managed"},
        has_ratios=True,
    ),
    "follower": partial(
        _grid,
        "One client, through a follower",
        _FOLLOWER,
        {"CPU, µs (ratio)": "cpu", "Median latency, µs (ratio)": "latency"},
        has_ratios=True,
    ),
    "distance": partial(
        _grid, "Median latency, ms", _DISTANCE, {f"{one} ms apart": one for one in ROUND_TRIPS_MS}
    ),
    "renewals": partial(
        _grid, "Renewal", _RENEWALS, {"Through the leader": "leader", "Through a follower": "follower"}
    ),
    "catch-up": partial(_comparison, "catch-up catch-up-received"),
    "apiserver": partial(_comparison, "apiserver-create apiserver-heartbeat apiserver-list apiserver-heap"),
    "throughput": lambda figures: report.throughput_table(figures.group(GO_CLIENT), [figures.etcd]),
    "history": partial(
        _comparison,
        "history-restart history-heap history-hashkv history-snapshot history-status history-restore "
        "history-cold history-compaction",
    ),
    "pauses": partial(_grid, "During", _PAUSES, _PAUSE_COLUMNS),
    "watches": partial(_comparison, "list-pods keys-only watch-latency watch-fanout failover"),
    "starts": partial(_comparison, "start-server start-ctl start-utl start restart large-restart"),
    "bulk": partial(_comparison, "snapshot delete put-after-delete large-memory"),
    "large-store": partial(_labeled, "Measurement", _LARGE_STORE),
    "slow-disks": _slow_disks,
    "crowds": partial(
        _crowds, "list keys lock json close tls busy login", "The crowd's time, s", "crowd_seconds"
    ),
    "crowd-effects": lambda figures: report.table(
        ["Measurement", OURS, "etcd"],
        ([label, *figures.cells(name)] for label, name in _CROWD_EFFECTS.items()),
    ),
    "floods": _floods,
    "backends": lambda figures: report.variant_table("Backend", figures.group(BACKENDS)),
    "python-clients": lambda figures: report.variant_table("Client", figures.group(CLIENTS)),
    "encryption": lambda figures: report.variant_table("Backup", figures.group("encryption")),
}
