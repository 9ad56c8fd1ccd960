"""A busy cluster exports the metrics that etcd's alert rules and dashboards use."""

import gzip
from collections.abc import Iterator
from contextlib import contextmanager
from urllib.request import Request, urlopen

from prometheus_client.parser import text_string_to_metric_families

from tests.interop.clusters import FAST_ELECTIONS, PUT, RANGE, ClusterCase
from tests.interop.monitoring.alerting import scrape
from tests.interop.proxy import Proxy
from tests.interop.servers import wait_until
from tests.tiers import if_long
from twistedetcd.pb.rpc_pb2 import CompactionRequest, DefragmentRequest, PutRequest, RangeRequest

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


@if_long
class MixinTests(ClusterCase):
    """The series behind the alerts of etcd's mixin move when the alert's cause occurs."""

    def setUp(self) -> None:
        self.proxy = Proxy(process_of=dict)
        self.addCleanup(self.proxy.close)
        members = self.create_cluster(flags=["--metrics=extensive"], proxied=self.proxy.before)
        members.start()
        leader = members.leader()
        self.leader = members[leader]
        self.followers = [name for name in members.live if name != leader]

    def total(self, name: str, label: str = "") -> float:
        """Return the sum of the leader's series that have this name and label."""
        found = scrape(self.leader)
        values = found.counters | found.gauges
        return sum(values[series] for series in values if series.startswith(name + "{") and label in series)

    @contextmanager
    def growing(self, name: str, label: str = "") -> Iterator[None]:
        before = self.total(name, label)
        yield
        wait_until(lambda: self.total(name, label) > before, f"{name} to grow", poll_seconds=0.2)

    def test_sends_to_a_dead_member_keep_failing(self) -> None:
        self.members.kill(self.followers[0])
        wait_until(
            lambda: self.total("etcd_network_peer_sent_failures_total") > 30, "failures", poll_seconds=0.2
        )

    def test_loss_of_the_quorum_shows_in_calls_proposals_and_leadership(self) -> None:
        with (
            self.growing("etcd_server_proposals_failed_total"),
            self.growing("grpc_server_handled_total", 'grpc_code="Unknown"'),
        ):
            for name in self.followers:
                self.members.pause(name)
            put = self.leader.channel.unary_unary(PUT).future(PutRequest(key=b"k").SerializeToString())
            wait_until(lambda: self.total("grpc_server_started_total", '"Put"') == 1, "the put to arrive")
            put.cancel()
        wait_until(lambda: self.total("etcd_server_has_leader") == 0, "the leader to step down")
        with self.growing("etcd_server_leader_changes_seen_total"):
            for name in self.followers:
                self.members.resume(name)

    def test_slow_network_shows_in_the_latency_of_calls_and_peers(self) -> None:
        def has_sample_above(name: str, bound: str) -> bool:
            return self.total(f"{name}_count") > self.total(f"{name}_bucket", f'le="{bound}"') > 0

        round_trips = "etcd_network_peer_round_trip_time_seconds"
        wait_until(lambda: self.total(f"{round_trips}_bucket", 'le="0.2048"') > 0, "a ping", poll_seconds=0.2)
        self.proxy.delay(0.15)
        self.leader.call(PUT, PutRequest(key=b"k"))
        self.assertTrue(has_sample_above("grpc_server_handling_seconds", "0.25"))
        wait_until(lambda: has_sample_above(round_trips, "0.2048"), "a slow ping", poll_seconds=0.2)

    def test_disk_metrics_follow_writes_compaction_and_defragmentation(self) -> None:
        size, in_use = "etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes"
        put_count, value = 10, bytes(1_000_000)
        written_bytes = put_count * len(value)
        with (
            self.growing("etcd_disk_wal_fsync_duration_seconds_sum"),
            self.growing("etcd_disk_backend_commit_duration_seconds_sum"),
        ):
            for _ in range(put_count):
                revision = self.leader.call(PUT, PutRequest(key=b"k", value=value)).header.revision
        wait_until(lambda: self.total(size) >= self.total(in_use) > written_bytes, "the store to grow")
        self.leader.call("/etcdserverpb.KV/Compact", CompactionRequest(revision=revision, physical=True))
        wait_until(lambda: self.total(in_use) < self.total(size) / 2, "free pages")
        self.leader.call("/etcdserverpb.Maintenance/Defragment", DefragmentRequest())
        self.assertLess(self.total(size), written_bytes / 2)
