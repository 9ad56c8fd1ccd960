"""Transactions: branch selection, validation and effects."""

import sys
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.apply.harness import ApplierHarness, compare, op_delete, op_put, op_range, op_txn
from twistedetcd.apply import txn
from twistedetcd.errors import (
    CompactedError,
    EtcdError,
    FutureRevisionError,
    KeyNotFoundError,
    LeaseNotFoundError,
)
from twistedetcd.pb.rpc_pb2 import Compare, RequestOp, TxnRequest
from twistedetcd.util.work import SliceBudget, run_to_completion

EQUAL, GREATER, LESS, NOT_EQUAL = Compare.EQUAL, Compare.GREATER, Compare.LESS, Compare.NOT_EQUAL
OPERATORS = (EQUAL, GREATER, LESS, NOT_EQUAL)
NUMERIC_TARGETS = {
    Compare.VERSION: "version",
    Compare.CREATE: "create_revision",
    Compare.MOD: "mod_revision",
    Compare.LEASE: "lease",
}
UNKNOWN = 9


class TxnCase(SynchronousTestCase):
    """A store with these puts (revision in brackets): a=1 (2), b=1 (3), b=2 (4)."""

    def setUp(self) -> None:
        self.member = ApplierHarness()
        self.member.put(b"a", b"1")
        self.member.put(b"b", b"1")
        self.member.put(b"b", b"2")

    def succeeds(self, *compares: Compare) -> bool:
        return self.member.txn(compare=list(compares)).succeeded

    def matching_operators(
        self, target: int, key: bytes, range_end: bytes = b"", **operand: object
    ) -> list[int]:
        """Return the operators for which a compare succeeds."""
        return [each for each in OPERATORS if self.succeeds(compare(target, each, key, range_end, **operand))]

    def assert_rejected(self, error: type[EtcdError], *operations: RequestOp) -> None:
        """Check that a transaction fails, changes nothing and does not block the next write."""
        before = self.member.state()
        self.assertRaises(error, self.member.txn, *operations)
        self.assertEqual(before, self.member.state())
        self.assertEqual(before[0] + 1, self.member.put(b"next").header.revision)

    def values(self) -> dict[bytes, bytes]:
        return self.member.stack.values()


class CompareTests(TxnCase):
    def test_compare_puts_the_stored_field_on_the_left_of_the_operator(self) -> None:
        fields = {Compare.VERSION: 2, Compare.CREATE: 3, Compare.MOD: 4, Compare.LEASE: 0}
        for target, stored in fields.items():
            name = NUMERIC_TARGETS[target]
            self.assertEqual([EQUAL], self.matching_operators(target, b"b", **{name: stored}))
            self.assertEqual([LESS, NOT_EQUAL], self.matching_operators(target, b"b", **{name: stored + 1}))
            self.assertEqual(
                [GREATER, NOT_EQUAL], self.matching_operators(target, b"b", **{name: stored - 1})
            )

    def test_values_compare_as_bytes(self) -> None:
        self.assertEqual([EQUAL], self.matching_operators(Compare.VALUE, b"b", value=b"2"))
        self.assertEqual([GREATER, NOT_EQUAL], self.matching_operators(Compare.VALUE, b"b", value=b"1\xff"))
        self.assertEqual([LESS, NOT_EQUAL], self.matching_operators(Compare.VALUE, b"b", value=b"2\0"))

    def test_missing_key_compares_as_zero_and_fails_value_compares(self) -> None:
        for target, name in NUMERIC_TARGETS.items():
            self.assertEqual([EQUAL], self.matching_operators(target, b"x", **{name: 0}))
            self.assertEqual([LESS, NOT_EQUAL], self.matching_operators(target, b"x", **{name: 1}))
            self.assertEqual([GREATER, NOT_EQUAL], self.matching_operators(target, b"x", **{name: -1}))
        for value in (b"", b"1"):
            self.assertEqual([], self.matching_operators(Compare.VALUE, b"x", value=value))

    def test_range_compare_must_hold_for_every_key(self) -> None:
        self.assertEqual([LESS], self.matching_operators(Compare.MOD, b"a", b"c", mod_revision=5)[:1])
        for end in (b"c", b"\0"):
            self.assertTrue(self.succeeds(compare(Compare.MOD, LESS, b"a", end, mod_revision=5)))
            self.assertFalse(self.succeeds(compare(Compare.MOD, LESS, b"a", end, mod_revision=4)))
            self.assertTrue(self.succeeds(compare(Compare.VALUE, NOT_EQUAL, b"a", end, value=b"")))
        self.assertTrue(self.succeeds(compare(Compare.MOD, LESS, b"a", b"b", mod_revision=4)))

    def test_empty_range_compares_like_a_missing_key(self) -> None:
        for end in (b"z", b"m", b"\0"):
            self.assertEqual([EQUAL], self.matching_operators(Compare.VERSION, b"m", end, version=0))
            self.assertEqual([], self.matching_operators(Compare.VALUE, b"m", end, value=b""))

    def test_unknown_compare_target_counts_as_equal(self) -> None:
        for key in (b"b", b"x"):
            self.assertEqual([EQUAL], self.matching_operators(UNKNOWN, key, version=77))

    def test_unknown_operator_succeeds_except_on_value_of_missing_key(self) -> None:
        self.assertTrue(self.succeeds(compare(Compare.VERSION, UNKNOWN, b"b", version=77)))
        self.assertTrue(self.succeeds(compare(Compare.VALUE, UNKNOWN, b"b", value=b"other")))
        self.assertTrue(self.succeeds(compare(Compare.VERSION, UNKNOWN, b"x")))
        self.assertFalse(self.succeeds(compare(Compare.VALUE, UNKNOWN, b"x")))

    def test_compare_uses_zero_or_empty_if_its_operand_does_not_match_its_target(self) -> None:
        self.assertEqual([GREATER, NOT_EQUAL], self.matching_operators(Compare.MOD, b"b", version=4))
        self.assertEqual([GREATER, NOT_EQUAL], self.matching_operators(Compare.VALUE, b"b", version=2))

    def test_transaction_succeeds_only_if_all_compares_hold(self) -> None:
        true, false = compare(Compare.VERSION, EQUAL, b"x"), compare(Compare.VERSION, LESS, b"x")
        self.assertTrue(self.succeeds())
        self.assertTrue(self.succeeds(true, true))
        self.assertFalse(self.succeeds(true, false))


class BranchTests(TxnCase):
    """Branch selection at every nesting level."""

    def test_nested_compares_see_the_state_before_the_transaction(self) -> None:
        result = self.member.txn(
            op_put(b"a", b"2"),
            op_txn(op_put(b"yes"), compare=[compare(Compare.VALUE, EQUAL, b"a", value=b"1")]),
        )
        self.assertTrue(result.responses[1].response_txn.succeeded)
        self.assertIn(b"yes", self.values())

    def test_each_nested_transaction_selects_its_own_branch(self) -> None:
        false = [compare(Compare.VERSION, GREATER, b"x")]
        result = self.member.txn(
            op_put(b"not"),
            compare=false,
            failure=[
                op_txn(op_put(b"not"), compare=false, failure=[op_put(b"one")]),
                op_put(b"two"),
                op_txn(op_txn(op_put(b"three"), op_range(b"one")), failure=[op_put(b"not")]),
            ],
        )
        self.assertFalse(result.succeeded)
        kinds = [response.WhichOneof("response") for response in result.responses]
        self.assertEqual(["response_txn", "response_put", "response_txn"], kinds)
        self.assertFalse(result.responses[0].response_txn.succeeded)
        inner = result.responses[2].response_txn.responses[0].response_txn
        self.assertTrue(inner.succeeded)
        self.assertEqual([b"one"], [item.key for item in inner.responses[1].response_range.kvs])
        self.assertEqual({b"a", b"b", b"one", b"two", b"three"}, set(self.values()))
        self.assertEqual(1, len({item.mod_revision for item in self.member.stack.items(b"o")}))

    def test_empty_branch_changes_nothing_and_returns_no_responses(self) -> None:
        result = self.member.txn(compare=[compare(Compare.VERSION, GREATER, b"x")])
        self.assertEqual((False, 0, 4), (result.succeeded, len(result.responses), result.header.revision))


class ValidationTests(TxnCase):
    """A transaction is validated before its first write."""

    def test_range_at_future_or_compacted_revision_rejects_the_transaction(self) -> None:
        self.assert_rejected(FutureRevisionError, op_put(b"x"), op_range(b"a", revision=5))
        self.member.compact(3)
        self.assert_rejected(CompactedError, op_put(b"x"), op_range(b"a", revision=2))
        self.assert_rejected(CompactedError, op_put(b"x"), op_range(b"a", revision=-1))
        self.member.txn(op_put(b"x"), op_range(b"a", revision=3), op_range(b"a", revision=4))

    def test_txn_range_on_an_uncompacted_store_accepts_revision_minus_one_but_no_lower(self) -> None:
        """In a transaction a negative revision is compared with the compact revision, which starts at -1."""
        self.member.txn(op_put(b"x"), op_range(b"a", revision=-1))
        self.assert_rejected(CompactedError, op_put(b"x"), op_range(b"a", revision=-2))

    def test_ignore_flags_require_the_key_to_exist_before_the_transaction(self) -> None:
        for field in ("ignore_value", "ignore_lease"):
            self.assert_rejected(KeyNotFoundError, op_put(b"y"), op_put(b"x", **{field: True}))
            self.assert_rejected(KeyNotFoundError, op_put(b"x"), op_txn(op_put(b"x", **{field: True})))

    def test_txn_put_with_ignore_value_reports_a_missing_key_before_an_unknown_lease(self) -> None:
        """A put outside a transaction is checked in the opposite order."""
        self.assert_rejected(LeaseNotFoundError, op_put(b"x"), op_put(b"a", lease=5))
        self.assert_rejected(LeaseNotFoundError, op_put(b"x"), op_put(b"a", lease=5, ignore_value=True))
        self.assert_rejected(KeyNotFoundError, op_put(b"x"), op_put(b"y", lease=5, ignore_value=True))

    def test_invalid_nested_operation_rejects_the_whole_transaction(self) -> None:
        for error, bad in (
            (LeaseNotFoundError, op_put(b"y", lease=5)),
            (KeyNotFoundError, op_put(b"y", ignore_value=True)),
            (FutureRevisionError, op_range(b"y", revision=100)),
        ):
            self.assert_rejected(error, op_put(b"x"), op_txn(op_delete(b"a"), op_txn(op_range(b"a"), bad)))

    def test_first_invalid_operation_decides_the_error(self) -> None:
        future, lease = op_range(b"a", revision=100), op_put(b"a", lease=5)
        self.assert_rejected(FutureRevisionError, op_txn(future), lease)
        self.assert_rejected(LeaseNotFoundError, op_txn(lease), future)
        self.assert_rejected(LeaseNotFoundError, lease, op_txn(future))

    def test_branch_not_taken_is_not_validated(self) -> None:
        result = self.member.txn(op_put(b"x"), failure=[op_put(b"y", lease=5), op_range(b"a", revision=100)])
        self.assertEqual(5, result.header.revision)

    def test_ignore_flags_fail_on_key_deleted_earlier_in_the_transaction(self) -> None:
        for field in ("ignore_value", "ignore_lease"):
            keep = op_put(b"b", **{field: True})
            self.assert_rejected(KeyNotFoundError, op_delete(b"a", b"\0"), keep)
            self.assert_rejected(KeyNotFoundError, op_txn(op_delete(b"b")), keep)
            self.assert_rejected(KeyNotFoundError, op_delete(b"a", b"c"), op_txn(op_txn(keep)))
            self.assert_rejected(KeyNotFoundError, op_put(b"b"), op_txn(op_delete(b"b")), op_txn(keep))

    def test_ignore_value_put_succeeds_if_its_txn_recreated_or_never_deleted_the_key(self) -> None:
        keep = op_put(b"b", ignore_value=True)
        self.member.txn(op_delete(b"a", b"\0"), op_txn(op_put(b"b", b"3")), op_txn(keep))
        self.assertEqual({b"b": b"3"}, self.values())
        self.member.txn(op_delete(b"a", b"b"), op_delete(b"b\0", b"\0"), op_delete(b"z", b"a"), keep)
        self.assertEqual({b"b": b"3"}, self.values())

    def test_validation_cost_is_linear_in_the_number_of_operations(self) -> None:
        for number in range(400):
            self.member.put(b"k%d" % number)

        def lines(size: int) -> int:
            view = self.member.stack.store.read()
            keeps = [op_put(b"k%d" % number, ignore_value=True) for number in range(size)]
            deletes = [op_delete(b"x%d" % number) for number in range(size)]
            path = run_to_completion(
                txn.choose_branch(view, txn.unpack_txn(TxnRequest(success=deletes + keeps)), SliceBudget())
            )
            counted = 0

            def count(frame: object, event: str, argument: object) -> Any:
                nonlocal counted
                counted += event == "line"
                return count

            before = sys.gettrace()
            sys.settrace(count)
            try:
                run_to_completion(txn.check(view, path, lambda put: None))
            finally:
                sys.settrace(before)
            return counted

        self.assertLess(lines(400), 5 * lines(100))


class ParsingTests(SynchronousTestCase):
    def test_branch_over_the_operation_limit_is_counted_but_not_parsed(self) -> None:
        many = [op_put(b"a")] * 4
        self.assertEqual(4, len(txn.unpack_txn(TxnRequest(success=many), 4).success))
        for request, branch_of in (
            (TxnRequest(success=many), lambda parts: parts.success),
            (TxnRequest(failure=[op_txn(*many)]), lambda parts: parts.failure[0][1].success),
        ):
            operations = branch_of(txn.unpack_txn(request, 3))
            self.assertEqual(4, len(operations))
            self.assertIsInstance(operations[0], RequestOp)


class EffectTests(TxnCase):
    """Operations run in order, in one revision."""

    def test_each_response_has_the_revision_its_operation_saw(self) -> None:
        result = self.member.txn(
            op_range(b"a"),
            op_delete(b"x"),
            op_txn(op_range(b"b")),
            op_put(b"c"),
            op_range(b"c"),
            op_delete(b"x"),
            op_txn(op_delete(b"c")),
        )
        self.assertEqual(5, result.header.revision)
        inner = [
            response
            for outer in result.responses
            for response in (
                outer.response_txn.responses if outer.WhichOneof("response") == "response_txn" else [outer]
            )
        ]
        revisions = [getattr(each, each.WhichOneof("response") or "").header.revision for each in inner]
        self.assertEqual([4, 4, 4, 5, 5, 5, 5], revisions)
        nested = result.responses[2].response_txn
        self.assertTrue(nested.HasField("header"))
        self.assertEqual(b"", nested.header.SerializeToString())
        put = result.responses[3].response_put.header
        self.assertEqual((0, 0, 0), (put.cluster_id, put.member_id, put.raft_term))

    def test_deleting_missing_keys_uses_no_revision(self) -> None:
        result = self.member.txn(op_delete(b"x"), op_txn(op_delete(b"y", b"\0")))
        self.assertEqual(4, result.header.revision)
        self.assertEqual(4, self.member.store.revision)

    def test_reads_see_earlier_writes_unless_they_name_a_revision(self) -> None:
        result = self.member.txn(
            op_put(b"a", b"new"),
            op_range(b"a"),
            op_range(b"a", revision=4),
            op_range(b"b", revision=3),
            op_delete(b"b", prev_kv=True),
            op_range(b"a", b"\0"),
            op_txn(op_put(b"b", b"again", prev_kv=True), op_range(b"b")),
        )
        found = [each.response_range for each in result.responses]
        self.assertEqual([b"new"], [item.value for item in found[1].kvs])
        self.assertEqual([b"1"], [item.value for item in found[2].kvs])
        self.assertEqual([b"1"], [item.value for item in found[3].kvs])
        self.assertEqual([b"2"], [item.value for item in result.responses[4].response_delete_range.prev_kvs])
        self.assertEqual((1, [b"a"]), (found[5].count, [item.key for item in found[5].kvs]))
        nested = result.responses[6].response_txn.responses
        self.assertFalse(nested[0].response_put.HasField("prev_kv"))
        self.assertEqual(
            (5, 1), (nested[1].response_range.kvs[0].create_revision, nested[1].response_range.kvs[0].version)
        )

    def test_sub_revisions_follow_the_order_of_changes(self) -> None:
        self.member.txn(op_put(b"z"), op_txn(op_delete(b"a", b"c")), op_put(b"y"))
        last = [key for key in self.member.stack.stored() if key[:8] == (5).to_bytes(8, "big")]
        self.assertEqual([b"_" + sub.to_bytes(8, "big") for sub in range(4)], [key[8:17] for key in last])
        self.assertEqual([b"", b"t", b"t", b""], [key[17:] for key in last])

    def test_plain_puts_fast_path_matches_the_general_path(self) -> None:
        noop_delete = op_delete(b"nobody")  # forces the general path
        for puts in ([], [op_put(b"b", b"3")], [op_put(b"c", b"1"), op_put(b"a", b"2"), op_put(b"d")]):
            fast, general = ApplierHarness(), ApplierHarness()
            results = []
            for member, more in ((fast, []), (general, [noop_delete])):
                member.put(b"a", b"1")
                results.append(
                    member.txn(*puts, *more, compare=[compare(Compare.VERSION, EQUAL, b"a", version=1)])
                )
            self.assertEqual(fast.stack.stored(), general.stack.stored())
            self.assertEqual(fast.stack.items(), general.stack.items())
            self.assertEqual(results[0].header, results[1].header)
            self.assertEqual(list(results[0].responses), list(results[1].responses)[: len(puts)])
            self.assertTrue(results[0].succeeded)

    def test_single_operation_fast_path_matches_the_general_path(self) -> None:
        noop_delete = op_delete(b"nobody")  # forces the general path
        for operation in (
            op_put(b"b", b"3"),
            op_put(b"b", b"3", lease=7),
            op_put(b"c", b"3", lease=7),
            op_put(b"c", b"3", lease=8),  # never granted
            op_put(b"b", b"3", prev_kv=True),
            op_put(b"b", b"3", ignore_lease=True),
            op_put(b"b", lease=7, ignore_value=True),
            op_put(b"c", ignore_value=True),
            op_range(b"b"),
            op_range(b"c"),
            op_range(b"b", keys_only=True),
            op_range(b"a", b"c", limit=1),
            op_range(b"b", revision=2),
            op_delete(b"b"),
            op_txn(op_put(b"b", b"3"), compare=[compare(Compare.VERSION, EQUAL, b"b", version=1)]),
        ):
            for holds in (True, False):
                outcomes = []
                for branch in ([operation], [operation, noop_delete]):
                    member = ApplierHarness()
                    member.grant(7)
                    member.grant(9)
                    member.put(b"a", b"1", lease=7)
                    member.put(b"b", b"2", lease=9)
                    compares = [compare(Compare.MOD, EQUAL, b"b", mod_revision=3 if holds else 4)]
                    branches = (branch, []) if holds else ([], branch)
                    outcome: Any
                    try:
                        result = member.txn(*branches[0], compare=compares, failure=branches[1])
                        outcome = (result.header, result.succeeded, result.responses[0])
                    except EtcdError as error:
                        outcome = type(error)
                    outcomes.append((outcome, member.state(), dict(member.lessor.lease_of)))
                self.assertEqual(outcomes[1], outcomes[0])

    def test_key_deleted_and_put_in_one_transaction_survives_restart(self) -> None:
        self.member.txn(op_delete(b"a", b"\0"), op_put(b"b", b"3"))
        before = self.member.stack.items()
        self.member.stack.restart()
        self.assertEqual(before, self.member.stack.items())


class ReadOnlyTests(TxnCase):
    """Transactions that need no log entry."""

    def test_transaction_is_read_only_only_if_both_branches_are_plain_ranges(self) -> None:
        read, write = op_range(b"a"), op_put(b"a")
        for expected, success, failure in (
            (True, [], []),
            (True, [read], [read, read]),
            (False, [read, write], []),
            (False, [read], [op_delete(b"a")]),
            (False, [op_txn(read)], []),
        ):
            request = txn.unpack_txn(TxnRequest(success=success, failure=failure))
            self.assertEqual(expected, txn.is_read_only(request))

    def test_transaction_is_serializable_only_if_every_range_is(self) -> None:
        local, read = op_range(b"a", serializable=True), op_range(b"a")
        for expected, success, failure in (
            (True, [], []),
            (True, [local], [local]),
            (False, [local], [read]),
        ):
            request = txn.unpack_txn(TxnRequest(success=success, failure=failure))
            self.assertEqual(expected, txn.is_serializable(request))

    def read(self, transaction: txn.Transaction) -> tuple[bool, list[bytes]]:
        view = self.member.store.read()
        try:
            return run_to_completion(txn.read(view, transaction))
        finally:
            view.end()

    def test_read_only_path_gives_the_same_results_and_errors_as_apply(self) -> None:
        request = TxnRequest(
            compare=[compare(Compare.VALUE, EQUAL, b"a", value=b"1")],
            success=[op_range(b"a", b"\0", limit=1), op_range(b"b", revision=3)],
        )
        succeeded, results = self.read(txn.unpack_txn(request))
        self.assertTrue(succeeded)
        expected = self.member.txn(*request.success, compare=list(request.compare))
        self.assertEqual([each.SerializeToString() for each in expected.responses], results)
        future = txn.unpack_txn(TxnRequest(success=[op_range(b"a", revision=5)]))
        self.assertRaises(FutureRevisionError, self.read, future)
        self.member.compact(4)
        self.assertRaises(CompactedError, self.read, txn.unpack_txn(request))
