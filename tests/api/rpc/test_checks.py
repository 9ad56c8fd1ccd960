"""Validation of key-value requests before they are executed."""

import random
import sys
from collections.abc import Sequence
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.apply.harness import compare, op_delete, op_put, op_range, op_txn
from tests.tiers import extended
from twistedetcd.api.rpc import checks
from twistedetcd.api.rpc.checks import check_delete_range, check_put, check_range
from twistedetcd.apply.txn import unpack_txn
from twistedetcd.errors import (
    DuplicateKeyError,
    EmptyKeyError,
    EtcdError,
    InvalidSortOptionError,
    KeyNotFoundError,
    LeaseProvidedError,
    TooManyOpsError,
    ValueProvidedError,
)
from twistedetcd.pb.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)

UNKNOWN = 5
EMPTY_COMPARE = Compare(target=Compare.VERSION)


def check_txn(request: TxnRequest, operations_max: int) -> None:
    """Parse and validate a transaction request."""
    checks.check_txn(unpack_txn(request, operations_max), operations_max)


class SingleRequestTests(SynchronousTestCase):
    """Range, Put and DeleteRange."""

    def test_range_rejects_an_empty_key_before_unknown_sort_options(self) -> None:
        for order in (0, 1, 2):
            for target in (0, 1, 2, 3, 4):
                check_range(RangeRequest(key=b"k", sort_order=order, sort_target=target))  # type: ignore[arg-type]
        unknown: Any = UNKNOWN
        for fields in ({"sort_order": unknown}, {"sort_target": unknown}, {"sort_order": -1}):
            self.assertRaises(InvalidSortOptionError, check_range, RangeRequest(key=b"k", **fields))
            self.assertRaises(EmptyKeyError, check_range, RangeRequest(**fields))

    def test_put_checks_empty_key_then_ignore_value_conflict_then_ignore_lease_conflict(self) -> None:
        check_put(PutRequest(key=b"k", ignore_value=True, ignore_lease=True))
        check_put(PutRequest(key=b"k", value=b"v", lease=5))
        check_put(PutRequest(key=b"k", value=b"v", ignore_lease=True))
        check_put(PutRequest(key=b"k", lease=5, ignore_value=True))
        both = {"value": b"v", "lease": 5, "ignore_value": True, "ignore_lease": True}
        self.assertRaises(EmptyKeyError, check_put, PutRequest(**both))
        self.assertRaises(ValueProvidedError, check_put, PutRequest(key=b"k", **both))
        del both["value"]
        self.assertRaises(LeaseProvidedError, check_put, PutRequest(key=b"k", **both))

    def test_delete_range_needs_a_key_but_accepts_an_inverted_range(self) -> None:
        self.assertRaises(EmptyKeyError, check_delete_range, DeleteRangeRequest(range_end=b"z"))
        check_delete_range(DeleteRangeRequest(key=b"k", range_end=b"a"))


class TxnCase(SynchronousTestCase):
    """Assertions that check a list of operations as the success branch and as the failure branch."""

    def assert_accepted(self, *branch: RequestOp, limit: int = 128) -> None:
        check_txn(TxnRequest(success=branch), limit)
        check_txn(TxnRequest(failure=branch), limit)

    def assert_rejected(self, error: type[EtcdError], *branch: RequestOp, limit: int = 128) -> None:
        self.assertRaises(error, check_txn, TxnRequest(success=branch), limit)
        self.assertRaises(error, check_txn, TxnRequest(failure=branch), limit)


class OperationLimitTests(TxnCase):
    def test_txn_limit_applies_separately_to_compares_and_each_branch(self) -> None:
        reads, compares = [op_range(b"k")] * 3, [compare(0, 0, b"k")] * 3
        check_txn(TxnRequest(compare=compares, success=reads, failure=reads), 3)
        for request in (TxnRequest(compare=compares), TxnRequest(success=reads), TxnRequest(failure=reads)):
            check_txn(request, 3)
            self.assertRaises(TooManyOpsError, check_txn, request, 2)

    def test_nested_txn_may_have_max_txn_ops_minus_its_parents_operation_count(self) -> None:
        """Siblings do not share it."""
        two, three = op_txn(*[op_range(b"k")] * 2), op_txn(*[op_range(b"k")] * 3)
        self.assert_accepted(two, two, limit=4)
        self.assert_rejected(TooManyOpsError, three, two, limit=4)
        self.assert_rejected(TooManyOpsError, two, two, limit=3)
        self.assert_accepted(op_txn(op_txn(op_range(b"k"))), limit=3)
        self.assert_rejected(TooManyOpsError, op_txn(op_txn(op_range(b"k"))), limit=2)
        self.assert_accepted(op_txn(), limit=1)

    def test_parents_compares_and_other_branch_also_reduce_max_txn_ops_of_a_nested_txn(self) -> None:
        nested = op_txn(*[op_range(b"k")] * 2)
        check_txn(TxnRequest(success=[nested], failure=[op_range(b"k")] * 3), 5)
        self.assertRaises(
            TooManyOpsError, check_txn, TxnRequest(success=[nested], failure=[op_range(b"k")] * 3), 4
        )
        self.assertRaises(
            TooManyOpsError, check_txn, TxnRequest(success=[nested], compare=[compare(0, 0, b"k")] * 3), 4
        )


class TxnOperationTests(TxnCase):
    def test_compare_without_a_key_is_rejected_even_when_nested(self) -> None:
        self.assertRaises(EmptyKeyError, check_txn, TxnRequest(compare=[EMPTY_COMPARE]), 9)
        self.assert_rejected(EmptyKeyError, op_txn(compare=[EMPTY_COMPARE]))

    def test_txn_operations_are_validated_like_standalone_requests(self) -> None:
        for error, bad in (
            (EmptyKeyError, op_range(b"")),
            (InvalidSortOptionError, op_range(b"k", sort_order=UNKNOWN)),
            (EmptyKeyError, op_put(b"")),
            (ValueProvidedError, op_put(b"k", b"v", ignore_value=True)),
            (LeaseProvidedError, op_put(b"k", lease=1, ignore_lease=True)),
            (EmptyKeyError, op_delete(b"")),
            (KeyNotFoundError, RequestOp()),
        ):
            self.assert_rejected(error, bad)
            self.assert_rejected(error, op_range(b"k"), op_txn(op_txn(op_range(b"k"), bad)))

    def test_txn_with_several_errors_reports_the_first_in_check_order(self) -> None:
        """The order is: operation count, compares, success branch, failure branch, write conflicts."""
        twice = [op_put(b"k"), op_put(b"k")]
        for error, request, limit in (
            (TooManyOpsError, TxnRequest(compare=[EMPTY_COMPARE] * 2, success=[RequestOp()]), 1),
            (EmptyKeyError, TxnRequest(compare=[EMPTY_COMPARE], success=[RequestOp()]), 9),
            (KeyNotFoundError, TxnRequest(success=[RequestOp()], failure=[op_put(b"")]), 9),
            (EmptyKeyError, TxnRequest(success=twice, failure=[op_put(b"")]), 9),
            (EmptyKeyError, TxnRequest(success=[op_txn(compare=[EMPTY_COMPARE]), RequestOp()]), 9),
            (KeyNotFoundError, TxnRequest(success=[RequestOp(), op_txn(compare=[EMPTY_COMPARE])]), 9),
            (TooManyOpsError, TxnRequest(success=[op_txn(*twice, *twice), op_put(b"")]), 3),
            (DuplicateKeyError, TxnRequest(success=twice, failure=[op_put(b"k")]), 9),
        ):
            self.assertRaises(error, check_txn, request, limit)


class WriteConflictTests(TxnCase):
    """A branch writes a key twice, or one that it also deletes."""

    def test_putting_a_key_twice_in_one_branch_is_rejected(self) -> None:
        self.assert_rejected(DuplicateKeyError, op_put(b"k"), op_range(b"k"), op_put(b"k"))
        self.assert_accepted(op_put(b"k"), op_put(b"kk"))
        check_txn(TxnRequest(success=[op_put(b"k")], failure=[op_put(b"k")]), 9)

    def test_putting_and_deleting_a_key_in_one_branch_is_rejected(self) -> None:
        for delete in (
            op_delete(b"k"),
            op_delete(b"a", b"z"),
            op_delete(b"k", b"kk"),
            op_delete(b"j", b"k\0"),
        ):
            self.assert_rejected(DuplicateKeyError, op_put(b"k"), delete)
            self.assert_rejected(DuplicateKeyError, delete, op_put(b"k"))
        for delete in (
            op_delete(b"a", b"k"),
            op_delete(b"k\0"),
            op_delete(b"z", b"a"),
            op_delete(b"k", b"k"),
        ):
            self.assert_accepted(delete, op_put(b"k"))
            self.assert_accepted(op_put(b"k"), delete)

    def test_overlapping_deletes_in_one_branch_are_accepted(self) -> None:
        self.assert_accepted(op_delete(b"a", b"z"), op_delete(b"k"), op_delete(b"k"), op_txn(op_delete(b"k")))

    def test_open_ended_delete_never_conflicts_with_a_put(self) -> None:
        """As in etcd, a range end of one zero byte is taken literally, so the interval is empty."""
        self.assert_accepted(op_delete(b"a", b"\0"), op_put(b"m"))
        self.assert_accepted(op_put(b"a"), op_delete(b"a", b"\0"))
        self.assert_accepted(op_delete(b"\0", b"\0"), op_put(b"\0"), op_txn(op_put(b"m")))

    def test_nested_put_conflicts_with_puts_of_its_parent_and_siblings(self) -> None:
        nested = op_txn(op_put(b"k"))
        self.assert_rejected(DuplicateKeyError, op_put(b"k"), nested)
        self.assert_rejected(DuplicateKeyError, nested, op_put(b"k"))
        self.assert_rejected(DuplicateKeyError, nested, nested)
        self.assert_rejected(DuplicateKeyError, nested, op_txn(failure=[op_put(b"k")]))
        self.assert_rejected(DuplicateKeyError, op_txn(nested), op_txn(op_txn(nested)))
        self.assert_rejected(DuplicateKeyError, op_txn(op_put(b"k"), op_put(b"k")))

    def test_success_and_failure_branches_may_write_the_same_key(self) -> None:
        self.assert_accepted(op_txn(op_put(b"k"), failure=[op_put(b"k")]))
        self.assert_accepted(op_txn(op_put(b"k"), failure=[op_delete(b"a", b"z")]))
        self.assert_accepted(op_txn(op_delete(b"a", b"z"), failure=[op_put(b"k")]))
        self.assert_rejected(DuplicateKeyError, op_txn(op_put(b"k"), failure=[op_put(b"k")]), op_put(b"k"))

    def test_put_and_delete_conflict_between_parent_and_nested_txn(self) -> None:
        for delete in (op_delete(b"k"), op_delete(b"a", b"z")):
            self.assert_rejected(DuplicateKeyError, delete, op_txn(op_put(b"k")))
            self.assert_rejected(DuplicateKeyError, op_txn(op_put(b"k")), delete)
            self.assert_rejected(DuplicateKeyError, op_put(b"k"), op_txn(delete))
            self.assert_rejected(DuplicateKeyError, op_txn(failure=[op_txn(delete)]), op_put(b"k"))

    def test_sibling_nested_txns_may_put_then_delete_a_key_but_not_delete_then_put_it(self) -> None:
        put, delete = op_txn(op_put(b"k")), op_txn(op_delete(b"a", b"z"))
        self.assert_accepted(put, delete)
        self.assert_rejected(DuplicateKeyError, delete, put)
        self.assert_rejected(
            DuplicateKeyError, op_txn(failure=[op_delete(b"k")]), op_txn(failure=[op_put(b"k")])
        )
        self.assert_accepted(op_txn(put, delete))
        self.assert_rejected(DuplicateKeyError, op_txn(delete), op_txn(put))

    def test_conflict_inside_a_branchs_only_nested_txn_is_detected(self) -> None:
        self.assert_accepted(op_put(b"k"))
        self.assert_rejected(DuplicateKeyError, op_txn(op_put(b"k"), op_delete(b"k")))
        self.assert_rejected(DuplicateKeyError, op_txn(op_txn(op_put(b"k"), op_delete(b"k"))))

    @extended
    def test_conflict_check_matches_the_reference_model_on_random_txns(self) -> None:
        rng = random.Random(2)
        outcomes = set()
        for _ in range(2000):
            branch = _random_branch(rng, 3)
            expected = True
            try:
                _reference_check(branch)
            except DuplicateKeyError:
                expected = False
            outcomes.add(expected)
            if expected:
                self.assert_accepted(*branch)
            else:
                self.assert_rejected(DuplicateKeyError, *branch)
        self.assertEqual({True, False}, outcomes)


class CostTests(SynchronousTestCase):
    """Validation cost, in function calls: a quadratic check would block all clients."""

    def calls(self, *branch: RequestOp) -> int:
        request = TxnRequest(success=branch)
        calls = 0

        def count(frame: object, event: str, argument: object) -> None:
            nonlocal calls
            calls += event == "call"

        sys.setprofile(count)
        try:
            check_txn(request, sys.maxsize)
        finally:
            sys.setprofile(None)
        return calls

    def assertLinear(self, small: Sequence[RequestOp], large: Sequence[RequestOp]) -> None:
        """Four times the operations cost about four times the calls."""
        self.assertLess(self.calls(*large), 6 * self.calls(*small))

    def test_conflict_check_cost_is_linear_in_the_number_of_operations(self) -> None:

        def branch(size: int) -> list[RequestOp]:
            deletes = [op_delete(b"d%05d" % number) for number in range(size)]
            puts = [op_put(b"p%05d" % number) for number in range(size)]
            return [*deletes[::2], *map(op_txn, deletes[1::2]), *map(op_txn, puts[::2]), *puts[1::2]]

        self.assertLinear(branch(100), branch(400))

    def test_deeply_nested_puts_are_not_rechecked_at_every_level(self) -> None:

        def nested(operations: list[RequestOp], depth: int) -> list[RequestOp]:
            for level in range(depth):
                operations = [op_delete(b"d%d" % level), op_put(b"e%d" % level), op_txn(*operations)]
            return operations

        puts = [op_put(b"p%05d" % number) for number in range(1000)]
        self.assertLess(self.calls(*nested(puts, 30)), 2 * self.calls(*nested(puts, 1)))


def _random_branch(rng: random.Random, depth: int) -> list[RequestOp]:
    def key() -> bytes:
        return b"%c" % rng.randrange(97, 113)

    branch = []
    for _ in range(rng.randrange(4)):
        kind = rng.randrange(4 if depth else 2)
        if kind == 0:
            branch.append(op_put(key()))
        elif kind == 1:
            branch.append(op_delete(key(), rng.choice([b"", b"\0", key()])))
        else:
            branch.append(op_txn(*_random_branch(rng, depth - 1), failure=_random_branch(rng, depth - 1)))
    return branch


def _reference_check(branch: Sequence[RequestOp]) -> tuple[set[bytes], list[tuple[bytes, bytes]]]:
    """A naive model of the conflict rules; return the keys a branch puts and the ranges it deletes."""
    deletes = [
        operation.request_delete_range for operation in branch if operation.HasField("request_delete_range")
    ]
    deleted = [(operation.key, operation.range_end or operation.key + b"\0") for operation in deletes]
    written: set[bytes] = set()

    def check(keys: set[bytes]) -> None:
        if keys & written or any(start <= key < end for key in keys for start, end in deleted):
            raise DuplicateKeyError

    for operation in branch:
        if operation.HasField("request_txn"):
            then, otherwise = (
                _reference_check(operation.request_txn.success),
                _reference_check(operation.request_txn.failure),
            )
            check(then[0] | otherwise[0])
            written |= then[0] | otherwise[0]
            deleted += then[1] + otherwise[1]
    for operation in branch:
        if operation.HasField("request_put"):
            check({operation.request_put.key})
            written.add(operation.request_put.key)
    return written, deleted
