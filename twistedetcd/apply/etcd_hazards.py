"""Transactions that Go etcd applies differently from this server, or that crash it."""

from collections.abc import Iterator, Sequence
from enum import Enum

from twistedetcd.apply import request as kinds
from twistedetcd.apply.request import Put
from twistedetcd.apply.txn import DELETE_RANGE, PUT, RANGE, TXN, Operation, Transaction, unpack_txn
from twistedetcd.pb.rpc_pb2 import RangeRequest, TxnRequest

_PUT_AFTER_DELETE_MESSAGE = (
    "if a transaction deletes an open-ended range and then puts a key in it: use two transactions"
)


class EtcdHazard(Enum):
    """The harm that a log entry can do to etcd. The value describes it in error messages."""

    CRASH = f"can crash {_PUT_AFTER_DELETE_MESSAGE}"
    LOST_KEY = f"can lose a key {_PUT_AFTER_DELETE_MESSAGE}"
    UNCHECKED_RANGE = (
        "can apply a transaction differently if it reads at a given revision: retry when that member is "
        "running, or through the leader"
    )


def etcd_hazard_of_entry(data: bytes) -> EtcdHazard | None:
    """
    Return the harm that a log entry's data can do to an etcd member, if any.

    For a request that an etcd member accepted, only a crash counts: an etcd leader would log it too.
    """
    request = kinds.decode(data)
    if request.kind != kinds.TXN:
        return None
    transaction = unpack_txn(request.message)
    puts = list(_find_puts_of_deleted_keys([(TXN, transaction)], []))
    if any(put.ignore_value or put.ignore_lease for put in puts):
        return EtcdHazard.CRASH
    if kinds.is_encoded_by_go_etcd(data):
        return None
    # Permissions were checked before the proposal. If they have changed since, the writes fail on etcd too.
    if has_range_that_may_fail(transaction, auth_enabled=False):
        return EtcdHazard.UNCHECKED_RANGE
    return EtcdHazard.LOST_KEY if puts else None


def puts_deleted_key(transaction: Transaction) -> bool:
    """
    Return whether some path through a transaction deletes an open-ended range and then puts a key in it.

    Only an open end passes the duplicate key check. etcd panics if the put has ``ignore_value`` or
    ``ignore_lease``, and otherwise loses the key in a compaction at that revision.
    """
    return next(_find_puts_of_deleted_keys([(TXN, transaction)], []), None) is not None


def _find_puts_of_deleted_keys(operations: Sequence[Operation], deleted_from: list[bytes]) -> Iterator[Put]:
    """
    Yield the puts of keys that an earlier open-ended range delete covers.

    ``deleted_from`` is updated in place. It holds the lowest start key of those deletes, once there is one.
    """
    for kind, request in operations:
        if kind == PUT and deleted_from and request.key >= deleted_from[0]:
            yield request
        elif kind == DELETE_RANGE and request.range_end == b"\0":
            deleted_from[:] = [min([request.key, *deleted_from])]
        elif kind == TXN:
            in_failure = deleted_from.copy()
            yield from _find_puts_of_deleted_keys(request.success, deleted_from)
            yield from _find_puts_of_deleted_keys(request.failure, in_failure)
            deleted_from[:] = sorted(deleted_from + in_failure)[:1]


def has_range_that_may_fail(transaction: Transaction, auth_enabled: bool) -> bool:
    """Return whether a transaction has a top-level Range that could fail on its revision or permissions."""
    operations = (*transaction.success, *transaction.failure)
    return any(kind == RANGE and (auth_enabled or request.revision) for kind, request in operations)


def wrap_ranges_in_txns(raw: bytes) -> bytes:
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
