"""The appliers that enforce permissions, alarms and the quota."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.apply.harness import ENTRY, ApplierHarness, compare, op_delete, op_put, op_range, op_txn
from twistedetcd.apply import request as kinds
from twistedetcd.apply.alarmed import CorruptAlarmApplier, NoSpaceApplier
from twistedetcd.apply.auth import AuthApplier
from twistedetcd.apply.permissions import Permissions
from twistedetcd.apply.quota import QuotaApplier
from twistedetcd.apply.request import Request
from twistedetcd.errors import (
    AuthOldRevisionError,
    CorruptError,
    EtcdError,
    NoSpaceError,
    PermissionDeniedError,
    UserEmptyError,
)
from twistedetcd.interfaces import IApplier
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.auth_pb2 import Permission


class ApplierCase(SynchronousTestCase):
    """A store applier that subclasses wrap in another applier."""

    def setUp(self) -> None:
        self.store = ApplierHarness()
        self.applier: IApplier = self.store.applier

    def apply(self, kind: str, message: Any, user: str = "", revision: int = 0) -> Any:
        return self.applier.apply(Request(kind, message, user, revision), ENTRY)


class AuthTests(ApplierCase):
    """User ``ann`` may write key ``a`` and has no other permission, not even to read it."""

    def setUp(self) -> None:
        super().setUp()
        self.auth = auth = self.store.auth
        for name in ("root", "ann"):
            auth.add_user(name, b"", True)
        auth.grant_role("root", "root")
        auth.add_role("writer")
        auth.grant_permission("writer", Permission(permType=Permission.WRITE, key=b"a"))
        auth.grant_role("ann", "writer")
        self.store.grant(1)
        self.store.put(b"b", lease=1)
        auth.enable()
        self.applier = AuthApplier(self.store.applier, Permissions(auth, self.store.lessor))

    def apply_as_user(self, kind: str, message: Any) -> Any:
        """Apply a request as ``ann``."""
        return self.apply(kind, message, "ann", self.auth.revision)

    def test_every_operation_of_a_transaction_needs_permission(self) -> None:
        """
        Both branches and nested transactions are checked. ``prev_kv`` needs read permission, and attaching a
        lease needs write permission on all of its keys.
        """
        self.apply_as_user(kinds.PUT, pb.PutRequest(key=b"a"))
        before = self.store.state()
        operations = (
            op_range(b"b"),
            op_put(b"b"),
            op_put(b"a", prev_kv=True),
            op_put(b"a", lease=1),
            op_delete(b"a", prev_kv=True),
            op_delete(b"a", b"c"),
        )
        transactions = [pb.TxnRequest(compare=[compare(0, 0, b"b")])]
        for operation in operations:
            transactions += [
                pb.TxnRequest(success=[operation]),
                pb.TxnRequest(failure=[op_put(b"a"), operation]),
                pb.TxnRequest(success=[op_txn(operation)]),
                pb.TxnRequest(success=[op_txn(failure=[op_txn(failure=[operation])])]),
            ]
        for request in transactions:
            self.assertRaises(PermissionDeniedError, self.apply_as_user, kinds.TXN, request)
        for operation in operations[1:]:
            kind = operation.WhichOneof("request") or ""
            self.assertRaises(
                PermissionDeniedError,
                self.apply_as_user,
                kind.removeprefix("request_"),
                getattr(operation, kind),
            )
        self.assertEqual(before, self.store.state())
        self.apply_as_user(kinds.TXN, pb.TxnRequest(success=[op_put(b"a")], failure=[op_delete(b"a")]))

    def test_permissions_are_checked_at_apply_time(self) -> None:
        old_revision = self.auth.revision
        self.auth.revoke_role("ann", "writer")
        put = pb.PutRequest(key=b"a")
        self.assertRaises(AuthOldRevisionError, self.apply, kinds.PUT, put, "ann", old_revision)
        self.assertRaises(PermissionDeniedError, self.apply_as_user, kinds.PUT, put)
        self.auth.grant_role("ann", "writer")
        self.assertRaises(AuthOldRevisionError, self.apply, kinds.PUT, put, "ann", old_revision)
        self.apply_as_user(kinds.PUT, put)

    def test_lease_revoke_needs_write_permission_on_all_its_keys(self) -> None:
        revoke = pb.LeaseRevokeRequest(ID=1)
        self.assertRaises(PermissionDeniedError, self.apply_as_user, kinds.LEASE_REVOKE, revoke)
        self.assertRaises(UserEmptyError, self.apply, kinds.LEASE_REVOKE, revoke)
        self.apply(kinds.LEASE_REVOKE, revoke, "root", 1)

    def test_request_without_a_user_is_rejected_unless_internal(self) -> None:
        before = self.store.state()
        for kind, message in (
            (kinds.PUT, pb.PutRequest(key=b"a")),
            (kinds.DELETE_RANGE, pb.DeleteRangeRequest(key=b"a")),
            (kinds.TXN, pb.TxnRequest(success=[op_put(b"a")])),
            (kinds.AUTH_DISABLE, pb.AuthDisableRequest()),
            (kinds.AUTH_USER_DELETE, pb.AuthUserDeleteRequest(name="ann")),
        ):
            self.assertRaises(UserEmptyError, self.apply, kind, message)
        self.assertEqual(before, self.store.state())
        self.apply(kinds.LEASE_CHECKPOINT, pb.LeaseCheckpointRequest())


REQUESTS: dict[str, tuple[Any, bool]] = {
    "put": (pb.PutRequest(key=b"a"), True),
    "txn put": (pb.TxnRequest(success=[op_put(b"a")]), True),
    "txn nested put": (pb.TxnRequest(failure=[op_txn(op_put(b"a", bytes(1000)))]), True),
    "lease_grant": (pb.LeaseGrantRequest(ID=5, TTL=10), True),
    "txn delete": (pb.TxnRequest(success=[op_delete(b"a")]), False),
    "txn range": (pb.TxnRequest(success=[op_range(b"a")]), False),
    "txn": (pb.TxnRequest(), False),
    "delete_range": (pb.DeleteRangeRequest(key=b"a"), False),
    "compaction": (pb.CompactionRequest(revision=2), False),
    "lease_revoke": (pb.LeaseRevokeRequest(ID=1), False),
    "alarm": (pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, alarm=pb.NOSPACE), False),
}
"""Requests by description (the first word is the kind), and whether each can grow the store."""


class AlarmTests(ApplierCase):
    """Requests that an alarm rejects, and those that must still work so that it can be cleared."""

    def setUp(self) -> None:
        super().setUp()
        self.store.grant(1)
        self.store.put(b"a")

    def test_nospace_alarm_rejects_only_requests_that_grow_the_store(self) -> None:
        self.applier = NoSpaceApplier(self.store.applier)
        for description, (message, grows_store) in REQUESTS.items():
            kind = description.split()[0]
            if grows_store:
                self.assertRaises(NoSpaceError, self.apply, kind, message)
            else:
                self.assertIsInstance(self.apply(kind, message), bytes, description)

    def test_corrupt_alarm_rejects_key_and_lease_requests(self) -> None:
        self.applier = CorruptAlarmApplier(self.store.applier)
        for description, (message, _) in REQUESTS.items():
            kind = description.split()[0]
            if kind != "alarm":
                self.assertRaises(CorruptError, self.apply, kind, message)
        self.assertIsInstance(self.apply(kinds.ALARM, REQUESTS["alarm"][0]), bytes)

    def test_quota_applier_accounts_for_store_growth_but_never_rejects_a_request(self) -> None:
        """Rejecting at apply time would make members diverge."""
        spent: list[int] = []
        self.applier = QuotaApplier(self.store.applier, spent.append)
        for description, (message, _) in REQUESTS.items():
            self.apply(description.split()[0], message)
        self.assertEqual(
            [grows_store for _, grows_store in REQUESTS.values()], [bool(cost) for cost in spent]
        )
        self.assertRaises(EtcdError, self.apply, kinds.PUT, pb.PutRequest(key=b"a", lease=77))
        self.assertEqual(len(REQUESTS), len(spent))
