"""
Checks key-value requests before they are proposed or read (upstream's api/v3rpc/key.go).

The order of the checks is part of the API: a request with two faults is refused for the first.
"""

from __future__ import annotations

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

_SORT_ORDERS = frozenset(RangeRequest.SortOrder.values())
_SORT_TARGETS = frozenset(RangeRequest.SortTarget.values())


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
    _validate_txn_operations(transaction, operations_max)
    for branch in transaction[1:]:
        # A single operation cannot conflict with another.
        if len(branch) > 1 or (branch and branch[0][0] == TXN):
            kinds = dict(branch)
            if TXN in kinds or DELETE_RANGE in kinds:
                _check_write_conflicts(branch)
            else:
                keys = [request.key for kind, request in branch if kind == PUT]
                if len(set(keys)) < len(keys):
                    raise DuplicateKeyError


def _validate_txn_operations(transaction: Transaction, operations_max: int) -> None:
    compares, success, failure = transaction
    operations = max(len(compares), len(success), len(failure))
    if operations > operations_max:
        raise TooManyOpsError
    for compare in compares:
        if not compare.key:
            raise EmptyKeyError
    for kind, request in (*success, *failure) if failure else success:
        if kind == PUT:
            if type(request) is not PlainPut or not request.key:
                check_put(request)
        elif kind == RANGE:
            check_range(request)
        elif kind == DELETE_RANGE:
            check_delete_range(request)
        elif kind == TXN:
            _validate_txn_operations(request, operations_max - operations)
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


def _check_write_conflicts(branch: Sequence[Operation]) -> _BranchWrites:
    """Reject conflicting writes within a transaction branch, and return the branch's writes."""
    writes = _BranchWrites()
    for kind, request in branch:
        if kind == DELETE_RANGE:
            # As upstream's check sees it: an end of one zero byte is taken literally here, so that the
            # interval is inverted and covers nothing.
            writes.deleted_ranges.add(request.key, request.range_end or request.key + b"\0")
    for kind, nested in branch:
        if kind == TXN:
            # Only one branch is executed, so both may write the same key.
            alternatives = _check_write_conflicts(nested.success), _check_write_conflicts(nested.failure)
            if any(writes.conflicts_with(branch_writes) for branch_writes in alternatives):
                raise DuplicateKeyError
            for branch_writes in alternatives:
                writes.absorb_writes(branch_writes)
    for kind, request in branch:
        if kind == PUT:
            key = request.key
            if key in writes.put_keys or key in writes.deleted_ranges:
                raise DuplicateKeyError
            writes.put(key)
    return writes
