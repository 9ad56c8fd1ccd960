"""
Checks key-value requests before they are proposed or read (upstream's api/v3rpc/key.go).

The order of the checks is part of the API: a request with two faults is refused for the first.
"""

from collections.abc import Sequence

from twistedetcd.apply.request import PlainPut, Put
from twistedetcd.apply.txn import DELETE_RANGE, PUT, RANGE, TXN, Operation, Transaction
from twistedetcd.errors import (
    DuplicateKeyError,
    EmptyKeyError,
    InvalidSortOptionError,
    KeyNotFoundError,
    LeaseProvidedError,
    TooManyOpsError,
    ValueProvidedError,
)
from twistedetcd.pb.rpc_pb2 import DeleteRangeRequest, RangeRequest
from twistedetcd.util.intervals import Intervals
from twistedetcd.util.trees import OOTreeSet
from twistedetcd.util.work import SliceBudget, Work, run_to_completion

_SORT_ORDERS = frozenset(RangeRequest.SortOrder.values())
_SORT_TARGETS = frozenset(RangeRequest.SortTarget.values())
_CONFLICT_CHECK_ORDER: dict[str | None, int] = {DELETE_RANGE: 0, TXN: 1, PUT: 2, RANGE: 3}
"""A put conflicts with a delete even if it comes first, so all deletes are collected before any put."""


def check_range(request: RangeRequest) -> None:
    """Reject a range request with an empty key or an unknown sort option."""
    if not request.key:
        raise EmptyKeyError
    if request.sort_order not in _SORT_ORDERS or request.sort_target not in _SORT_TARGETS:
        raise InvalidSortOptionError


def check_put(request: Put) -> None:
    """Reject a put with an empty key, or with a value or lease that it also asks to ignore."""
    if not request.key:
        raise EmptyKeyError
    if request.ignore_value and request.value:
        raise ValueProvidedError
    if request.ignore_lease and request.lease:
        raise LeaseProvidedError


def check_delete_range(request: DeleteRangeRequest) -> None:
    """Reject a delete request with an empty key."""
    if not request.key:
        raise EmptyKeyError


def check_txn(transaction: Transaction, operations_max: int) -> None:
    """
    Validate a transaction's success and failure branches, including nested transactions.

    Args:
        transaction: The parsed request.
        operations_max: The part of ``--max-txn-ops`` that the enclosing transactions have not used.

    Raises:
        TooManyOpsError: The operation limit is exceeded.
        EmptyKeyError: A compare or an operation without a key.
        KeyNotFoundError: An operation without a request.
        DuplicateKeyError: A branch writes a key twice, or writes one that it also deletes.
        EtcdError: An operation is invalid.
    """
    _validate_txn(transaction, operations_max)
    for branch in transaction[1:]:
        # A single operation cannot conflict with another.
        if len(branch) > 1 or (branch and branch[0][0] == TXN):
            kinds = dict(branch)
            if TXN in kinds or DELETE_RANGE in kinds:
                run_to_completion(_check_write_conflicts(branch, SliceBudget()))
            else:
                keys = [request.key for kind, request in branch if kind == PUT]
                if len(set(keys)) < len(keys):
                    raise DuplicateKeyError


def check_txn_in_slices(transaction: Transaction, operations_max: int, pace: SliceBudget) -> Work[None]:
    """Like `check_txn`, for a transaction of any size."""
    yield from _validate_txn_in_slices(transaction, operations_max, pace)
    yield from _check_write_conflicts(transaction.success, pace)
    yield from _check_write_conflicts(transaction.failure, pace)


def _validate_txn_in_slices(transaction: Transaction, operations_max: int, pace: SliceBudget) -> Work[None]:
    operations_left = _validate_size_and_compares(transaction, operations_max)
    pace.spend(len(transaction.compares))
    for kind, request in (*transaction.success, *transaction.failure):
        if pace.exhausted():
            yield
        pace.spend(1)
        if kind == TXN:
            yield from _validate_txn_in_slices(request, operations_left, pace)
        else:
            _validate_operations([(kind, request)], operations_left)


def _validate_txn(transaction: Transaction, operations_max: int) -> None:
    operations_left = _validate_size_and_compares(transaction, operations_max)
    _validate_operations((*transaction.success, *transaction.failure), operations_left)


def _validate_size_and_compares(transaction: Transaction, operations_max: int) -> int:
    """Return the operation limit that remains for nested transactions."""
    compares, success, failure = transaction
    operations = max(len(compares), len(success), len(failure))
    if operations > operations_max:
        raise TooManyOpsError
    for compare in compares:
        if not compare.key:
            raise EmptyKeyError
    return operations_max - operations


def _validate_operations(operations: Sequence[Operation], operations_left: int) -> None:
    for kind, request in operations:
        if kind == PUT:
            if type(request) is not PlainPut or not request.key:
                check_put(request)
        elif kind == RANGE:
            check_range(request)
        elif kind == DELETE_RANGE:
            check_delete_range(request)
        elif kind == TXN:
            _validate_txn(request, operations_left)
        else:
            raise KeyNotFoundError


class _BranchWrites:
    """
    The keys that one branch of a transaction puts and deletes, including its nested transactions.

    Branches are compared and joined at the cost of the smaller side, so that a transaction of many small
    ones, or a deep one, costs little more than its size.
    """

    def __init__(self) -> None:
        self.put_keys: OOTreeSet[bytes] = OOTreeSet()
        self.put_key_count = 0
        self.deleted_ranges = Intervals()

    def put(self, key: bytes) -> None:
        self.put_key_count += self.put_keys.add(key)

    def conflicts_with(self, later: _BranchWrites) -> bool:
        """Return whether the write set ``later`` puts a key that this write set puts or deletes."""
        smaller, larger = (self, later) if self.put_key_count < later.put_key_count else (later, self)
        if any(key in larger.put_keys for key in smaller.put_keys):
            return True
        if self.deleted_ranges.added_interval_count < later.put_key_count:
            # Range ends are exclusive.
            return any(
                later.put_keys.keys(start, end, False, True) for start, end in self.deleted_ranges.items()
            )
        return any(key in self.deleted_ranges for key in later.put_keys)

    def absorb_writes(self, other: _BranchWrites) -> None:
        """Add the writes of ``other``, which must not be used afterwards."""
        if self.put_key_count < other.put_key_count:
            self.put_keys, other.put_keys = other.put_keys, self.put_keys
            self.put_key_count = other.put_key_count
        for key in other.put_keys:
            self.put(key)
        if self.deleted_ranges.added_interval_count < other.deleted_ranges.added_interval_count:
            self.deleted_ranges, other.deleted_ranges = other.deleted_ranges, self.deleted_ranges
        self.deleted_ranges.update(other.deleted_ranges)


def _check_write_conflicts(branch: Sequence[Operation], pace: SliceBudget) -> Work[_BranchWrites]:
    """Reject conflicting writes within a transaction branch, and return the branch's writes."""
    writes = _BranchWrites()
    for kind, request in sorted(branch, key=lambda operation: _CONFLICT_CHECK_ORDER[operation[0]]):
        if pace.exhausted():
            yield
        pace.spend(1)
        if kind == DELETE_RANGE:
            # As upstream's check sees it: an end of one zero byte is taken literally here, so that the
            # interval is inverted and covers nothing.
            writes.deleted_ranges.add(request.key, request.range_end or request.key + b"\0")
        elif kind == TXN:
            # Only one branch is executed, so both may write the same key.
            success = yield from _check_write_conflicts(request.success, pace)
            failure = yield from _check_write_conflicts(request.failure, pace)
            if writes.conflicts_with(success) or writes.conflicts_with(failure):
                raise DuplicateKeyError
            writes.absorb_writes(success)
            writes.absorb_writes(failure)
        elif kind == PUT:
            key = request.key
            if key in writes.put_keys or key in writes.deleted_ranges:
                raise DuplicateKeyError
            writes.put(key)
    return writes
