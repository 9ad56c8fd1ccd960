"""
Print docs/metrics.md, the reference of Prometheus metrics.  Run by ``make metrics``.

The page is made from a scrape of a member that has had one event of each kind, because a metric with labels
is exported only once it has a series.
"""

from collections.abc import Iterator
from math import inf
from types import SimpleNamespace
from typing import NamedTuple
from unittest.mock import patch

from prometheus_client.parser import text_string_to_metric_families
from zope.interface import alsoProvides

from tests.server.harness import MemberHarness
from twistedetcd.api.http.probes import ProbeResultCollector
from twistedetcd.api.metrics import Metrics
from twistedetcd.api.metrics.backup import BackupMetricsCollector
from twistedetcd.api.metrics.calls import CallCounterKey
from twistedetcd.api.metrics.certificates import CertificateMetricsCollector
from twistedetcd.api.metrics.durations import CallLatencyInterceptor
from twistedetcd.api.metrics.logs import DroppedLogLinesCollector
from twistedetcd.api.metrics.rejections import RejectedClientsCollector
from twistedetcd.errors import Code
from twistedetcd.interfaces import ILogObservatory, PeerStatistics
from twistedetcd.pb import rpc_pb2
from twistedetcd.protocols.grpc import Method
from twistedetcd.protocols.grpc.counting import CallTotals
from twistedetcd.protocols.rejections import RejectedClients
from twistedetcd.server.storage.snapshot_stats import SnapshotStats
from twistedetcd.util.log_buffer import dropped_line_counts
from twistedetcd.util.statistics import disk_latency_histogram

HEAD = """\
# Metrics

These are the Prometheus metrics at `/metrics`. [Monitoring](monitoring.md#metrics) explains how to read them.
`make metrics` generates this page.

- A metric with labels is absent until it has a series: for example, until the member has a peer, an alarm has
  been raised, or an automatic action is due.
- The `twistedetcd_backup_*` metrics need `--backup-to`, and `twistedetcd_certificate_*` needs TLS.
- `grpc_server_handling_seconds` needs `--metrics=extensive`.
- Most `process_*` metrics need Linux. A plugin that replaces the WAL may omit `etcd_disk_wal_*`.
- A histogram has the series `NAME_bucket` (with the label `le`), `NAME_sum` and `NAME_count`.
- Names and types follow etcd's, so some gauges end in `_total` and some counters do not.
"""
SECTIONS = {
    "Specific to twistedetcd": ("twistedetcd_",),
    "Server": ("etcd_server_", "etcd_cluster_"),
    "Storage": ("etcd_mvcc_", "etcd_disk_", "etcd_snap_"),
    "Network": ("etcd_network_",),
    "gRPC": ("grpc_",),
    "Debugging": ("etcd_debugging_",),
    "Process": ("process_", "os_", "promhttp_"),
}
ALWAYS_ZERO = "Always zero"
PEER_ID = 2
WATCH = "/etcdserverpb.Watch/Watch"


class Description(NamedTuple):
    """What the page says about a metric."""

    kind: str
    labels: list[str]
    help_text: str


def scrape() -> str:
    """Return the metrics of a member with every optional collector and at least one series of each metric."""
    running = MemberHarness().start()
    running.put(b"key")
    running.end_turn()
    member = running.member
    member.alarms.activate(rpc_pb2.NOSPACE, member.identity.id)
    member.automatic_actions.counts["action"] += 1
    member.overload_rejections.counts["limit"] += 1
    member.slow_request_log.durations.record("put", True, [0.0], 0.0)
    member.clustering.membership.promotion_failures["reason"] += 1
    member.snapshot_sender.stats[PEER_ID] = SnapshotStats()
    member.snapshot_transfer.snapshot_receive_stats[PEER_ID] = SnapshotStats()
    member.clustering.peers.statistics = lambda: {PEER_ID: PeerStatistics(True, 1, 1, 1, [(inf, 1)], 1, 1, 1)}
    running.wal.write_seconds = running.wal.sync_seconds = disk_latency_histogram()
    running.wal.written_bytes = 0
    alsoProvides(running.wal, ILogObservatory)

    failed_watch = {CallCounterKey(WATCH, "3.6"): CallTotals(1, 1, 1, {Code.UNAVAILABLE: 1})}
    calls = SimpleNamespace(totals=lambda: failed_watch, received_bytes=0, sent_bytes=0)
    probes = ProbeResultCollector()
    probes.add("livez", "check", True)
    latency = CallLatencyInterceptor(running.clock.seconds)
    latency.around(WATCH, Method(stream=lambda call: None))
    status = SimpleNamespace(last_success_time=0, last_snapshot_time=0, lag_seconds=0, failures=0)
    backups = BackupMetricsCollector(SimpleNamespace(status=lambda: status, is_encrypted=False))
    certificates = CertificateMetricsCollector(lambda: {"cert-file": 0})
    rejections = RejectedClientsCollector(RejectedClients(running.clock))
    collectors = probes, latency, backups, certificates, rejections, DroppedLogLinesCollector()
    with patch.dict(dropped_line_counts, stderr=1):
        return Metrics(member, calls, (), *collectors).text().decode()


def describe_metrics() -> dict[str, Description]:
    """Return the description of each metric, by name."""
    text = scrape()
    # The parser adds or removes ``_total``, so the names come from the text.
    names = [line.split()[2] for line in text.splitlines() if line.startswith("# TYPE ")]
    return {
        name: Description(family.type, sorted(family.samples[0].labels.keys() - {"le"}), family.documentation)
        for name, family in zip(names, text_string_to_metric_families(text), strict=True)
    }


def lines() -> Iterator[str]:
    """Yield the lines that follow the introduction."""
    metrics = dict(sorted(describe_metrics().items()))
    always_zero = [name for name, metric in metrics.items() if metric.help_text.startswith(ALWAYS_ZERO)]
    for name in always_zero:
        del metrics[name]
    for title, prefixes in SECTIONS.items():
        yield f"\n## {title}\n\n| Metric | Type | Labels | Meaning |\n| --- | --- | --- | --- |"
        for name in [name for name in metrics if name.startswith(prefixes)]:
            kind, labels, help_text = metrics.pop(name)
            yield f"| `{name}` | {kind} | {', '.join(f'`{label}`' for label in labels)} | {help_text} |"
    if metrics:
        raise ValueError(f"no section has {', '.join(metrics)}: add a prefix to SECTIONS")
    yield f"\n## {ALWAYS_ZERO}\n\nThese measure parts of etcd that twistedetcd lacks.\n"
    yield from (f"- `{name}`" for name in always_zero)


def metrics_page() -> str:
    """Return the metrics reference as Markdown."""
    return HEAD + "\n".join(lines()) + "\n"


if __name__ == "__main__":
    print(metrics_page(), end="")
