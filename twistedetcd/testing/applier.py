"""
Conformance suite for `IApplier`: checks that an applier is safe to run in every member's apply chain.

Mix it into a trial test case and implement ``make``::

    from twisted.trial.unittest import SynchronousTestCase
    from twistedetcd.testing.applier import ApplierKit

    class MyApplierTests(ApplierKit, SynchronousTestCase):
        def make(self, following):
            return MyApplier(following, limit=100)

The suite applies requests of every kind.  Override `ApplierKit.requests` to add those that your applier
handles, and test their results separately: the suite checks only the rules common to all appliers.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

from zope.interface import implementer
from zope.interface.verify import verifyObject

from twistedetcd.apply import request as kinds
from twistedetcd.apply.request import Request, decode
from twistedetcd.apply.txn import unpack_txn
from twistedetcd.errors import EtcdError
from twistedetcd.interfaces import IApplier
from twistedetcd.pb.raft_internal_pb2 import InternalRaftRequest
from twistedetcd.pb.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RequestOp,
    TxnRequest,
)
from twistedetcd.raft.types import Entry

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


class ApplierKit(_TestCaseBase):
    """Test case mixin that verifies an `IApplier` implementation."""

    def make(self, following: IApplier) -> IApplier:
        """Return a new applier that delegates to ``following``."""
        raise NotImplementedError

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
        store = RecordingApplier()
        applier = self.make(store)
        results: list[Any] = []
        for index, request in enumerate(requests, 1):
            if anew:
                applier = self.make(store)
            before = len(store.seen)
            try:
                results.append(applier.apply(request, Entry(1, index, b"")))
            except EtcdError as error:
                results.append((error.code, error.message))
                self.assertEqual(before, len(store.seen), "a refused request must not reach the store")
        return results, store.seen

    def test_contract(self) -> None:
        """The applier must provide `IApplier`."""
        verifyObject(IApplier, self.make(RecordingApplier()))

    def test_same_everywhere(self) -> None:
        """Two instances must produce the same results for the same requests."""
        self.assertEqual(self.put_through(self.requests()), self.put_through(self.requests()))

    def test_made_anew(self) -> None:
        """Recreating the applier between requests, as a restart does, must not change the results."""
        self.assertEqual(self.put_through(self.requests()), self.put_through(self.requests(), anew=True))

    def test_taken_apart(self) -> None:
        """A transaction must have the same result pre-parsed (on the proposing member) and as a protobuf."""
        for request in self.requests():
            if request.kind == kinds.TXN:
                apart = request._replace(message=unpack_txn(request.message))
                results = [self.put_through([one])[0] for one in (request, apart)]
                self.assertEqual(results[0], results[1])

    def test_what_members_need(self) -> None:
        """The applier must pass requests of the ``INTERNAL_REQUEST_KINDS`` to the store unchanged."""
        own = [request for request in requests_of_all_kinds() if request.kind in INTERNAL_REQUEST_KINDS]
        _, seen = self.put_through(own)
        self.assertEqual(own, [request for request, _ in seen])

    def test_returns_a_response(self) -> None:
        """For an accepted request, the applier must return an encoded response or a generator for one."""
        for result in self.put_through(self.requests())[0]:
            self.assertIsInstance(result, (bytes, tuple, Iterator))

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
                    self.make(store).apply(request, Entry(1, 1, b""))
            except Exception:
                if not store.seen:
                    raise
            else:
                self.assertEqual([], store.seen, "the applier hid the store's failure")
