"""
Wait queues for locks and elections: leased keys under a prefix, ordered by create revision.

The first candidate holds the lock or leads. Each watches only its predecessor, so a departure wakes one
waiter, as in etcd's client/v3/concurrency.
"""

from __future__ import annotations

from twisted.internet.defer import CancelledError, Deferred

from twistedetcd.api.inprocess import LocalCalls
from twistedetcd.errors import EtcdError
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.queues import (
    candidate_key,
    created_at,
    delete_candidate,
    first_in,
    last_before,
)
from twistedetcd.pb.rpc_pb2 import (
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    TxnResponse,
)

TTL_SECONDS = 60  # of the lease granted to a candidate whose client gives none


class Candidate:
    """
    A candidate for a lock or election. A lease has at most one per name.

    Attributes:
        revision: The create revision of its key; 0 before `enter`.
        entered: The response to the transaction of `enter`.
    """

    entered: TxnResponse

    def __init__(self, local: LocalCalls, name: bytes, lease: int) -> None:
        self._local = local
        self._name = name
        self._lease = lease
        self.key = candidate_key(name, lease)
        self.revision = 0
        self._waiting: Deferred[None] | None = None
        self._cancelled = False

    async def enter(self, value: bytes) -> KeyValue | None:
        """Join the queue, or return the existing record if already queued. May raise `EtcdError`."""
        put = RequestOp(request_put=PutRequest(key=self.key, value=value, lease=self._lease))
        get = RequestOp(request_range=RangeRequest(key=self.key))
        first = RequestOp(request_range=first_in(self._name))
        self.entered = entered = await self._local.txn(
            TxnRequest(compare=[created_at(self.key, 0)], success=[put, first], failure=[get, first])
        )
        before = None if entered.succeeded else entered.responses[0].response_range.kvs[0]
        self.revision = entered.header.revision if before is None else before.create_revision
        return before

    @property
    def is_first(self) -> bool:
        """Whether the candidate was at the head of the wait queue when it joined."""
        return self.entered.responses[1].response_range.kvs[0].create_revision == self.revision

    async def turn(self) -> None:
        """
        Wait until this candidate reaches the head of the lock or election queue.

        Raises:
            CancelledError: `cancel` was called.
            EtcdError: The queue could not be read.
        """
        before = last_before(self._name, self.revision)
        while True:
            if self._cancelled:
                raise CancelledError
            found = await self._local.get(before)
            kvs = found.responses[0].response_range.kvs
            if not kvs:
                return
            if not self._cancelled:
                self._waiting = self._local.gone(kvs[0].key, found.header.revision)
                await self._waiting
                self._waiting = None

    async def still_there(self) -> TxnResponse | None:
        """Read the candidate's key and return the response, or `None` if it is no longer in the queue."""
        found = await self._local.get(RangeRequest(key=self.key))
        kvs = found.responses[0].response_range.kvs
        return found if kvs and kvs[0].create_revision == self.revision else None

    def cancel(self) -> None:
        """Stop waiting for the lock or leadership, which makes `turn` raise ``CancelledError``."""
        self._cancelled = True
        if self._waiting is not None:
            self._waiting.cancel()

    async def leave(self) -> None:
        """Delete the candidate's key; on failure, leave it to expire with its lease."""
        try:
            await self._local.txn(delete_candidate(self.key, self.revision))
        except EtcdError:
            return
