"""``/metrics`` reports the member's state at the time of the scrape."""

import gzip
import re
from math import inf
from types import SimpleNamespace
from unittest import skipUnless

from twisted.trial.unittest import SynchronousTestCase

from tests.api.http.http_case import HTTPCase
from tests.api.metric_samples import samples
from tests.descriptors import HAS_PROC
from tests.server.harness import MemberHarness
from tests.tiers import extended
from twistedetcd.api.metrics import Metrics
from twistedetcd.api.metrics.calls import collect, label
from twistedetcd.api.metrics.families import gauges, render_registry
from twistedetcd.apply import request as kinds
from twistedetcd.errors import Code
from twistedetcd.interfaces import PeerStatistics
from twistedetcd.pb import rpc_pb2
from twistedetcd.pb.rpcs import PATH_BY_NAME
from twistedetcd.protocols.grpc.counting import CallCounters
from twistedetcd.protocols.grpc.server import Request


class MetricsTests(SynchronousTestCase):
    """The metrics have etcd's names."""

    def setUp(self) -> None:
        self.running = MemberHarness().start()
        self.metrics = Metrics(self.running.member)

    @extended
    def test_each_scrape_reports_the_current_raft_and_store_state(self) -> None:
        for key in (b"a", b"b"):
            self.running.put(key)
        self.running.end_turn()
        self.running.put(b"c")
        found = samples(self.metrics.text())
        raft = self.running.raft.status()
        for name, value in (
            ("etcd_server_has_leader", 1),
            ("etcd_server_is_leader", 1),
            ("etcd_server_is_learner", 0),
            ("etcd_server_id{server_id=7}", 1),
            ("etcd_server_version{server_version=3.6.14}", 1),
            ("etcd_cluster_version{cluster_version=3.6}", 1),
            ("etcd_server_proposals_committed_total", raft.hard_state.commit),
            ("etcd_server_proposals_applied_total", raft.hard_state.commit),
            ("etcd_server_proposals_pending", 1),
            ("etcd_debugging_mvcc_current_revision", 3),
            ("etcd_debugging_mvcc_compact_revision", -1),
            ("etcd_debugging_mvcc_keys_total", 2),
            ("etcd_mvcc_db_total_size_in_bytes", self.running.write_buffer.size_bytes()),
        ):
            self.assertEqual(value, found[name], name)
        self.running.end_turn()
        self.assertEqual(3, samples(self.metrics.text())["etcd_debugging_mvcc_keys_total"])

    def test_put_size_counts_only_keys_and_values_on_every_write_path(self):
        store = self.running.member.store
        store.put(b"a", b"12")
        write = store.write()
        write.put(b"bb", b"1234", 0)
        write.put_many([b"c", b"d"], [b"1", b"12345678"])
        write.delete(b"a")
        write.end()
        self.assertEqual(20, samples(self.metrics.text())["etcd_debugging_mvcc_total_put_size_in_bytes"])

    def test_integer_metric_values_are_printed_without_a_decimal_point(self):
        """Help texts, labels and other values are unchanged."""
        family = gauges("a", "Since 1.0", [({"v": "3.0"}, value) for value in (10, -1, 1.05, 2e6)])
        lines = render_registry(SimpleNamespace(collect=lambda: [family])).decode().splitlines()
        self.assertEqual("# HELP a Since 1.0", lines[0])
        self.assertEqual([f'a{{v="3.0"}} {value}' for value in ("10", "-1", "1.05", "2e+06")], lines[2:])

    @skipUnless(HAS_PROC, "needs /proc, from which the process metrics are read")
    def test_process_memory_cpu_and_descriptor_metrics_are_exported(self) -> None:
        found = samples(self.metrics.text())
        for name in (
            "process_resident_memory_bytes",
            "process_cpu_seconds_total",
            "os_fd_used",
            "os_fd_limit",
        ):
            self.assertLess(0, found[name], name)

    def test_client_operations_are_counted_as_etcd_counts_them(self) -> None:
        running = self.running
        for key in (b"a", b"b", b"c"):
            running.put(key)
        running.end_turn()
        success = [
            rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"d")),
            rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=b"a", range_end=b"c")),
        ]
        running.propose(kinds.TXN, rpc_pb2.TxnRequest(success=success))
        running.propose(kinds.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=1, TTL=60))
        running.propose(kinds.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=1, TTL=60))
        running.propose(kinds.COMPACTION, rpc_pb2.CompactionRequest(revision=5))
        running.pump(1.0)
        found = samples(self.metrics.text())
        for name, value in (
            ("etcd_mvcc_put_total", 4),
            ("etcd_mvcc_delete_total", 2),
            ("etcd_mvcc_txn_total", 1),
            ("etcd_debugging_lease_granted_total", 1),
            ("etcd_debugging_lease_ttl_total_sum", 60),
            ("etcd_server_apply_duration_seconds_count{op=Put,success=true,version=v3}", 3),
            ("etcd_server_apply_duration_seconds_count{op=LeaseGrant,success=true,version=v3}", 1),
            ("etcd_server_apply_duration_seconds_count{op=LeaseGrant,success=false,version=v3}", 1),
            ("etcd_debugging_mvcc_db_compaction_keys_total", 2),
            ("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count", 1),
            ("etcd_server_leader_changes_seen_total", 1),
            ("etcd_network_known_peers{Local=7,Remote=7}", 1),
            ("etcd_server_feature_enabled{name=LeaseCheckpoint,stage=ALPHA}", 0),
        ):
            self.assertEqual(value, found[name], name)
        for name in (
            "etcd_disk_backend_commit_duration_seconds_count",
            "etcd_debugging_mvcc_total_put_size_in_bytes",
            "etcd_debugging_mvcc_db_compaction_last",
        ):
            self.assertLess(0, found[name], name)

    def test_disconnections_and_receive_failures_are_counted_per_peer(self) -> None:
        """A peer without any has no series."""
        peers = {
            2: PeerStatistics(True, 10, 20, 0, [(inf, 0)], 0.0, 3, 1),
            3: PeerStatistics(False, 10, 20, 0, [(inf, 0)], 0.0),  # by a transport that does not count them
        }
        self.patch(self.running.member.clustering.peers, "statistics", lambda: peers)
        text = self.metrics.text()
        found = samples(text)
        self.assertEqual(3, found["etcd_network_disconnected_peers_total{Local=7,Remote=2}"])
        self.assertEqual(1, found["etcd_network_peer_received_failures_total{From=2}"])
        self.assertNotIn("etcd_network_disconnected_peers_total{Local=7,Remote=3}", found)
        self.assertNotIn("etcd_network_peer_received_failures_total{From=3}", found)

    def test_calls_are_counted_by_method_status_and_client_version(self) -> None:
        """Every method has a series from the start."""
        counters = CallCounters(label)
        path = (b":path", b"/etcdserverpb.KV/Put")
        for version in (b"3.5", b"3.5", b'\xff"\n'):
            calls = counters.counts_for_request(
                Request(None, None, b"", (path, (b"client-api-version", version)), None)
            )
            calls.started += 1
        calls.refused[Code.NOT_FOUND] += 1
        found = samples(Metrics(self.running.member, counters).text())
        put = "grpc_method=Put,grpc_service=etcdserverpb.KV,grpc_type=unary"
        self.assertEqual(3, found[f"grpc_server_started_total{{{put}}}"])
        self.assertEqual(2, found[f"grpc_server_handled_total{{grpc_code=OK,{put}}}"])
        self.assertEqual(1, found[f"grpc_server_handled_total{{grpc_code=NotFound,{put}}}"])
        self.assertEqual(2, found["etcd_server_client_requests_total{client_api_version=3.5,type=unary}"])
        watch = "grpc_method=Watch,grpc_service=etcdserverpb.Watch,grpc_type=bidi_stream"
        self.assertEqual(0, found[f"grpc_server_handled_total{{grpc_code=OK,{watch}}}"])

    def test_cancelled_call_counts_as_unknown_only_if_it_is_a_write(self) -> None:
        writes = ["KV/Put", "KV/Txn", "Lease/LeaseGrant", "Cluster/MemberUpdate", "Auth/UserAdd"]
        others = ["KV/Range", "Watch/Watch", "Lease/LeaseKeepAlive", "Auth/Authenticate", "Lock/Lock"]
        counters = CallCounters(label)
        for name in writes + others:
            headers = ((b":path", PATH_BY_NAME[name].encode()),)
            calls = counters.counts_for_request(Request(None, None, b"", headers, None))
            calls.refused.update([Code.CANCELLED, Code.UNKNOWN, Code.UNAVAILABLE])
            calls.started = calls.refused.total()
        [handled] = [family for family in collect(counters) if family.name.startswith("grpc_server_handled")]
        for name in writes + others:
            counts = {
                sample.labels["grpc_code"]: sample.value
                for sample in handled.samples
                if "/{grpc_service}/{grpc_method}".format(**sample.labels) == PATH_BY_NAME[name]
            }
            expected = {"Unknown": 2} if name in writes else {"Unknown": 1, "Canceled": 1}
            self.assertEqual({"OK": 0, "Unavailable": 1, **expected}, counts, name)

    def test_calls_of_unknown_methods_are_not_counted(self) -> None:
        self.assertIsNone(label(Request(None, None, b"", ((b":path", b"/etcdserverpb.KV/No"),), None)))
        self.assertIsNone(label(Request(None, None, b"", (), None)))

    def test_counters_are_typed_correctly_and_empty_families_are_omitted(self) -> None:
        membership = self.running.member.clustering.membership
        self.patch(membership, "promotion_failures", {"not ready": 1})
        text = self.metrics.text().decode()
        types = dict(re.findall("^# TYPE ([^ ]+) (.+)$", text, re.MULTILINE))
        for name in ("etcd_server_learner_promote_successes", "etcd_server_learner_promote_failures"):
            self.assertEqual("counter", types[name])
        self.assertEqual({"counter", "gauge", "histogram"}, set(types.values()))
        named = {
            re.sub("_(bucket|sum|count)$", "", name) for name in re.findall("^[a-z]\\w+", text, re.MULTILINE)
        }
        self.assertEqual(set(), {name for name in types if name not in named})

    def test_bucket_bounds_are_formatted_like_the_go_client(self) -> None:
        """Queries compare them as text."""
        bounds = set(re.findall('le="([^"]+)"', self.metrics.text().decode()))
        self.assertLessEqual({"0.001", "1", "16", "+Inf"}, bounds)
        self.assertEqual(set(), {bound for bound in bounds if bound.endswith(".0")})

    @extended
    def test_scrapes_are_counted_including_the_one_in_flight(self) -> None:
        for count in (1, 2):
            found = samples(self.metrics.text())
            self.assertEqual(count, found["promhttp_metric_handler_requests_total{code=200}"])
            self.assertEqual(1, found["promhttp_metric_handler_requests_in_flight"])

    @extended
    def test_members_in_one_process_have_separate_registries(self) -> None:
        other = MemberHarness().start()
        other.put(b"k")
        other.end_turn()
        revisions = [
            samples(metrics.text())["etcd_debugging_mvcc_current_revision"]
            for metrics in (self.metrics, Metrics(other.member))
        ]
        self.assertEqual([1, 2], revisions)


class MetricsEndpointTests(HTTPCase):
    """``/metrics`` on the client port."""

    def test_metrics_are_served_as_prometheus_text_for_any_http_method(self) -> None:
        for method in ("GET", "POST", "PUT"):
            response = self.fetch("/metrics", method)
            self.assertEqual(200, response.status)
            self.assertEqual(
                b"text/plain; version=0.0.4; charset=utf-8; escaping=underscores",
                response.headers[b"Content-Type"],
            )
            self.assertIn(b"etcd_server_has_leader 1\n", response.body)

    def test_metrics_are_gzipped_when_the_client_accepts_it(self) -> None:
        protocol, transport = self.connect()
        protocol.dataReceived(b"GET /metrics HTTP/1.1\r\nHost: x\r\nAccept-Encoding: gzip\r\n\r\n")
        head, _, body = transport.value().partition(b"\r\n\r\n")
        self.assertIn(b"content-encoding: gzip", head.lower())
        self.assertLess(len(body), 10_000)
        page = b"".join(re.findall(rb"[0-9a-f]+\r\n(.*?)\r\n(?=[0-9a-f]+\r\n)", body, re.DOTALL))
        self.assertIn("etcd_server_has_leader", samples(gzip.decompress(page)))

    def test_health_probes_are_counted_in_the_metrics(self) -> None:
        self.fetch("/health")
        self.fetch("/livez")
        page = self.fetch("/metrics").body
        found = samples(page)
        self.assertEqual((1, 0), (found["etcd_server_health_success"], found["etcd_server_health_failures"]))
        self.assertIn(b"\n# TYPE etcd_server_health_success counter\n", page)
        labels = "name=serializable_read,status=success,type=livez"
        self.assertEqual(1, found[f"etcd_server_healthchecks_total{{{labels}}}"])
