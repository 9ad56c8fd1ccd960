"""A busy cluster exports the metrics that etcd's alert rules and dashboards use."""

from __future__ import annotations

import gzip
from urllib.request import Request, urlopen

from prometheus_client.parser import text_string_to_metric_families

from tests.interop.clusters import FAST_ELECTIONS, RANGE, ClusterCase
from tests.interop.servers import wait_until
from twistedetcd.pb.rpc_pb2 import RangeRequest

# Named by the rules and the dashboard in etcd's documentation (op-guide) and in its mixin, as far as etcd 3.6
# has them without --metrics=extensive.
NONZERO = [
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_round_trip_time_seconds_bucket",
    "etcd_network_peer_sent_bytes_total",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_quota_backend_bytes",
    "grpc_server_handled_total",
    "grpc_server_started_total",
    "process_max_fds",
    "process_open_fds",
    "process_resident_memory_bytes",
]
MAY_BE_ZERO = ["etcd_network_peer_sent_failures_total", "etcd_server_proposals_failed_total"]
MAY_BE_ZERO += ["etcd_server_proposals_pending"]


class MetricsTests(ClusterCase):
    def scrape(self, port: int) -> dict[str, float]:
        """The highest value of each series' name, parsed as Prometheus does."""
        url = Request(f"http://127.0.0.1:{port}/metrics", headers={"Accept-Encoding": "gzip"})
        with urlopen(url, timeout=5) as response:
            text = gzip.decompress(response.read()).decode()
        found: dict[str, float] = {}
        for family in text_string_to_metric_families(text):
            for sample in family.samples:
                found[sample.name] = max(sample.value, found.get(sample.name, 0.0))
        return found

    def test_every_member_exports_the_metrics_of_etcds_dashboards(self) -> None:
        """Those that count activity are above zero."""
        members = self.create_cluster(("m1", "m2"), FAST_ELECTIONS, tls=False)
        members.start()
        load = self.write()
        wait_until(lambda: len(load.acknowledged) > 50, "some puts")
        for name in members.live:
            members[name].call(RANGE, RangeRequest(key=b"a"))
            wait_until(
                lambda name=name: self._has_all_metrics(members.ports[name].client), f"the metrics of {name}"
            )
        self.stop_load_and_verify(load)

    def _has_all_metrics(self, port: int) -> bool:
        found = self.scrape(port)
        self.assertLessEqual({*NONZERO, *MAY_BE_ZERO}, set(found))
        return all(found[name] > 0 for name in NONZERO)
