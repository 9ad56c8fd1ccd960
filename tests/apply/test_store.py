"""`StoreApplier`, the last applier of the chain, with single requests."""

from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from tests.apply.harness import CLUSTER_ID, ENTRY, MEMBER_ID, TERM, ApplierHarness
from twistedetcd.apply import request as kinds
from twistedetcd.apply.request import Request
from twistedetcd.cluster.members import Member
from twistedetcd.errors import CompactedError, FutureRevisionError, KeyNotFoundError, LeaseNotFoundError
from twistedetcd.interfaces import IApplier
from twistedetcd.pb.membership_pb2 import (
    ClusterMemberAttrSetRequest,
    ClusterVersionSetRequest,
    DowngradeInfoSetRequest,
)
from twistedetcd.pb.rpc_pb2 import (
    AlarmRequest,
    AlarmResponse,
    DowngradeResponse,
    PutRequest,
    ResponseHeader,
)
from twistedetcd.raft.types import Entry


class KindTests(SynchronousTestCase):
    def test_supported_raft_request_types_are_exactly_those_with_an_apply_handler(self) -> None:
        """A leader checks forwarded proposals against this set before it appends them."""
        self.assertEqual(kinds.SUPPORTED_KINDS, set(ApplierHarness().applier._handlers_by_kind))


class StoreCase(SynchronousTestCase):
    """An empty store."""

    def setUp(self) -> None:
        self.member = ApplierHarness()

    def assert_rejected(self, error: type[Exception], key: bytes, **fields: object) -> None:
        before = self.member.state()
        self.assertRaises(error, self.member.put, key, **fields)
        self.assertEqual(before, self.member.state())
        self.assertEqual(before[0] + 1, self.member.put(b"next").header.revision)


class PutTests(StoreCase):
    def test_put_header_has_cluster_member_revision_and_term(self) -> None:
        expected = ResponseHeader(cluster_id=CLUSTER_ID, member_id=MEMBER_ID, revision=2, raft_term=TERM)
        self.assertEqual(expected, self.member.put(b"k", b"v").header)
        response = self.member.put(b"k", b"v", prev_kv=True)
        self.assertEqual((3, TERM), (response.header.revision, response.header.raft_term))

    def test_response_header_has_the_term_of_its_entry(self) -> None:
        for term in (3, 3, 4, 1 << 40, 4):
            response = self.member.apply(kinds.PUT, PutRequest(key=b"k"), Entry(term, 1))
            self.assertEqual(term, response.header.raft_term)

    def test_prev_kv_is_returned_only_if_requested_and_present(self) -> None:
        self.assertFalse(self.member.put(b"k", b"1", prev_kv=True).HasField("prev_kv"))
        previous = self.member.put(b"k", b"2", prev_kv=True).prev_kv
        self.assertEqual((b"k", b"1", 2, 2, 1), _fields(previous))
        self.assertFalse(self.member.put(b"k", b"3").HasField("prev_kv"))
        self.assertEqual((b"k", b"3", 2, 4, 3), _fields(self.member.put(b"k", prev_kv=True).prev_kv))

    def test_ignore_value_keeps_value_and_increments_version(self) -> None:
        self.member.put(b"k", b"1")
        self.assertFalse(self.member.put(b"k", ignore_value=True).HasField("prev_kv"))
        [item] = self.member.stack.items()
        self.assertEqual((b"k", b"1", 2, 3, 2), _fields(item))

    def test_put_with_ignore_value_or_ignore_lease_fails_on_a_missing_key(self) -> None:
        self.assert_rejected(KeyNotFoundError, b"k", ignore_value=True)
        self.assert_rejected(KeyNotFoundError, b"k", ignore_lease=True, prev_kv=True)

    def test_put_with_ignore_value_reports_an_unknown_lease_before_a_missing_key(self) -> None:
        self.assert_rejected(LeaseNotFoundError, b"k", lease=5)
        self.assert_rejected(LeaseNotFoundError, b"k", lease=5, ignore_value=True)

    def test_put_of_unchanged_value_still_creates_a_revision(self) -> None:
        self.assertEqual([2, 3, 4], [self.member.put(b"k", b"same").header.revision for _ in range(3)])


class DeleteRangeTests(StoreCase):
    def setUp(self) -> None:
        super().setUp()
        for key in (b"a", b"b", b"c", b"\xff"):
            self.member.put(key, b"v" + key)

    def test_delete_creates_a_revision_only_if_the_key_exists(self) -> None:
        response = self.member.delete(b"b")
        self.assertEqual((1, 6, 0), (response.deleted, response.header.revision, len(response.prev_kvs)))
        response = self.member.delete(b"b", prev_kv=True)
        self.assertEqual((0, 6, 0), (response.deleted, response.header.revision, len(response.prev_kvs)))
        self.assertEqual(6, self.member.store.revision)

    def test_range_delete_uses_one_revision_and_returns_keys_in_order(self) -> None:
        response = self.member.delete(b"a", b"c", prev_kv=True)
        self.assertEqual((2, 6), (response.deleted, response.header.revision))
        self.assertEqual([b"va", b"vb"], [item.value for item in response.prev_kvs])
        self.assertEqual([b"c", b"\xff"], list(self.member.stack.values()))

    def test_zero_byte_range_end_deletes_through_the_last_key(self) -> None:
        self.assertEqual(2, self.member.delete(b"c", b"\0").deleted)
        self.assertEqual(2, self.member.delete(b"\0", b"\0").deleted)
        self.assertEqual({}, self.member.stack.values())

    def test_inverted_range_deletes_nothing(self) -> None:
        for end in (b"a", b"b"):
            self.assertEqual(0, self.member.delete(b"b", end).deleted)
        self.assertEqual(5, self.member.store.revision)

    def test_tombstone_stores_only_the_key(self) -> None:
        self.member.delete(b"a")
        key, record = list(self.member.stack.stored().items())[-1]
        self.assertEqual((b"t", b"\x0a\x01a"), (key[17:], record))


class CompactTests(StoreCase):
    def test_compaction_rejects_old_reads_at_once_and_defers_removal(self) -> None:
        for value in (b"1", b"2", b"3"):
            self.member.put(b"k", value)
        self.assertEqual(4, self.member.compact(3).header.revision)
        [(revision, work)] = self.member.compactions
        self.assertEqual((3, 3), (revision, len(self.member.stack.stored())))
        self.assertRaises(CompactedError, self.member.store.range, b"k", None, 2)
        list(work)
        self.assertEqual(2, len(self.member.stack.stored()))

    def test_rejected_compaction_schedules_no_work(self) -> None:
        self.assertRaises(FutureRevisionError, self.member.compact, 2)
        self.assertRaises(CompactedError, self.member.compact, -1)
        self.assertEqual([], self.member.compactions)


class ClusterRequestTests(StoreCase):
    """Cluster requests, alarms and unknown request kinds."""

    def test_store_applier_provides_iapplier(self) -> None:
        verifyObject(IApplier, self.member.applier)

    def test_alarm_list_is_initially_empty(self) -> None:
        response = self.member.applier.apply(Request(kinds.ALARM, AlarmRequest()), ENTRY)
        parsed = AlarmResponse.FromString(response)
        self.assertEqual((1, 0), (parsed.header.revision, len(parsed.alarms)))

    def test_setting_cluster_version_or_member_attributes_does_not_raise_the_revision(self) -> None:
        self.member.cluster.add(Member(5, ("http://a:2380",)))
        attributes = ClusterMemberAttrSetRequest(member_ID=5)
        attributes.member_attributes.name = "five"
        attributes.member_attributes.client_urls.append("http://a:2379")
        apply = self.member.applier.apply
        apply(Request(kinds.CLUSTER_VERSION_SET, ClusterVersionSetRequest(ver="3.6.0")), ENTRY)
        apply(Request(kinds.CLUSTER_MEMBER_ATTR_SET, attributes), ENTRY)
        self.assertEqual("3.6.0", self.member.cluster.version)
        expected = Member(5, ("http://a:2380",), False, "five", ("http://a:2379",))
        self.assertEqual([expected], self.member.cluster.members)
        self.assertEqual(1, self.member.store.revision)

    def test_downgrade_target_is_kept_until_cancelled(self) -> None:
        """As in etcd, the response carries the cluster version."""
        apply, cluster = self.member.applier.apply, self.member.cluster
        apply(Request(kinds.CLUSTER_VERSION_SET, ClusterVersionSetRequest(ver="3.6.0")), ENTRY)
        for request, target in (
            (DowngradeInfoSetRequest(enabled=True, ver="3.5.0"), "3.5.0"),
            (DowngradeInfoSetRequest(enabled=False, ver="3.5.0"), ""),
            (DowngradeInfoSetRequest(), ""),
        ):
            response = DowngradeResponse.FromString(apply(Request(kinds.DOWNGRADE_INFO_SET, request), ENTRY))
            self.assertEqual(("3.6", 1), (response.version, response.header.revision))
            self.assertEqual(target, cluster.downgrade)

    def test_unknown_request_kind_raises_an_error_naming_it(self) -> None:
        request = Request("future_kind", None)
        error = self.assertRaises(ValueError, self.member.applier.apply, request, ENTRY)
        self.assertIn("future_kind", str(error))


def _fields(item: object) -> tuple[object, ...]:
    names = ("key", "value", "create_revision", "mod_revision", "version")
    return tuple(getattr(item, name) for name in names)
