"""Transactions that Go etcd applies differently from this server, or that crash it."""

from __future__ import annotations

from collections.abc import Sequence

from twistedetcd.apply.txn import DELETE_RANGE, PUT, RANGE, TXN, Operation, Transaction
from twistedetcd.pb.rpc_pb2 import RangeRequest, TxnRequest


def puts_deleted_key(transaction: Transaction) -> bool:
    """
    Return whether some path through a transaction deletes an open-ended range and then puts a key in it.

    Only an open end passes the duplicate key check. etcd panics if the put has ``ignore_value`` or
    ``ignore_lease``, and otherwise loses the key in a compaction at that revision.
    """
    return _follow([(TXN, transaction)], None)[0]


def _follow(operations: Sequence[Operation], deleted_from: bytes | None) -> tuple[bool, bytes | None]:
    """
    Scan transaction operations for a put of a key that an earlier open-ended range delete covers.

    Return whether one was found, and the lowest start key of the open-ended deletes seen so far.
    """
    for kind, request in operations:
        if kind == PUT and deleted_from is not None and request.key >= deleted_from:
            return True, deleted_from
        if kind == DELETE_RANGE and request.range_end == b"\0":
            deleted_from = min(request.key, deleted_from or request.key)
        elif kind == TXN:
            branches = _follow(request.success, deleted_from), _follow(request.failure, deleted_from)
            if any(found for found, _ in branches):
                return True, deleted_from
            deleted_from = min((start for _, start in branches if start), default=None)
    return False, deleted_from


def has_fallible_range(transaction: Transaction, auth_enabled: bool) -> bool:
    """Return whether a transaction has a top-level Range that could fail on its revision or permissions."""
    operations = (*transaction.success, *transaction.failure)
    return any(kind == RANGE and (auth_enabled or request.revision) for kind, request in operations)


def with_nested_ranges(raw: bytes) -> bytes:
    """
    Return an encoded transaction with the same effect, in which each top-level range is nested.

    etcd 3.5 and 3.6 skip the top-level ranges of another member's transaction, so they write even if such a
    range fails. They do check nested ranges. A check before proposing would race with compactions.
    """
    request = TxnRequest.FromString(raw)
    for operation in (*request.success, *request.failure):
        if operation.HasField("request_range"):
            read = operation.request_range
            check = RangeRequest(
                key=read.key, range_end=read.range_end, revision=read.revision, count_only=True
            )
            operation.request_txn.success.add(request_range=check)
    return request.SerializeToString()
