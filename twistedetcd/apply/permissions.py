"""Map each kind of request to the permissions that it requires."""

from bisect import bisect_left
from collections.abc import Callable, Sequence
from typing import Any

from twistedetcd.apply import request as kinds
from twistedetcd.apply import txn
from twistedetcd.apply.request import Put
from twistedetcd.apply.txn import Operation, Transaction, ensure_unpacked_txn
from twistedetcd.auth.permissions import Access
from twistedetcd.auth.store import AuthStore, Caller
from twistedetcd.errors import PermissionDeniedError
from twistedetcd.lease.lessor import Lessor
from twistedetcd.pb.rpc_pb2 import DeleteRangeRequest, RangeRequest
from twistedetcd.util.work import SliceBudget, Work

READ, WRITE = Access.READ, Access.WRITE


class Permissions:
    """
    Permission checks for client requests. Each method raises the errors of `AuthStore.check`.

    Args:
        auth: The users and roles.
        lessor: The leases. Attaching a key to a lease or revoking it requires write access to all its keys.
    """

    def __init__(self, auth: AuthStore, lessor: Lessor) -> None:
        self._auth_store = auth
        self._lessor = lessor
        self._checks_by_request_kind: dict[str, Callable[[Caller, Any], None]] = {
            kinds.PUT: self.check_put,
            kinds.DELETE_RANGE: self.check_delete_range,
            kinds.TXN: lambda caller, request: self.check_txn(caller, ensure_unpacked_txn(request)),
            kinds.LEASE_REVOKE: lambda caller, request: self.check_lease_key_access(
                caller, request.ID, WRITE
            ),
        }
        self._checks_by_request_kind |= dict.fromkeys(
            kinds.AUTH_CHANGE_KINDS, lambda caller, request: auth.check_root_role(caller)
        )

    def check(self, kind: str, caller: Caller, request: Any) -> None:
        """
        Check the caller's permissions for a proposed or committed request.

        As in etcd, the kinds not checked here are internal or were checked by the API layer.
        """
        check = self._checks_by_request_kind.get(kind)
        if check is not None:
            check(caller, request)

    def check_range(self, caller: Caller, request: RangeRequest) -> None:
        """Require read permission on the requested key range."""
        self._auth_store.check(caller, READ, request.key, request.range_end)

    def check_put(self, caller: Caller, request: Put) -> None:
        """Require write permission on the key and its lease's keys, and read permission for ``prev_kv``."""
        self._auth_store.check(caller, WRITE, request.key)
        if request.lease:
            self.check_lease_key_access(caller, request.lease, WRITE)
        if request.prev_kv:
            self._auth_store.check(caller, READ, request.key)

    def check_delete_range(self, caller: Caller, request: DeleteRangeRequest) -> None:
        """Require write permission on the key range, and read permission for ``prev_kv``."""
        self._auth_store.check(caller, WRITE, request.key, request.range_end)
        if request.prev_kv:
            self._auth_store.check(caller, READ, request.key, request.range_end)

    def check_txn(self, caller: Caller, transaction: Transaction) -> None:
        """Check permissions for all compares and both branches, including nested transactions."""
        for compare in transaction.compares:
            self._auth_store.check(caller, READ, compare.key, compare.range_end)
        self._check_txn_operations(caller, transaction.success)
        self._check_txn_operations(caller, transaction.failure)

    def check_txn_in_slices(self, caller: Caller, transaction: Transaction, pace: SliceBudget) -> Work[None]:
        """Like `check_txn`, for a transaction of any size."""
        for part in txn.flat_parts(transaction):
            if pace.exhausted():
                yield
            pace.spend(1 + sum(map(len, part)))
            self.check_txn(caller, part)

    def _check_txn_operations(self, caller: Caller, operations: Sequence[Operation]) -> None:
        for kind, request in operations:
            if kind == txn.PUT:
                self.check_put(caller, request)
            elif kind == txn.RANGE:
                self.check_range(caller, request)
            elif kind == txn.DELETE_RANGE:
                self.check_delete_range(caller, request)
            elif kind == txn.TXN:
                self.check_txn(caller, request)

    def check_lease_key_access(self, caller: Caller, lease_id: int, access: Access) -> None:
        """Require ``access`` to every key attached to a lease; a lease without keys is unrestricted."""
        has_key = self._lessor.has_key
        if self._auth_store.is_root(caller) or not has_key(lease_id, b"", None):
            return
        for start, end in self._auth_store.denied_ranges(caller, access):
            if has_key(lease_id, start, end):
                raise PermissionDeniedError

    def check_keys(self, caller: Caller, keys: Sequence[bytes], access: Access) -> None:
        """Require ``access`` to each of ``keys``, which must be sorted."""
        if self._auth_store.is_root(caller) or not keys:
            return
        for start, end in self._auth_store.denied_ranges(caller, access):
            position = bisect_left(keys, start)
            if position < len(keys) and (end is None or keys[position] < end):
                raise PermissionDeniedError
