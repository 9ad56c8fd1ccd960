"""
A consumer's claim on a job.  It counts as an attempt unless it is withdrawn before ``take`` returns the job.

A job's version counts its attempts and cannot be lowered, so a claim first writes only ``uncounted/ID``.
That key is deleted in one of four ways:

- The caller has the job and does not finish it at once: the consumer counts the attempt.
- The consumer dies before that: the next claim counts the attempt, and takes over the key.
- The job is finished.
- The claim is withdrawn, and nothing is counted.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from twistedetcd.client.core import CoreClient
from twistedetcd.client.lease import LEASE_REVOKE_RPC_PATH, Lease
from twistedetcd.client.queue import call_with_retries
from twistedetcd.client.txn import Key, delete, get, put
from twistedetcd.client.waiting import wait_for_first
from twistedetcd.errors import EtcdError, JobLostError, SessionExpiredError
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.rpc_pb2 import Compare, LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest, TxnResponse
from twistedetcd.util.waiters import OneShotSignal

JOBS_SEGMENT, CLAIMS_SEGMENT, UNCOUNTED_SEGMENT = b"jobs/", b"claims/", b"uncounted/"
COUNT_DELAY_SECONDS = 0.5
"""How long a job is held before its attempt is counted, so that quick jobs need no additional write."""


def _if(
    conditions: Sequence[Compare], then: Sequence[RequestOp], otherwise: Sequence[RequestOp] = ()
) -> RequestOp:
    return RequestOp(request_txn=TxnRequest(compare=conditions, success=then, failure=otherwise))


class Claim:
    """
    One try to claim the first free job among some candidates.

    Args:
        client: The client used for RPCs.
        queue_prefix: The prefix of all keys of the queue.
        job_ids: The candidates, oldest first.
        lease: The lease for the claim, which has no keys yet.
    """

    def __init__(
        self, client: CoreClient, queue_prefix: bytes, job_ids: Sequence[bytes], lease: Lease
    ) -> None:
        self.lease = lease
        self._client = client
        self._queue_prefix = queue_prefix
        self._job_ids = job_ids
        self._job_id = b""
        self._owner = b"%x" % lease.id
        self._is_counted = False
        self._sent_txn_count = 0
        self._withdrawal: Deferred[None] | None = None
        self._ended_signal = OneShotSignal()

    @property
    def ended(self) -> Deferred[None]:
        """Fires once nothing is left to withdraw: no job was free, or the job was delivered or put back."""
        return self._ended_signal.wait()

    @property
    def uncounted_key(self) -> bytes:
        """The key that stands for this attempt until it is counted."""
        return self._key(UNCOUNTED_SEGMENT, self._job_id)

    def _key(self, segment: bytes, job_id: bytes) -> bytes:
        return self._queue_prefix + segment + job_id

    def _count_operation(self, job_id: bytes) -> RequestOp:
        return RequestOp(request_put=PutRequest(key=self._key(JOBS_SEGMENT, job_id), ignore_value=True))

    def _txn(self, *parts: Sequence[Any]) -> Deferred[TxnResponse]:
        def send() -> Deferred[TxnResponse]:
            self._sent_txn_count += 1
            return self._client.txn(*parts)

        return Deferred.fromCoroutine(call_with_retries(self._client, send))

    async def acquire(self) -> tuple[KeyValue, KeyValue] | None:
        """Return the records of the job and of its claim, or ``None`` if all candidates were taken."""
        choices: list[RequestOp] = []
        for job_id in reversed(self._job_ids):
            job_key, claim_key, uncounted_key = (
                self._key(segment, job_id) for segment in (JOBS_SEGMENT, CLAIMS_SEGMENT, UNCOUNTED_SEGMENT)
            )
            writes = [
                _if([Key(uncounted_key).version > 0], [self._count_operation(job_id)]),
                put(uncounted_key, self._owner),
                put(claim_key, b"", self.lease.id),
            ]
            choices = [_if([Key(job_key).version > 0, Key(claim_key).version == 0], writes, choices)]
        # The condition makes a retry harmless: it never claims a second job.
        claims = self._key(CLAIMS_SEGMENT, self._job_ids[0]), self._fence_key + b"\0"
        response = await self._txn(
            [Key(*claims).lease != self.lease.id], [*choices, get(*claims)], [get(*claims)]
        )
        self._raise_if_withdrawn()
        records = response.responses[-1].response_range.kvs
        claim = next((record for record in records if record.lease == self.lease.id), None)
        if claim is None:
            if self._sent_txn_count > 1:  # a late transaction may still claim a job: start with a new lease
                raise JobLostError
            self._ended_signal.fire()
            return None
        self._job_id = claim.key.removeprefix(self._queue_prefix + CLAIMS_SEGMENT)
        job_key = self._key(JOBS_SEGMENT, self._job_id)
        job = await call_with_retries(self._client, lambda: self._client.get(job_key))
        self._raise_if_withdrawn()
        if job is None:  # the job was deleted: start again with a lease that has no claim
            raise JobLostError
        return job, claim

    def _raise_if_withdrawn(self) -> None:
        if self._withdrawal is not None:  # the client is closing
            raise SessionExpiredError

    def confirm(self) -> None:
        """Record that the job has reached the caller, so that the attempt counts."""
        if self._withdrawal is None:
            self._ended_signal.fire()
            Deferred.fromCoroutine(self._count_attempt())

    def mark_finished(self) -> None:
        """Record that the job was removed together with `uncounted_key`, so there is nothing to count."""
        self._is_counted = True
        self._ended_signal.fire()

    async def _count_attempt(self) -> None:
        await wait_for_first(self.lease.ended, deferLater(self._client.clock, COUNT_DELAY_SECONDS))
        if not self._is_counted:
            job_exists = Key(self._key(JOBS_SEGMENT, self._job_id)).version > 0
            count = [delete(self.uncounted_key), _if([job_exists], [self._count_operation(self._job_id)])]
            with suppress(EtcdError):  # the key remains, so the next claim counts the attempt
                await self._client.txn([Key(self.uncounted_key).value == self._owner], count)

    @property
    def _fence_key(self) -> bytes:
        """A dummy key in the range that `acquire` checks.  If it has this lease, `acquire` claims no job."""
        return self._key(CLAIMS_SEGMENT, self._job_ids[-1]) + b"\0" + self._owner

    def withdraw(self) -> Deferred[None]:
        """Give the job back uncounted and revoke the lease, also through outages.  Returns `ended`."""
        if self._ended_signal.has_fired:
            self.lease.give_up()
        elif self._withdrawal is None:
            self._withdrawal = Deferred.fromCoroutine(self._give_back())
            # A lease that cannot be revoked is gone, or is left to expire.
            self._withdrawal.addErrback(lambda failure: failure.trap(EtcdError, CancelledError))
            self._withdrawal.addBoth(self._end_withdrawal)
        return self.ended

    async def _give_back(self) -> None:
        keys = [self._key(UNCOUNTED_SEGMENT, job_id) for job_id in self._job_ids]
        deletes = [_if([Key(key).value == self._owner], [delete(key)]) for key in keys]
        # 1. The claim's transaction may still be in flight, and must not be applied after the deletes.
        # 2. Revoking the lease first would prevent that, but would also free the job.  Another consumer
        #    could then claim the job before the deletes, and count this attempt.
        # 3. So put the fence key with the deletes.  A late claim then does nothing, and the job is not freed.
        # Closing the client during an outage abandons these steps, so the attempt then counts.
        try:
            await self._txn([], [put(self._fence_key, b"", self.lease.id), *deletes])
        except EtcdError:  # A lost lease or a full quota also rejects a late claim, so it needs no fence.
            with suppress(EtcdError):  # the attempt counts, as if the consumer had died
                await self._txn([], deletes)
        # `Lease.revoke` would send nothing if an outage has outlasted the TTL on this client's clock.
        request = LeaseRevokeRequest(ID=self.lease.id)
        await call_with_retries(self._client, lambda: self._client.call(LEASE_REVOKE_RPC_PATH, request))

    def _end_withdrawal(self, result: Any) -> Any:
        self.lease.stop()
        self._ended_signal.fire()
        return result

    def stop(self) -> None:
        """Abandon a withdrawal.  Called when the client is closed."""
        if self._withdrawal is not None:
            self._withdrawal.cancel()
