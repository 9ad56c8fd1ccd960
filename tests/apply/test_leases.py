"""How committed requests change leases and their keys."""

from collections.abc import Callable

from twisted.trial.unittest import SynchronousTestCase

from tests.apply.harness import ENTRY, ApplierHarness, op_delete, op_put, op_txn
from tests.tiers import extended
from twistedetcd.apply import request as kinds
from twistedetcd.apply.request import Request
from twistedetcd.errors import (
    EtcdError,
    KeyNotFoundError,
    LeaseExistError,
    LeaseNotFoundError,
    LeaseTTLTooLargeError,
)
from twistedetcd.mvcc.revision import parse_record_key
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.rpc_pb2 import LeaseRevokeRequest, PutRequest, TxnRequest
from twistedetcd.schema import LEASE
from twistedetcd.util.work import SLICE_KEYS, run_to_completion

A, B, MISSING = 10, 11, 12


class LeaseCase(SynchronousTestCase):
    """A store with the leases `A` and `B`."""

    def setUp(self) -> None:
        self.member = ApplierHarness()
        self.member.grant(A)
        self.member.grant(B)

    def keys(self, lease_id: int) -> list[bytes]:
        return self.member.lessor.keys(lease_id, 10**6)

    def live_keys(self) -> set[bytes]:
        return set(self.member.stack.values())

    def lease_of(self, key: bytes) -> int:
        """Return the lease ID in the key's stored record."""
        [record], _ = self.member.store.range(key, None)
        return KeyValue.FromString(record).lease

    def restart(self) -> None:
        """Restart from the backend and check that every key has the same lease as before."""
        self.member.stack.restart()
        restarted = ApplierHarness(self.member.stack)
        self.assertEqual(dict(self.member.lessor.lease_of), dict(restarted.lessor.lease_of))
        self.member = restarted

    def assert_rejected(self, error: type[EtcdError], call: Callable[[], object]) -> None:
        before = self.member.state()
        self.assertRaises(error, call)
        self.assertEqual(before, self.member.state())


class GrantTests(LeaseCase):
    def test_grant_returns_id_and_ttl_without_using_a_revision(self) -> None:
        response = self.member.grant(-1, 1)
        self.assertEqual((-1, 2, 1), (response.ID, response.TTL, response.header.revision))

    def test_invalid_grant_is_rejected_and_changes_nothing(self) -> None:
        self.assert_rejected(LeaseExistError, lambda: self.member.grant(A))
        self.assert_rejected(LeaseTTLTooLargeError, lambda: self.member.grant(5, 9_000_000_001))
        self.assert_rejected(LeaseNotFoundError, lambda: self.member.grant(0))

    def test_checkpoint_sets_remaining_ttl_and_ignores_missing_lease(self) -> None:
        self.member.checkpoint(A, 30)
        response = self.member.checkpoint(MISSING, 30)
        self.assertEqual(1, response.header.revision)
        run_to_completion(self.member.lessor.promote(0.0, 0.0))
        self.assertEqual((30.0, 60), self.member.lessor.time_to_live(A, 0.0))


class RevokeTests(LeaseCase):
    def test_revoke_deletes_keys_in_byte_order_in_one_revision(self) -> None:
        for key in (b"c", b"a", b"b", b"\0", b"other"):
            self.member.put(key, lease=B if key == b"other" else A)
        before = self.member.store.revision
        response = self.member.revoke(A)
        self.assertEqual(before + 1, response.header.revision)
        self.assertEqual({b"other"}, self.live_keys())
        changes = [
            (parse_record_key(record_key)[:2], KeyValue.FromString(record).key)
            for record_key, record in sorted(self.member.stack.stored().items())
            if parse_record_key(record_key)[0] == before + 1
        ]
        expected = [((before + 1, sub), key) for sub, key in enumerate([b"\0", b"a", b"b", b"c"])]
        self.assertEqual(expected, changes)
        self.assertNotIn(A, self.member.lessor)

    def test_revoking_lease_without_keys_uses_no_revision(self) -> None:
        response = self.member.revoke(A)
        self.assertEqual(1, response.header.revision)
        self.assert_rejected(LeaseNotFoundError, lambda: self.member.revoke(A))
        self.assert_rejected(LeaseNotFoundError, lambda: self.member.revoke(0))

    @extended
    def test_lease_with_many_keys_stays_fully_readable_until_its_revocation_completes(self) -> None:
        """The lease and its keys are removed in the same backend batch."""
        count = 5 * SLICE_KEYS
        for number in range(count):
            self.member.put(b"k%05d" % number, lease=A)
        work = self.member.applier.apply(Request(kinds.LEASE_REVOKE, LeaseRevokeRequest(ID=A)), ENTRY)
        assert not isinstance(work, bytes)
        slices = 0
        for _ in work:
            slices += 1
            self.assertEqual(count, self.member.store.range(b"k", b"l", 0, 1)[1])
            self.assertFalse(self.member.stack.write_buffer.is_sealable)
            self.assertIn(A, self.member.lessor)
        self.assertEqual(3, slices)  # `apply` ran the first slice, and the last one does not yield
        self.assertEqual(set(), self.live_keys())
        self.assertNotIn(A, self.member.lessor)
        [(key, _)] = self.member.stack.write_buffer.range(LEASE, b"", None)
        self.assertEqual(B, int.from_bytes(key, "big"))


class AttachTests(LeaseCase):
    """How requests change the lease of a key."""

    def test_put_replaces_the_lease_of_its_key(self) -> None:
        self.member.put(b"k", lease=A)
        self.assertEqual(([b"k"], A), (self.keys(A), self.lease_of(b"k")))
        self.member.put(b"k", lease=B)
        self.assertEqual(([], [b"k"], B), (self.keys(A), self.keys(B), self.lease_of(b"k")))
        self.member.put(b"k")
        self.assertEqual(([], [], 0), (self.keys(A), self.keys(B), self.lease_of(b"k")))

    def test_put_without_lease_in_a_transaction_detaches_the_key(self) -> None:
        for puts in ([op_put(b"k")], [op_put(b"k"), op_put(b"other")]):
            self.member.put(b"k", lease=A)
            self.member.txn(*puts)
            self.assertEqual(([], 0), (self.keys(A), self.lease_of(b"k")))

    def test_ignore_lease_keeps_the_lease_but_ignore_value_does_not(self) -> None:
        self.member.put(b"k", b"v", lease=A)
        self.member.put(b"k", b"w", ignore_lease=True)
        self.assertEqual(([b"k"], A), (self.keys(A), self.lease_of(b"k")))
        self.member.put(b"k", ignore_value=True, lease=B)
        self.assertEqual(([b"k"], B), (self.keys(B), self.lease_of(b"k")))
        self.member.put(b"k", ignore_value=True)
        self.assertEqual(([], 0), (self.keys(B), self.lease_of(b"k")))
        self.member.put(b"k", prev_kv=True, lease=B)
        self.member.put(b"k", prev_kv=True)
        self.assertEqual([], self.keys(B))

    def test_put_with_unknown_lease_is_rejected_at_any_depth(self) -> None:
        self.assert_rejected(LeaseNotFoundError, lambda: self.member.put(b"k", lease=MISSING))
        bad_put = op_put(b"b", lease=MISSING)
        for operations in ([op_put(b"a", lease=A), bad_put], [op_put(b"a"), op_txn(op_txn(bad_put))]):
            request = TxnRequest(success=operations)
            self.assert_rejected(
                LeaseNotFoundError, lambda request=request: self.member.apply("txn", request)
            )
        self.assertEqual({}, dict(self.member.lessor.lease_of))

    def test_put_with_ignore_value_or_ignore_lease_on_a_missing_key_attaches_no_lease(self) -> None:
        self.assert_rejected(KeyNotFoundError, lambda: self.member.put(b"k", ignore_lease=True))
        self.assert_rejected(KeyNotFoundError, lambda: self.member.put(b"k", ignore_value=True, lease=A))
        self.assertEqual([], self.keys(A))

    def test_delete_detaches_the_key_from_its_lease(self) -> None:
        for key in (b"a", b"b", b"c"):
            self.member.put(key, lease=A)
        self.member.delete(b"a", b"c")
        self.assertEqual([b"c"], self.keys(A))
        self.member.put(b"a")
        self.member.revoke(A)
        self.assertEqual({b"a"}, self.live_keys())

    def test_last_operation_in_a_transaction_decides_the_lease(self) -> None:
        self.member.put(b"k", lease=A)
        self.member.txn(op_delete(b"k"), op_txn(op_put(b"k", lease=B)), op_put(b"m", lease=A))
        self.assertEqual(([b"m"], [b"k"]), (self.keys(A), self.keys(B)))
        self.member.txn(op_put(b"k"), op_delete(b"m"))
        self.assertEqual(([], []), (self.keys(A), self.keys(B)))

    def test_key_is_deleted_only_with_its_most_recent_lease(self) -> None:
        for restart in (False, True):
            self.member = ApplierHarness()
            for lease_id in (A, B):
                self.member.grant(lease_id)
            self.member.put(b"k", lease=A)
            self.member.put(b"k", lease=B)
            self.member.put(b"m", lease=A)
            self.member.put(b"m")
            self.member.put(b"n", lease=A)
            self.member.delete(b"n")
            self.member.put(b"n")
            if restart:
                self.restart()
            self.member.revoke(A)
            self.assertEqual({b"k", b"m", b"n"}, self.live_keys(), restart)
            self.member.revoke(B)
            self.assertEqual({b"m", b"n"}, self.live_keys(), restart)
            for key in (b"k", b"m"):  # a revoked lease no longer affects them
                self.member.delete(key)
                self.member.put(key)
            self.assertEqual({b"k", b"m", b"n"}, self.live_keys(), restart)

    def test_restart_attaches_each_key_to_the_lease_of_its_latest_version(self) -> None:
        self.member.put(b"k", lease=A)
        self.member.put(b"gone", lease=A)
        self.member.delete(b"gone")
        self.member.put(b"k", lease=B)
        self.restart()
        self.assertEqual(([], [b"k"]), (self.keys(A), self.keys(B)))

    def test_keys_without_leases_never_reach_the_lessor(self) -> None:
        self.member.lessor.detach = self.fail  # type: ignore[method-assign, assignment]
        self.member.lessor.attach = self.fail  # type: ignore[method-assign, assignment]
        self.member.put(b"k")
        self.member.put(b"k", b"v", prev_kv=True)
        self.member.txn(op_put(b"m"), op_delete(b"k"))
        self.member.delete(b"m")
        self.member.apply(kinds.PUT, PutRequest(key=b"k", value=b"w"))
