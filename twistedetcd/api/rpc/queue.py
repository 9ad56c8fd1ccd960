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
    create_revision_equals,
    delete_candidate_request,
    first_candidate_request,
    previous_candidate_request,
)
from twistedetcd.pb.rpc_pb2 import (
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from twistedetcd.util.tracebacks import drop_traceback

DEFAULT_LEASE_TTL_SECONDS = 60  # of the lease granted to a candidate whose client gives none


class Candidate:
    """
    A candidate for a lock or election. A lease has at most one per name.

    Attributes:
        revision: The create revision of its key; 0 before `join_queue`.
        enqueue_txn_response: The response to the transaction of `join_queue`.
    """

    enqueue_txn_response: TxnResponse

    def __init__(self, local: LocalCalls, name: bytes, lease: int) -> None:
        self._local_calls = local
        self._lock_or_election_name = name
        self._lease_id = lease
        self.key = candidate_key(name, lease)
        self.revision = 0
        self._predecessor_deletion_wait: Deferred[None] | None = None
        self._is_cancelled = False

    async def join_queue(self, value: bytes) -> KeyValue | None:
        """Join the queue, or return the existing record if already queued. May raise `EtcdError`."""
        put = RequestOp(request_put=PutRequest(key=self.key, value=value, lease=self._lease_id))
        get = RequestOp(request_range=RangeRequest(key=self.key))
        first = RequestOp(request_range=first_candidate_request(self._lock_or_election_name))
        self.enqueue_txn_response = enqueue_txn_response = await self._local_calls.txn(
            TxnRequest(
                compare=[create_revision_equals(self.key, 0)], success=[put, first], failure=[get, first]
            )
        )
        existing = (
            None
            if enqueue_txn_response.succeeded
            else enqueue_txn_response.responses[0].response_range.kvs[0]
        )
        self.revision = enqueue_txn_response.header.revision if existing is None else existing.create_revision
        return existing

    @property
    def was_first_on_joining(self) -> bool:
        """Whether the candidate was at the head of the wait queue when it joined."""
        return self.enqueue_txn_response.responses[1].response_range.kvs[0].create_revision == self.revision

    async def wait_until_first(self) -> None:
        """
        Wait until this candidate reaches the head of the lock or election queue.

        Raises:
            CancelledError: `cancel` was called.
            EtcdError: The queue could not be read.
        """
        predecessor_request = previous_candidate_request(self._lock_or_election_name, self.revision)
        while True:
            if self._is_cancelled:
                raise CancelledError
            response = await self._local_calls.get(predecessor_request)
            kvs = response.responses[0].response_range.kvs
            if not kvs:
                return
            if not self._is_cancelled:
                self._predecessor_deletion_wait = self._local_calls.wait_for_deletion(
                    kvs[0].key, response.header.revision
                )
                await self._predecessor_deletion_wait
                self._predecessor_deletion_wait = None

    async def read_own_key_if_queued(self) -> TxnResponse | None:
        """Read the candidate's key and return the response, or `None` if it is no longer in the queue."""
        response = await self._local_calls.get(RangeRequest(key=self.key))
        kvs = response.responses[0].response_range.kvs
        return response if kvs and kvs[0].create_revision == self.revision else None

    def cancel(self) -> None:
        """Stop waiting for the lock or leadership; `wait_until_first` then raises ``CancelledError``."""
        self._is_cancelled = True
        if self._predecessor_deletion_wait is not None:
            self._predecessor_deletion_wait.cancel()

    async def leave_queue(self) -> None:
        """Delete the candidate's key; on failure, leave it to expire with its lease."""
        try:
            await self._local_calls.txn(delete_candidate_request(self.key, self.revision))
        except EtcdError as error:
            drop_traceback(error)
