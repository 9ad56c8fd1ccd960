"""A large transaction is checked and applied in slices, with the same outcome as a small one."""

import sys
from collections.abc import Callable
from functools import partial
from random import Random
from types import GeneratorType
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.api.calls import FakeCall
from tests.api.rpc.test_auth import AUTH, LoginCase
from tests.apply.harness import ENTRY, ApplierHarness, compare, op_delete, op_put, op_range, op_txn
from tests.tiers import extended
from twistedetcd.api import large_requests
from twistedetcd.api.rpc.checks import check_txn, check_txn_in_slices
from twistedetcd.api.rpc.kv import KV
from twistedetcd.apply import request as kinds
from twistedetcd.apply import txn
from twistedetcd.apply.alarmed import NoSpaceApplier
from twistedetcd.apply.auth import AuthApplier
from twistedetcd.apply.permissions import Permissions
from twistedetcd.apply.quota import QuotaApplier
from twistedetcd.auth.store import AuthStore
from twistedetcd.conventions.request_summary import short_request_summary
from twistedetcd.errors import Code, DuplicateKeyError, EtcdError
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.auth_pb2 import Permission
from twistedetcd.util import work
from twistedetcd.util.work import SliceBudget, run_to_completion

TXN = "/etcdserverpb.KV/Txn"
LARGE_ENTRY = ENTRY._replace(data=bytes(txn.SMALL_TXN_BYTES_MAX + 1))
SHAPES: list[Callable[[bytes], pb.RequestOp]] = [op_put, op_range, op_delete, lambda key: op_txn(op_put(key))]


def build_txn(shape: Callable[[bytes], pb.RequestOp], count: int, *last: pb.RequestOp) -> pb.TxnRequest:
    return pb.TxnRequest(success=[*(shape(b"k%d" % number) for number in range(count)), *last])


def random_txn(random: Random, depth: int = 2) -> pb.TxnRequest:
    def key() -> bytes:
        return random.choices([b"", b"denied", b"k%d" % random.randrange(30)], [1, 2, 100])[0]

    def operation() -> pb.RequestOp:
        if depth and random.random() < 0.15:
            return pb.RequestOp(request_txn=random_txn(random, depth - 1))
        return random.choice([*SHAPES, partial(op_put, prev_kv=True), partial(op_put, ignore_value=True)])(
            key()
        )

    return pb.TxnRequest(
        compare=[compare(0, random.randrange(4), key()) for _ in range(random.randrange(4))],
        success=[operation() for _ in range(random.randrange(6))],
        failure=[operation() for _ in range(random.randrange(6))],
    )


def outcome(function: Callable[..., Any], *arguments: Any) -> Any:
    """Return the result of a function, running it to completion if it yields, or the class of its error."""
    try:
        result = function(*arguments)
        return run_to_completion(result) if isinstance(result, GeneratorType) else result
    except EtcdError as error:
        return type(error)


def count_calls(function: Callable[[], Any]) -> tuple[int, Any]:
    """Return the number of calls that a function makes, as a measure of its work, and its result."""
    events: list[str] = []
    sys.setprofile(lambda frame, event, argument: events.append(event))
    try:
        result = function()
    finally:
        sys.setprofile(None)
    return events.count("call"), result


def allow_prefix(auth: AuthStore) -> None:
    """Let the user ``ann`` read and write the keys that start with ``k``."""
    auth.add_role("role")
    auth.grant_permission("role", Permission(permType=Permission.READWRITE, key=b"k", range_end=b"l"))
    auth.grant_role("ann", "role")


class Follower(ApplierHarness):
    """An applier chain with authentication and a quota, which receives requests that are still packed."""

    def __init__(self) -> None:
        super().__init__()
        for name in ("root", "ann"):
            self.auth.add_user(name, b"", True)
        self.auth.grant_role("root", "root")
        allow_prefix(self.auth)
        self.auth.enable()
        self.spent: list[int] = []
        self.chain = AuthApplier(
            QuotaApplier(self.applier, self.spent.append), Permissions(self.auth, self.lessor)
        )

    def begin(self, message: pb.TxnRequest, entry: Any, has_alarm: bool = False) -> Any:
        chain = NoSpaceApplier(self.chain) if has_alarm else self.chain
        return chain.apply(kinds.Request(kinds.TXN, message, "ann", self.auth.revision), entry)


class SlicingTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.patch(work, "SLICE_KEYS", 2)
        self.patch(txn, "SLICE_KEYS", 2)

    @extended
    def test_sliced_checks_refuse_the_same_transactions_with_the_same_errors(self) -> None:
        random, outcomes = Random(1), set()
        for _ in range(500):
            request, limit = random_txn(random), random.choice((4, 8, 99))
            expected = outcome(check_txn, txn.unpack_txn(request, limit), limit)
            unpacked = run_to_completion(txn.unpack_txn_in_slices(request, SliceBudget(), limit))
            self.assertEqual(expected, outcome(check_txn_in_slices, unpacked, limit, SliceBudget()), request)
            outcomes.add(expected)
        self.assertEqual(4, len(outcomes))

    @extended
    def test_sliced_appliers_give_the_same_responses_state_and_quota_costs(self) -> None:
        random, small, large, errors = Random(2), Follower(), Follower(), set()
        for _ in range(500):
            request, has_alarm = random_txn(random), random.random() < 0.2
            expected = outcome(small.begin, request, ENTRY, has_alarm)
            self.assertEqual(expected, outcome(large.begin, request, LARGE_ENTRY, has_alarm), request)
            if isinstance(expected, bytes):
                self.assertEqual(small.spent[-1], large.spent[-1])
            else:
                errors.add(expected)
        self.assertEqual(small.state(), large.state())
        self.assertEqual(3, len(errors))

    @extended
    def test_no_slice_of_applying_does_more_than_a_few_calls_per_operation(self) -> None:
        for shape in SHAPES:
            calls, applying = count_calls(partial(Follower().begin, build_txn(shape, 300), LARGE_ENTRY))
            is_done = False
            while not is_done:
                self.assertLess(calls, 400)
                calls, is_done = count_calls(partial(next, applying, True))

    def test_summary_costs_the_same_for_any_number_of_operations(self) -> None:
        small, large = (
            count_calls(partial(short_request_summary, [build_txn(op_put, count)])) for count in (20, 2000)
        )
        self.assertEqual(small, large)

    def test_unknown_fields_of_a_large_transaction_are_stripped_at_any_depth(self) -> None:
        for depth in range(50):
            request = inner = pb.TxnRequest()
            for _ in range(depth):
                inner = inner.success.add().request_txn
            put = inner.success.add().request_put
            put.value = LARGE_ENTRY.data
            expected = request.SerializeToString()
            put.MergeFromString(b"\x78\x01")
            self.assertEqual(expected, kinds.encode_canonically(request), depth)


class AdmissionTests(LoginCase):
    """A member on which every transaction counts as large, called by the user ``ann``."""

    def setUp(self) -> None:
        super().setUp()
        user = pb.AuthUserAddRequest(name="ann", password="secret")
        self.call(AUTH + "UserAdd", user, pb.AuthUserAddResponse, (b"token", self.log_in()))
        allow_prefix(self.member.auth)
        self.token = b"token", self.log_in("ann")
        self.patch(txn, "SMALL_TXN_BYTES_MAX", 0)
        self.patch(txn, "SLICE_KEYS", 5)
        self.patch(work, "SLICE_KEYS", 5)

    def finish(self, call: FakeCall) -> Code:
        for _ in range(1000):
            if call.replied or call.status:
                return call.status[0] if call.status else Code.OK
            self.running.end_turn()
            self.running.pump(0.00001)
        return Code.DEADLINE_EXCEEDED

    def test_denial_of_the_last_operation_refuses_the_transaction_before_it_is_proposed(self) -> None:
        for shape in [*SHAPES, partial(op_range, serializable=True)]:
            self.assertEqual(Code.OK, self.finish(self.begin(TXN, build_txn(shape, 30), self.token)))
            index = self.member.apply_loop.index
            call = self.begin(TXN, build_txn(shape, 30, shape(b"denied")), self.token)
            self.assertEqual(Code.PERMISSION_DENIED, self.finish(call))
            self.assertEqual(index, self.member.apply_loop.index)

    def test_caller_without_a_valid_token_is_refused(self) -> None:
        for request in (build_txn(op_put, 30), build_txn(op_range, 30)):
            self.assertEqual(Code.INVALID_ARGUMENT, self.finish(self.begin(TXN, request)))
            self.assertEqual(Code.UNAUTHENTICATED, self.finish(self.begin(TXN, request, (b"token", b"x"))))

    def test_permission_revoked_after_the_sliced_check_refuses_the_read(self) -> None:
        start = KV._start_read_only_txn

        def revoke_and_start(*arguments: Any) -> None:
            self.member.auth.revoke_role("ann", "role")
            start(*arguments)

        self.patch(KV, "_start_read_only_txn", revoke_and_start)
        call = self.begin(TXN, build_txn(op_range, 30), self.token)
        self.assertEqual(Code.PERMISSION_DENIED, self.finish(call))

    def test_transaction_cancelled_during_its_checks_is_not_proposed(self) -> None:
        call: Any = self.begin(TXN, build_txn(op_put, 30), self.token)
        call.done = True
        call.on_cancelled()
        self.assertEqual(Code.DEADLINE_EXCEEDED, self.finish(call))
        self.assertEqual(1, self.member.store.revision)

    def test_request_beyond_the_memory_bound_is_checked_at_once_instead_of_held(self) -> None:
        self.patch(large_requests, "PENDING_BYTES_MAX", 1)
        request = build_txn(op_put, 30, op_put(b"k0"))
        for _ in range(2):
            first, second = self.begin(TXN, request, self.token), self.begin(TXN, request, self.token)
            self.assertIsNone(first.status)
            self.assertEqual((DuplicateKeyError.code, DuplicateKeyError.message), second.status)
            self.finish(first)
            self.assertEqual(second.status, first.status)
