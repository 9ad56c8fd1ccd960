"""Estimates of the space that a request uses against the quota, matching etcd's."""

from collections.abc import Sequence
from typing import Any

from twistedetcd.apply import request as kinds
from twistedetcd.apply import txn
from twistedetcd.apply.txn import Operation, Transaction, ensure_unpacked_txn
from twistedetcd.util.work import SliceBudget, Work

KEY_OVERHEAD_BYTES = 256  # overhead per key, in addition to the key and value
LEASE_OVERHEAD_BYTES = 64
QUOTA_COST_PER_BYTE_MAX = 40
"""Upper bound on cost per byte of an entry; the shortest put in a transaction has seven bytes."""


def quota_cost_bytes(kind: str, request: Any) -> int:
    """Return the bytes that a request may add to the store; 0 exempts it from the quota."""
    if kind == kinds.PUT:
        return _put_quota_bytes(request)
    if kind == kinds.TXN:
        return _txn_quota_bytes(ensure_unpacked_txn(request))
    return LEASE_OVERHEAD_BYTES if kind == kinds.LEASE_GRANT else 0


def txn_quota_bytes_in_slices(transaction: Transaction, pace: SliceBudget) -> Work[int]:
    """Like `quota_cost_bytes`, for a transaction of any size."""
    largest = 0
    for branch in (transaction.success, transaction.failure):
        total = 0
        for kind, request in branch:
            if pace.exhausted():
                yield
            pace.spend(1)
            if kind == txn.PUT:
                total += _put_quota_bytes(request)
            elif kind == txn.TXN:
                total += yield from txn_quota_bytes_in_slices(request, pace)
        largest = max(largest, total)
    return largest


def _put_quota_bytes(request: Any) -> int:
    return KEY_OVERHEAD_BYTES + len(request.key) + len(request.value)


def _txn_quota_bytes(transaction: Transaction) -> int:
    return max(_branch_quota_bytes(transaction.success), _branch_quota_bytes(transaction.failure))


def _branch_quota_bytes(operations: Sequence[Operation]) -> int:
    total = 0
    for kind, request in operations:
        if kind == txn.PUT:
            total += _put_quota_bytes(request)
        elif kind == txn.TXN:
            total += _txn_quota_bytes(request)
    return total
