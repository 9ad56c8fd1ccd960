"""
Always-zero metrics that keep etcd dashboards working.

They cover etcd's gRPC proxy, v2 store, bbolt commit phases, separate index compaction and watch send loop.
"""

from collections.abc import Iterator

from prometheus_client.core import Metric

from twistedetcd.api.metrics.families import counter, counters, gauge, histogram
from twistedetcd.util.statistics import Histogram, disk_latency_histogram

_ALWAYS_ZERO_HELP_TEXT = "Always zero; exported for compatibility with etcd."
_ALWAYS_ZERO_GAUGES = (
    "etcd_grpc_proxy_cache_hits_total",
    "etcd_grpc_proxy_cache_keys_total",
    "etcd_grpc_proxy_cache_misses_total",
    "etcd_grpc_proxy_watchers_coalescing_total",
    "etcd_debugging_store_watchers",
)
_ALWAYS_ZERO_COUNTERS = (
    "etcd_grpc_proxy_events_coalescing_total",
    "etcd_debugging_store_expires_total",
    "etcd_debugging_store_watch_requests_total",
)
_METRICS_BY_ACTION_LABEL = {
    "etcd_debugging_store_reads_total": ("getRecursive",),
    "etcd_debugging_store_writes_total": ("create", "set"),
}
_ALWAYS_EMPTY_HISTOGRAMS = {
    "etcd_debugging_disk_backend_commit_rebalance_duration_seconds": disk_latency_histogram(),
    "etcd_debugging_disk_backend_commit_spill_duration_seconds": disk_latency_histogram(),
    "etcd_debugging_snap_save_marshalling_duration_seconds": disk_latency_histogram(),
    "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds": Histogram(0.5, 2, 14),
    **{
        f"etcd_debugging_server_watch_send_loop_{name}_seconds": Histogram(0.001, 2, 14)
        for name in (
            "control_stream_duration",
            "progress_duration",
            "watch_stream_duration",
            "watch_stream_duration_per_event",
        )
    },
}


def collect() -> Iterator[Metric]:
    for name in _ALWAYS_ZERO_GAUGES:
        yield gauge(name, _ALWAYS_ZERO_HELP_TEXT, 0)
    for name in _ALWAYS_ZERO_COUNTERS:
        yield counter(name, _ALWAYS_ZERO_HELP_TEXT, 0)
    for name, actions in _METRICS_BY_ACTION_LABEL.items():
        yield counters(name, _ALWAYS_ZERO_HELP_TEXT, [({"action": action}, 0) for action in actions])
    for name, empty in _ALWAYS_EMPTY_HISTOGRAMS.items():
        yield histogram(name, _ALWAYS_ZERO_HELP_TEXT, empty)
