"""
Conformance suite for `IApplier`: checks that an applier is safe to run in every member's apply chain.

Mix it into a trial test case and set the applier's factory::

    from twisted.trial.unittest import SynchronousTestCase
    from twistedetcd.testing.applier import ApplierKit

    class MyApplierTests(ApplierKit, SynchronousTestCase):
        factory = MyApplierFactory()

To give the applier options, or to test one without a factory, override `ApplierKit.make`.

The suite applies requests of every kind.  Override `ApplierKit.requests` to add those that your applier
handles, and test their results separately: the suite checks only the rules common to all appliers.  It also
repeats each request with keys, values and range ends that are not UTF-8, which any client can send.
It cannot check whether results depend on the host, the date or the plugin's version.
"""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from copy import deepcopy
from typing import TYPE_CHECKING, Any, cast

from google.protobuf.message import Message
from twisted.trial.unittest import SkipTest
from zope.interface import implementer
from zope.interface.verify import verifyObject

from twistedetcd.apply import request as kinds
from twistedetcd.apply.request import Request, decode
from twistedetcd.apply.txn import unpack_txn
from twistedetcd.errors import EtcdError
from twistedetcd.interfaces import IApplier, Work
from twistedetcd.pb.auth_pb2 import Permission
from twistedetcd.pb.raft_internal_pb2 import InternalRaftRequest
from twistedetcd.pb.rpc_pb2 import (
    AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest,
    Compare,
    DeleteRangeRequest,
    PutRequest,
    PutResponse,
    RangeRequest,
    RequestOp,
    ResponseHeader,
    TxnRequest,
)
from twistedetcd.raft.types import Entry
from twistedetcd.testing.binary import BINARY
from twistedetcd.testing.rules import names_rules
from twistedetcd.util.work import run_to_completion

if TYPE_CHECKING:
    from twisted.trial.unittest import SynchronousTestCase as _TestCaseBase
else:
    _TestCaseBase = object  # keeps trial from collecting the suite itself

__all__ = ["INTERNAL_REQUEST_KINDS", "ApplierKit", "RecordingApplier", "requests_of_all_kinds"]

INTERNAL_REQUEST_KINDS = frozenset(
    {
        kinds.ALARM,
        kinds.APPLIERS_SET,
        kinds.AUTHENTICATE,
        kinds.CLUSTER_MEMBER_ATTR_SET,
        kinds.CLUSTER_VERSION_SET,
        kinds.DOWNGRADE_INFO_SET,
        kinds.LEASE_CHECKPOINT,
        kinds.LEASE_REVOKE,
    }
)
"""Request kinds that members need in order to operate; no applier may reject them."""


@implementer(IApplier)
class RecordingApplier:
    """A terminal applier that records requests without applying them."""

    def __init__(self) -> None:
        self.seen: list[Any] = []

    def apply(self, request: Any, context: Any) -> bytes:
        self.seen.append((request, context))
        return b"response %d" % context.index


@implementer(IApplier)
class _RealisticStore:
    """Like `RecordingApplier`, but its responses can be decoded, and it can treat requests as large."""

    def __init__(self, returns_work: bool) -> None:
        self.seen: list[Any] = []
        self._returns_work = returns_work

    def apply(self, request: Any, context: Any) -> bytes | Work[bytes]:
        work = self._record(request, context)
        if self._returns_work and request.kind in (kinds.DELETE_RANGE, kinds.LEASE_REVOKE, kinds.TXN):
            return work
        return run_to_completion(work)

    def _record(self, request: Any, context: Any) -> Work[bytes]:
        yield
        self.seen.append((request, context))
        # The header is the first field of every response, so this decodes as any of them.
        return PutResponse(header=ResponseHeader(revision=context.index)).SerializeToString()


def _finish(result: Any) -> Any:
    return run_to_completion(cast("Work[bytes]", result)) if isinstance(result, Iterator) else result


def requests_of_all_kinds() -> list[Request]:
    """Return an empty request of each kind, followed by two puts and a nested transaction."""
    put = PutRequest(key=b"k", value=b"v")
    nested = TxnRequest(failure=[RequestOp(request_put=PutRequest(key=b"n", value=bytes(5000)))])
    txn = TxnRequest(
        compare=[Compare(key=b"k")],
        success=[RequestOp(request_put=put), RequestOp(request_txn=nested), RequestOp()],
        failure=[RequestOp(request_delete_range=DeleteRangeRequest(key=b"a", range_end=b"z"))],
    )
    empty = []
    for kind in sorted(kinds.SUPPORTED_KINDS):
        internal = InternalRaftRequest()
        getattr(internal, kind).SetInParent()
        empty.append(decode(internal.SerializeToString()))
    return [
        *empty,
        Request(kinds.PUT, put, "ann", 7),
        Request(kinds.PUT, PutRequest(key=b"k", value=bytes(100_000))),
        Request(kinds.TXN, txn),
    ]


def _requests_with_ranges() -> list[Request]:
    """Return a request for each place, other than a put, where a key, a value or a range end can be."""
    bounds: dict[str, Any] = {"key": b"a", "range_end": b"z"}
    delete = DeleteRangeRequest(**bounds)
    permission = Permission(**bounds)
    return [
        Request(kinds.DELETE_RANGE, delete),
        Request(kinds.TXN, TxnRequest(compare=[Compare(target=Compare.VALUE, value=b"v", **bounds)])),
        Request(kinds.TXN, TxnRequest(success=[RequestOp(request_range=RangeRequest(**bounds))])),
        Request(kinds.TXN, TxnRequest(success=[RequestOp(request_delete_range=delete)])),
        Request(kinds.AUTH_ROLE_GRANT_PERMISSION, AuthRoleGrantPermissionRequest(name="r", perm=permission)),
        Request(kinds.AUTH_ROLE_REVOKE_PERMISSION, AuthRoleRevokePermissionRequest(role="r", **bounds)),
    ]


def _binary_variants(requests: Sequence[Request]) -> Iterator[tuple[str, Request]]:
    """
    Yield the name of a field, and a copy of a request in which that field is binary.

    The field keeps its start and the others stay text, so the copy still reaches code that an applier runs
    only for a certain prefix, or only after it has checked another field.
    """
    for request in (*requests, *_requests_with_ranges()):
        for name in ("key", "value", "range_end"):
            variant = deepcopy(request)
            if isinstance(variant.message, Message) and _append_binary(variant.message, name):
                yield name, variant


def _append_binary(message: Message, name: str) -> bool:
    """Append `BINARY` to each set field of that name, at any depth; return whether there was one."""
    is_changed = False
    for field, content in message.ListFields():
        if field.name == name and isinstance(content, bytes):
            setattr(message, name, content + BINARY)
            is_changed = True
        elif field.message_type is not None:
            for child in [content] if isinstance(content, Message) else content:
                is_changed |= _append_binary(child, name)
    return is_changed


@names_rules
class ApplierKit(_TestCaseBase):
    """
    Test case mixin that verifies an `IApplier` implementation.

    Attributes:
        factory: The applier's `twistedetcd.interfaces.IApplierFactory`.  Without it, override `make`; the
            test of ``changes_results`` is then skipped.
    """

    factory: Any = None

    def make(self, following: IApplier) -> IApplier:
        """Return a new applier that delegates to ``following``."""
        if self.factory is None:
            raise NotImplementedError("set the attribute factory, or override make")
        applier: IApplier = self.factory.link(following)
        return applier

    def requests(self) -> Sequence[Request]:
        """Return the requests to apply, in order."""
        return requests_of_all_kinds()

    def put_through(self, requests: Sequence[Request], anew: bool = False) -> tuple[list[Any], list[Any]]:
        """
        Apply requests through the applier under test.

        Args:
            requests: The requests, in log order.
            anew: Whether to create a new applier before each request.

        Returns:
            The response or error for each request, and the calls that reached the store.
        """
        return self._apply_to(RecordingApplier(), requests, anew, lambda result: result)

    def _apply_all(
        self, requests: Sequence[Request], anew: bool = False, returns_work: bool = False
    ) -> tuple[list[Any], list[Any]]:
        """Apply requests as a member does.  They are copied, because an applier may change them in place."""
        return self._apply_to(_RealisticStore(returns_work), deepcopy(list(requests)), anew, _finish)

    def _apply_to(
        self, store: Any, requests: Sequence[Request], anew: bool, finish: Callable[[Any], Any]
    ) -> tuple[list[Any], list[Any]]:
        applier = self.make(store)
        results: list[Any] = []
        for index, request in enumerate(requests, 1):
            if anew:
                applier = self.make(store)
            before = len(store.seen)
            try:
                results.append(finish(applier.apply(request, Entry(1, index, b""))))
            except EtcdError as error:
                results.append((error.code, error.message))
                self.assertEqual(before, len(store.seen), "a refused request must not reach the store")
        return results, store.seen

    def test_contract(self) -> None:
        """The applier must provide `IApplier`."""
        verifyObject(IApplier, self.make(RecordingApplier()))

    def test_same_everywhere(self) -> None:
        """Two instances must produce the same results for the same requests."""
        self.assertEqual(self._apply_all(self.requests()), self._apply_all(self.requests()))

    def test_made_anew(self) -> None:
        """Recreating the applier between requests, as a restart does, must not change the results."""
        self.assertEqual(self._apply_all(self.requests()), self._apply_all(self.requests(), anew=True))

    def test_taken_apart(self) -> None:
        """A transaction must have the same result pre-parsed (on the proposing member) and as a protobuf."""
        for request in self.requests():
            if request.kind == kinds.TXN:
                apart = request._replace(message=unpack_txn(request.message))
                results = [self._apply_all([variant])[0] for variant in (request, apart)]
                self.assertEqual(results[0], results[1])

    def test_what_members_need(self) -> None:
        """The applier must pass requests of the ``INTERNAL_REQUEST_KINDS`` to the store unchanged."""
        own = [request for request in requests_of_all_kinds() if request.kind in INTERNAL_REQUEST_KINDS]
        _, seen = self._apply_all(own)
        self.assertEqual(own, [request for request, _ in seen])

    def test_returns_a_response(self) -> None:
        """For an accepted request, the applier must return an encoded response or a generator for one."""
        for result in self._apply_all(self.requests())[0]:
            self.assertIsInstance(result, (bytes, tuple))

    def test_binary_data(self) -> None:
        """A key, value or range end may be any bytes.  The applier may reject it only with an `EtcdError`."""
        for name, request in _binary_variants(self.requests()):
            try:
                [result], _ = self._apply_all([request])
            except UnicodeError as error:
                self.fail(f"a {request.kind} request with a binary {name} would stop every member: {error}")
            self.assertIsInstance(result, (bytes, tuple))

    def test_store_may_return_work(self) -> None:
        """A large delete, transaction or lease revocation returns `Work`, which must run to its end."""
        try:
            results, seen = self._apply_all(self.requests(), returns_work=True)
        except (TypeError, AttributeError) as error:
            self.fail(f"the store returned Work, a generator, instead of bytes; see IApplier.apply: {error}")
        for result in results:
            self.assertIsInstance(result, (bytes, tuple))
        self.assertTrue(seen == self._apply_all(self.requests())[1], "the store's Work was not finished")

    def test_changes_are_declared(self) -> None:
        """An applier that rejects or changes a request must declare ``changes_results``."""
        if not hasattr(self.factory, "link"):
            raise SkipTest("set the attribute factory to check changes_results")
        if self.factory.changes_results:
            raise SkipTest("an applier that declares changes_results may reject or change any request")
        for request in (*self.requests(), *(variant for _, variant in _binary_variants(self.requests()))):
            _, seen = self._apply_all([request])
            self.assertTrue(
                [request] == [passed for passed, _ in seen],
                f"the applier {'changed' if seen else 'rejected'} a {request.kind} request, so its factory "
                "must set changes_results = True; otherwise members with and without it diverge",
            )

    def test_store_failure(self) -> None:
        """An unexpected error of the store must stop the member, which would otherwise diverge."""

        class FailingApplier(RecordingApplier):
            def apply(self, request: Any, context: Any) -> bytes:
                super().apply(request, context)
                raise OSError("the disk has failed")

        for request in self.requests():
            store = FailingApplier()
            try:
                with contextlib.suppress(EtcdError):
                    _finish(self.make(store).apply(request, Entry(1, 1, b"")))
            except Exception:
                if not store.seen:
                    raise
            else:
                self.assertEqual([], store.seen, "the applier hid the store's failure")
