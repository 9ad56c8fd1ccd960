"""Calls about the member and the cluster."""

from typing import Any
from unittest import mock

from twisted.internet.defer import fail

from tests.api.calls import APICase
from tests.api.metric_samples import samples
from twistedetcd.api.methods import methods
from twistedetcd.api.metrics import Metrics
from twistedetcd.apply import request as kinds
from twistedetcd.errors import BackendError, Code
from twistedetcd.mvcc import hash as hash_module
from twistedetcd.pb import rpc_pb2
from twistedetcd.server.scheduler import PAUSED_READS_MAX, RUNNING_INSPECTIONS_MAX
from twistedetcd.server.storage.store_hasher import RUNNING_HASHES_MAX

STATUS = "/etcdserverpb.Maintenance/Status"
HASH = "/etcdserverpb.Maintenance/Hash"
HASH_KV = "/etcdserverpb.Maintenance/HashKV"
ALARM = "/etcdserverpb.Maintenance/Alarm"
DEFRAGMENT = "/etcdserverpb.Maintenance/Defragment"
MEMBER_LIST = "/etcdserverpb.Cluster/MemberList"


class MaintenanceTests(APICase):
    """Status, hashes and alarms."""

    def test_status_reports_the_members_versions_sizes_leader_and_indexes(self) -> None:
        self.put(b"k")
        self.running.pump(0.2)
        status = self.call(STATUS, rpc_pb2.StatusRequest(), rpc_pb2.StatusResponse)
        self.assertRegex(status.version, r"^3\.6\.\d+$")
        self.assertEqual("3.6.0", status.storageVersion)
        self.assertEqual(7, status.leader)
        self.assertEqual(
            (self.member.applied_index, self.member.applied_index, self.running.raft.term),
            (status.raftAppliedIndex, status.raftIndex, status.raftTerm),
        )
        self.assertEqual(
            (8, 7, 2), (status.header.cluster_id, status.header.member_id, status.header.revision)
        )
        self.assertEqual(self.running.backend.size_bytes(), status.dbSize)
        self.assertGreater(status.dbSize, 0)
        self.assertEqual(2 * 1024**3, status.dbSizeQuota)
        self.assertTrue(status.HasField("downgradeInfo"))
        self.assertEqual([], list(status.errors))

    def test_status_without_a_leader_succeeds_and_lists_the_error(self) -> None:
        self.running.raft._raft.lead = 0
        status = self.call(STATUS, rpc_pb2.StatusRequest(), rpc_pb2.StatusResponse)
        self.assertEqual((0, ["etcdserver: no leader"]), (status.leader, list(status.errors)))

    def hash(self) -> int:
        """Call Hash and return the checksum of the whole store."""
        call = self.begin(HASH, rpc_pb2.HashRequest())
        self.running.pump(0.5)
        assert call.replied is not None
        response = rpc_pb2.HashResponse.FromString(call.replied)
        self.assertEqual(
            (8, 7, self.running.store.revision),
            (response.header.cluster_id, response.header.member_id, response.header.revision),
        )
        return response.hash

    def test_hash_covers_keys_leases_and_members_but_not_the_raft_index(self) -> None:
        found = {self.hash()}
        self.put(b"k")
        found.add(self.hash())
        self.running.propose(kinds.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=5, TTL=1000))
        found.add(self.hash())
        self.member.cluster.set_attributes(7, "other", ())
        last = self.hash()
        self.assertEqual(4, len(found | {last}))
        self.running.propose(kinds.LEASE_CHECKPOINT, rpc_pb2.LeaseCheckpointRequest())
        self.assertEqual(last, self.hash())

    def test_hash_is_time_sliced_and_reports_its_starting_revision(self) -> None:
        self.patch(hash_module, "SLICE_KEYS", 1)
        for number in range(1, 50):
            self.running.propose(kinds.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=number, TTL=1000))
        self.running.end_turn()
        call = self.begin(HASH, rpc_pb2.HashRequest())
        for _ in range(40):
            self.running.one_turn()
        self.assertIsNone(call.replied)
        self.put(b"k")
        self.running.pump(2)
        assert call.replied is not None
        self.assertEqual(1, rpc_pb2.HashResponse.FromString(call.replied).header.revision)

    def test_hash_and_hash_kv_are_each_counted_only_in_their_own_histogram(self) -> None:
        def count_hashes() -> list[float]:
            found = samples(Metrics(self.member).text())
            return [found[f"etcd_mvcc_{name}_duration_seconds_count"] for name in ("hash", "hash_rev")]

        self.call(HASH_KV, rpc_pb2.HashKVRequest(), rpc_pb2.HashKVResponse)
        self.assertEqual([0, 1], count_hashes())
        self.hash()
        self.assertEqual([1, 1], count_hashes())

    def test_hash_kv_hashes_up_to_the_requested_or_current_revision(self) -> None:
        for number in range(5):
            self.put(b"k%d" % number)
        now = self.call(HASH_KV, rpc_pb2.HashKVRequest(), rpc_pb2.HashKVResponse)
        self.assertEqual((6, -1, 6), (now.hash_revision, now.compact_revision, now.header.revision))
        before = self.call(HASH_KV, rpc_pb2.HashKVRequest(revision=4), rpc_pb2.HashKVResponse)
        self.assertEqual(4, before.hash_revision)
        self.assertNotEqual(now.hash, before.hash)
        self.assertEqual(
            (Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"),
            self.refused(HASH_KV, rpc_pb2.HashKVRequest(revision=7)),
        )

    def test_hash_kv_excludes_writes_made_while_it_runs(self) -> None:
        self.patch(hash_module, "SLICE_KEYS", 1)
        for number in range(100):
            self.put(b"k%d" % number)
        call = self.begin(HASH_KV, rpc_pb2.HashKVRequest())
        self.put(b"l")
        self.running.pump(2)
        assert call.replied is not None
        response = rpc_pb2.HashKVResponse.FromString(call.replied)
        self.assertEqual((101, 101), (response.hash_revision, response.header.revision))

    def make_hashing_slow(self) -> None:
        self.patch(hash_module, "SLICE_KEYS", 1)
        for number in range(12):
            self.put(b"k%d" % number)

    def test_pending_and_new_hash_kv_calls_fail_when_the_member_stops(self) -> None:
        stopped = (Code.UNAVAILABLE, "etcdserver: server stopped")
        self.make_hashing_slow()
        call = self.begin(HASH_KV, rpc_pb2.HashKVRequest())
        self.successResultOf(self.member.stop())
        self.assertEqual(stopped, call.status)
        self.assertEqual(stopped, self.refused(HASH_KV, rpc_pb2.HashKVRequest()))

    def test_queued_hash_requests_hold_no_read_transaction_and_all_complete(self) -> None:
        """Neither clients' hashes nor the member's own are refused."""
        self.make_hashing_slow()
        calls = [self.begin(HASH_KV, rpc_pb2.HashKVRequest()) for _ in range(100)]
        own = [self.member.store_hasher.hash(0) for _ in range(100)]
        self.assertLessEqual(
            self.member.store.reading, RUNNING_INSPECTIONS_MAX + 1 + PAUSED_READS_MAX + RUNNING_HASHES_MAX
        )
        self.running.pump(0.2)
        self.assertTrue(all(call.replied for call in calls))
        self.assertEqual(1, len({self.successResultOf(one) for one in own}))
        self.assertEqual(0, self.member.store.reading)

    def test_backend_read_error_fails_the_hash_call_and_is_logged(self) -> None:

        def refuse() -> None:
            raise BackendError("no more readers")

        self.patch(self.running.backend, "read", refuse)
        self.assertEqual((Code.INTERNAL, "internal error"), self.refused(HASH_KV, rpc_pb2.HashKVRequest()))
        [logged] = self.flushLoggedErrors(BackendError)
        self.assertEqual("no more readers", logged.getErrorMessage())

    def test_alarms_are_activated_listed_and_disarmed_by_type_and_member(self) -> None:
        pb = rpc_pb2.AlarmRequest

        def call_alarm(
            action: Any = pb.GET, alarm: Any = rpc_pb2.NONE, member: int = 0
        ) -> list[tuple[int, int]]:
            request = pb(action=action, alarm=alarm, memberID=member)
            response = self.call(ALARM, request, rpc_pb2.AlarmResponse)
            self.assertEqual(1, response.header.revision)
            return [(one.alarm, one.memberID) for one in response.alarms]

        self.assertEqual([], call_alarm())
        self.assertEqual([], call_alarm(pb.ACTIVATE))
        for _ in range(2):
            self.assertEqual([(rpc_pb2.NOSPACE, 7)], call_alarm(pb.ACTIVATE, rpc_pb2.NOSPACE, 7))
        call_alarm(pb.ACTIVATE, rpc_pb2.NOSPACE, 8)
        call_alarm(pb.ACTIVATE, rpc_pb2.CORRUPT)
        self.assertEqual([(rpc_pb2.NOSPACE, 7), (rpc_pb2.NOSPACE, 8)], call_alarm(alarm=rpc_pb2.NOSPACE))
        self.assertEqual(3, len(call_alarm()))
        status = self.call(STATUS, rpc_pb2.StatusRequest(), rpc_pb2.StatusResponse)
        self.assertEqual(
            ["memberID:7 alarm:NOSPACE ", "memberID:8 alarm:NOSPACE ", "alarm:CORRUPT "], list(status.errors)
        )
        self.assertEqual([(rpc_pb2.NOSPACE, 7)], call_alarm(pb.DEACTIVATE, rpc_pb2.NOSPACE, 7))
        self.assertEqual([], call_alarm(pb.DEACTIVATE, rpc_pb2.NOSPACE, 7))
        self.assertEqual([(rpc_pb2.CORRUPT, 0)], call_alarm(pb.DEACTIVATE, rpc_pb2.CORRUPT))
        self.assertEqual([(rpc_pb2.NOSPACE, 8)], call_alarm())

    def test_unknown_alarm_action_is_rejected_before_it_is_proposed(self) -> None:
        """In the Raft log it would crash an etcd member."""
        before = self.member.applied_index
        code, text = self.refused(ALARM, rpc_pb2.AlarmRequest(action=9))  # type: ignore[arg-type]
        self.assertEqual(Code.INVALID_ARGUMENT, code)
        self.assertIn("no such action", text)
        self.assertEqual(before, self.member.applied_index)

    def test_defragment_reports_a_disk_error_to_the_client(self) -> None:
        refused = OSError(28, "No space left on device", "store-1")
        self.member.defragmentation = mock.Mock(run=lambda: fail(refused))
        call = self.begin(DEFRAGMENT, rpc_pb2.DefragmentRequest())
        text = "defragmentation failed: [Errno 28] No space left on device: 'store-1'"
        self.assertEqual((Code.UNKNOWN, text), call.status)


class ClusterTests(APICase):
    """The members."""

    def test_member_list_returns_member_attributes_and_no_revision(self) -> None:
        """etcd's header has no revision either."""
        for linearizable in (False, True):
            request = rpc_pb2.MemberListRequest(linearizable=linearizable)
            listed = self.call(MEMBER_LIST, request, rpc_pb2.MemberListResponse)
            [member] = listed.members
            self.assertEqual((7, "one", False), (member.ID, member.name, member.isLearner))
            self.assertEqual(["http://localhost:2380"], list(member.peerURLs))
            self.assertEqual(["http://localhost:2379"], list(member.clientURLs))
            self.assertEqual((8, 7, 0), tuple(getattr(listed.header, name) for name in _HEADER))
            self.assertEqual(self.running.raft.term, listed.header.raft_term)

    def test_member_list_waits_for_a_read_index_only_if_linearizable(self) -> None:
        waits = self.begin(MEMBER_LIST, rpc_pb2.MemberListRequest(linearizable=True))
        self.assertIsNone(waits.replied)
        self.assertIsNotNone(self.begin(MEMBER_LIST, rpc_pb2.MemberListRequest()).replied)

    def test_member_update_with_invalid_urls_keeps_the_old_urls(self) -> None:
        self.methods = methods(self.member, txn_operations_max=3, allow_membership_changes=True)
        for urls in ([], [""], ["foo"], ["http://a:1,http://b:1"], ["http://a:x"], ["http://a:1", "b"]):
            request = rpc_pb2.MemberUpdateRequest(ID=7, peerURLs=urls)
            self.assertEqual(
                (Code.INVALID_ARGUMENT, "etcdserver: given member URLs are invalid"),
                self.refused("/etcdserverpb.Cluster/MemberUpdate", request),
            )
        [member] = self.member.cluster.members
        self.assertEqual(("http://localhost:2380",), member.peer_urls)


_HEADER = ("cluster_id", "member_id", "revision")
