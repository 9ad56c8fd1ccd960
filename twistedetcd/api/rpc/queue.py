"""
Wait queues for locks and elections: leased keys under a prefix, ordered by create revision.

The first candidate holds the lock or leads. Each watches only its predecessor, so a departure wakes one
waiter, as in etcd's client/v3/concurrency.

A client whose call fails may repeat it with the same lease, at any member, and both calls then share one key.
If the failed call deleted that key, the repeated call would hold a lock that the next candidate gets too.
So a failed call leaves its key to its lease, with two exceptions:

- A call that granted its own lease revokes it, because no client can repeat that call.
- A call that last saw another candidate ahead leaves the queue, or the lock would pass to a client that no
  longer wants it. As in etcd, this deletion can arrive after a repeated call has won. Deleting only a key
  that is not first would prevent that, but the abandoned lock would stay held while its lease is renewed.

etcd tries to unlock after a failed call, so it leaves fewer keys behind. The drawback is that etcd can
release a lock that the repeated call has just acquired.

A standby may wait for longer than its token lives. If it failed at its turn, its key would stay first and
block every other candidate. So the token is needed only for admission, and the user's permission to write
the key is checked again at its turn.
"""

from __future__ import annotations

from typing import Any, TypeVar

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
ResultT = TypeVar("ResultT")


class Candidate:
    """
    A candidate for a lock or election. A lease has at most one per name.

    Args:
        local: Makes the requests, on behalf of the client.
        name: The name of the lock or election.
        lease: The client's lease, or 0 to grant one.

    Attributes:
        revision: The create revision of its key; 0 until it has joined the queue.
        enqueue_txn_response: The response to the transaction with which it joined.
        is_waiting: Whether it waits for the candidate ahead of it to leave.
    """

    enqueue_txn_response: TxnResponse

    def __init__(self, local: LocalCalls, name: bytes, lease: int) -> None:
        self._local_calls = local
        self._lock_or_election_name = name
        self.lease = lease
        self.revision = 0
        self.is_waiting = False
        self._cancellable_step: Deferred[Any] | None = None
        self._is_cancelled = False

    @property
    def key(self) -> bytes:
        return candidate_key(self._lock_or_election_name, self.lease)

    async def acquire(self, value: bytes | None = None) -> TxnResponse | None:
        """
        Join the queue, and wait until this candidate is first.

        Args:
            value: The value that the key must have, even if it exists already.

        Returns:
            A response at whose revision the candidate was first, or `None` if its key has been deleted.

        Raises:
            CancelledError: `cancel` was called.
            EtcdError: A request failed.
        """
        has_client_lease = bool(self.lease)
        self.lease = self.lease or self._local_calls.new_lease_id()
        await self._until_cancelled(Deferred.fromCoroutine(self._local_calls.admit_writer(self.key)))
        if has_client_lease:
            return await self._join_and_wait(value)
        try:
            await self._until_cancelled(self._local_calls.grant(self.lease, DEFAULT_LEASE_TTL_SECONDS))
        except CancelledError:
            await _clean_up(self._local_calls.revoke(self.lease))  # Raft may have the grant already.
            raise
        try:
            return await self._join_and_wait(value)
        except (CancelledError, EtcdError):
            # Unlike a deletion, this also defeats a join that is still in flight.
            await _clean_up(self._local_calls.revoke(self.lease))
            raise

    def cancel(self) -> None:
        """Stop waiting for the lock or leadership."""
        self._is_cancelled = True
        if self._cancellable_step is not None:
            self._cancellable_step.cancel()

    async def _join_and_wait(self, value: bytes | None) -> TxnResponse | None:
        self._raise_if_cancelled()
        existing = await self._join_queue(value or b"")
        first = self.enqueue_txn_response.responses[1].response_range.kvs[0]
        was_first_on_joining = first.create_revision == self.revision
        try:
            if existing is not None and value is not None and existing.value != value:
                replaced = await self._replace_value(value)
                if not replaced.succeeded:
                    return None
            if was_first_on_joining:
                return self.enqueue_txn_response
            await self._wait_until_first()
        except (CancelledError, EtcdError):
            if not was_first_on_joining:
                await _clean_up(self._local_calls.txn(delete_candidate_request(self.key, self.revision)))
            raise
        response = await self._read_own_key_if_queued()
        self._raise_if_cancelled()
        self._local_calls.check_writer(self.key)
        return response

    async def _join_queue(self, value: bytes) -> KeyValue | None:
        """Join the queue, or return the existing record if already queued."""
        put = RequestOp(request_put=PutRequest(key=self.key, value=value, lease=self.lease))
        get = RequestOp(request_range=RangeRequest(key=self.key))
        first = RequestOp(request_range=first_candidate_request(self._lock_or_election_name))
        request = TxnRequest(
            compare=[create_revision_equals(self.key, 0)], success=[put, first], failure=[get, first]
        )
        self.enqueue_txn_response = response = await self._until_cancelled(self._local_calls.txn(request))
        existing = None if response.succeeded else response.responses[0].response_range.kvs[0]
        self.revision = response.header.revision if existing is None else existing.create_revision
        return existing

    async def _replace_value(self, value: bytes) -> TxnResponse:
        request = replace_value_request(self.key, self.revision, value, self.lease)
        return await self._until_cancelled(self._local_calls.txn(request))

    async def _wait_until_first(self) -> None:
        predecessor_request = previous_candidate_request(self._lock_or_election_name, self.revision)
        while True:
            # A cancelled call finishes this read, because it must not leave the queue if it has won.
            response = await self._local_calls.get(predecessor_request)
            kvs = response.responses[0].response_range.kvs
            if not kvs:
                return
            self._raise_if_cancelled()
            self.is_waiting = True
            await self._until_cancelled(
                self._local_calls.wait_for_deletion(kvs[0].key, response.header.revision)
            )
            self.is_waiting = False

    async def _read_own_key_if_queued(self) -> TxnResponse | None:
        """Read the candidate's key and return the response, or `None` if it is no longer in the queue."""
        response = await self._local_calls.get(RangeRequest(key=self.key))
        kvs = response.responses[0].response_range.kvs
        return response if kvs and kvs[0].create_revision == self.revision else None

    async def _until_cancelled(self, step: Deferred[ResultT]) -> ResultT:
        """Wait for a step that `cancel` ends. A write that still waits on this member is then dropped."""
        self._cancellable_step = step
        if self._is_cancelled:
            step.cancel()
        try:
            return await step
        finally:
            self._cancellable_step = None

    def _raise_if_cancelled(self) -> None:
        if self._is_cancelled:
            raise CancelledError


def replace_value_request(key: bytes, revision: int, value: bytes, lease: int) -> TxnRequest:
    """Build a request that sets a candidate's value, unless its key has been deleted or recreated."""
    put = RequestOp(request_put=PutRequest(key=key, value=value, lease=lease))
    return TxnRequest(compare=[create_revision_equals(key, revision)], success=[put])


async def _clean_up(removal: Deferred[Any]) -> None:
    """Wait for the removal of a candidate's key; on failure, leave the key to expire with its lease."""
    try:
        await removal
    except EtcdError as error:
        drop_traceback(error)
