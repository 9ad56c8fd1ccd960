"""
A work queue with many producers and consumers.  Its keys are under ``NAME/.queue/``:

- ``jobs/ID``: a job, until it is finished.  The ID starts with the revision that its producer read just
  before the put, so key order is submission order and producers never conflict.
- ``claims/ID``: a consumer's claim on that job, attached to a lease that has no other key.  Revoking the
  lease therefore undoes a claim even if the outcome of its transaction is unknown.
- ``horizon``: in a long queue, the ID at which a search for free jobs ends.  etcd counts every key of a
  range whatever the limit, so searching all jobs would take time proportional to their number.  It is only
  a hint: every search starts at the oldest job, and looks further if it finds nothing.
- ``waiting/LEASE``: the idle consumers, in line as for a lock.  Only the first one watches for jobs.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from twistedetcd.client.lease import Lease
from twistedetcd.client.queue import (
    CandidateQueuePosition,
    Holder,
    call_with_retries,
    enqueue_and_wait_until_first,
)
from twistedetcd.client.recipes.common import (
    QUEUE_SEGMENT,
    EnterableDeferred,
    recipe_key_prefix,
    start_with_timeout,
)
from twistedetcd.client.retry import is_transient_error
from twistedetcd.client.txn import Key, as_bytes, as_positive_number, check_parts, delete, get, prefix, put
from twistedetcd.client.waiting import closed_channel_error, require_reactor_thread
from twistedetcd.errors import (
    CompactedError,
    EtcdError,
    JobLostError,
    LeaseNotFoundError,
    SessionExpiredError,
    UnansweredError,
)
from twistedetcd.pb.kv_pb2 import Event, KeyValue
from twistedetcd.pb.rpc_pb2 import RangeResponse, RequestOp, TxnRequest

if TYPE_CHECKING:
    from twistedetcd.client.client import EtcdClient

CLAIM_CANDIDATES_MAX = 8
"""How many jobs one transaction tries, oldest first, so that concurrent consumers rarely need a second."""
HORIZON_JOBS = 500
"""How many free jobs a new horizon includes.  The whole queue is counted once per this many takes."""
WAITING_TTL_SECONDS_MAX = 10
"""The longest time for which a dead idle consumer holds up those behind it."""
FINISHED_CLAIM_VALUE = b"finished"


class Job(Holder):
    """
    A claimed job.  Leaving its ``async with`` block finishes it; an exception returns it to the queue.

    Attributes:
        key: The job's key, as `JobQueue.put` returned it.
        value: The job's content.
        guard: A transaction condition that holds only while this claim does and the job is unfinished.
        token: The fencing token, which is higher for every later claim.
        lease: The claim's lease.  Once it ends, another consumer may take the job.
    """

    def __init__(self, client: EtcdClient, job: KeyValue, claim: KeyValue, lease: Lease) -> None:
        super().__init__(client, CandidateQueuePosition(job.key, claim.create_revision), lease)
        self.value = job.value
        self.guard = Key(claim.key).mod_revision == self.token
        self._claim_key = claim.key
        self._was_finish_called = self._has_finish_started = False

    def finish(self, *operations: RequestOp | Iterable[RequestOp]) -> Deferred[None]:
        """
        Remove the job and execute ``operations`` in one transaction, provided that the claim still holds.

        The claim ends in any case, so a job that was not finished returns to the queue.

        Raises:
            JobLostError: Nothing was written: the claim had ended, or the job was deleted.
            UnansweredError: The cluster was unreachable until the claim ended, so the outcome is unknown.
            EtcdError: The cluster rejected the transaction.
        """
        require_reactor_thread(self._client.clock)
        return Deferred.fromCoroutine(self._finish(self._prepare_finish(operations)))

    def _prepare_finish(self, operations: Iterable[RequestOp | Iterable[RequestOp]]) -> list[RequestOp]:
        """Return the arguments of `finish` as one list, or raise `TypeError`.  Any thread may call this."""
        self._was_finish_called = True
        groups = (each if isinstance(each, Iterable) else [each] for each in operations)
        return check_parts([], [operation for group in groups for operation in group], [])[1]

    async def _finish(self, operations: list[RequestOp]) -> None:
        if self._has_finish_started or self.is_released:
            raise JobLostError(f"the job {self.key!r} was already finished or released; nothing was written")
        self._has_finish_started = True
        try:
            if self.lease.is_over or not await self._commit(operations):
                self._was_ownership_lost = True
                raise self.lease._lost_error(JobLostError)
        except BaseException:
            self._mark_released()
            self.lease.give_up()
            raise
        self.is_released = True
        with suppress(EtcdError):  # the job is finished, and a claim without a job blocks nothing
            await self.lease.revoke()

    async def _commit(self, operations: list[RequestOp]) -> bool:
        """Return whether the job was finished under this claim; raise if that cannot be known."""
        client, is_retry = self._client, False
        # Marking the claim invalidates the guard, and shows a retry that an earlier attempt was applied.
        writes = [delete(self.key), put(self._claim_key, FINISHED_CLAIM_VALUE, self.lease.id), *operations]
        conditions = [self.guard, Key(self.key).version > 0]
        reads = [get(self._claim_key), get(self.key, count_only=True)]
        while not self.lease.is_over:
            try:
                response = await client.txn(conditions, writes, reads)
            except EtcdError as error:
                if not is_transient_error(error) or client.channel.closed:
                    if is_retry:
                        break  # this error says nothing about the earlier attempt
                    raise
                is_retry = True
                await client.pause()
                continue
            if response.succeeded or not is_retry:
                return response.succeeded
            claims, jobs = (part.response_range for part in response.responses)
            if claims.kvs and claims.kvs[0].create_revision == self.token:
                return claims.kvs[0].value == FINISHED_CLAIM_VALUE
            if jobs.count:
                return False
            break
        raise UnansweredError(
            f"it is unknown whether the job {self.key!r} was finished; if not, it returns to the queue"
        )

    async def _finish_unless_ended(self) -> None:
        if self._has_finish_started or self.is_released:
            return
        if self._was_finish_called:  # it failed early, and finishing here would drop the job's results
            await self.release()
        else:
            await self._finish([])

    async def __aenter__(self) -> Job:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is None:
            await self._finish_unless_ended()
        else:
            await super().__aexit__(kind, error, trace)


class JobQueue:
    """
    A distributed work queue: ``async with queue.take() as job``.  Tasks may share it.

    Args:
        client: The client used for RPCs.
        name: The queue's name.
        ttl_seconds: The time after which the job of a dead consumer returns to the queue.
    """

    def __init__(self, client: EtcdClient, name: str | bytes, ttl_seconds: int) -> None:
        self._client = client
        self._name = name
        self._ttl_seconds = as_positive_number(ttl_seconds, "ttl_seconds")
        start = recipe_key_prefix(name, QUEUE_SEGMENT)
        self._jobs_prefix, self._claims_prefix = start + b"jobs/", start + b"claims/"
        self._horizon_key, self._waiting_name = start + b"horizon", start + b"waiting"

    def put(self, value: str | bytes) -> Deferred[bytes]:
        """
        Add a job behind all jobs whose ``put`` has returned, and return its key.

        Raises:
            EtcdError: A request failed.  As with any write, after a timeout or a lost connection the job may
                have been added, but never twice.
        """
        require_reactor_thread(self._client.clock)
        return Deferred.fromCoroutine(self._put(as_bytes(value, "a value")))

    async def _put(self, value: bytes) -> bytes:
        client = self._client
        revision = (await client.range(self._horizon_key)).header.revision
        while True:
            key = self._jobs_prefix + b"%016x-%012x" % (revision, int(client.jitter() * 2**48))
            response = await client.txn([Key(key).version == 0], [put(key, value)])
            if response.succeeded:
                return key
            revision = response.header.revision

    def take(self, timeout: float | None = None) -> EnterableDeferred[Job]:
        """
        Claim the oldest free job, waiting for one if necessary, also through outages.

        Args:
            timeout: The longest wait in seconds.  0 waits for the cluster's response, but not for a job.

        Raises:
            CallTimeoutError: No job was claimed in time.
            EtcdError: A request was rejected, or the client was closed.
        """
        what = f"a job in the queue {self._name!r}"
        return EnterableDeferred(start_with_timeout(self._client.clock, self._take, timeout, what))

    async def _take(self, wait: bool) -> Job | None:
        while True:
            try:
                job, _ = await self._claim_oldest()
                return await self._wait_in_line() if job is None and wait else job
            except (SessionExpiredError, LeaseNotFoundError):  # an outage outlasted a lease: start again
                if self._client._is_closing or self._client.channel.closed:
                    raise closed_channel_error(self._client.channel)  # noqa: B904 (it has its own cause)

    async def _wait_in_line(self) -> Job:
        client = self._client
        lease = await self._grant_lease(min(self._ttl_seconds, WAITING_TTL_SECONDS_MAX))
        try:
            await lease.during(enqueue_and_wait_until_first(client, self._waiting_name, b"", lease))
            while True:
                job, revision = await self._claim_oldest()
                if job is not None:
                    return job
                await lease.during(self._wait_for_free_job(revision))
        finally:
            lease.give_up()

    async def _grant_lease(self, ttl_seconds: int) -> Lease:
        return await call_with_retries(self._client, lambda: self._client.lease(ttl_seconds))

    async def _wait_for_free_job(self, revision: int) -> None:
        """Wait until a job is added or a claim ends after ``revision``, or a compaction may hide that."""
        watch = self._client.watch(self._claims_prefix, prefix(self._jobs_prefix)[1], revision + 1)
        try:
            with suppress(CompactedError):
                async for event in watch:
                    is_put = event.type == Event.PUT
                    if event.kv.key.startswith(self._jobs_prefix if is_put else self._claims_prefix):
                        return
        finally:
            watch.cancel()

    async def _claim_oldest(self) -> tuple[Job | None, int]:
        """Return the oldest free job, or ``None`` and a revision after which one may have become free."""
        while True:
            job_ids, revision = await call_with_retries(
                self._client, lambda: Deferred.fromCoroutine(self._find_free_jobs())
            )
            if not job_ids:
                return None, revision
            lease, job = await self._grant_lease(self._ttl_seconds), None
            try:
                job = await lease.during(self._claim_first_free(job_ids, lease))
            finally:
                if job is None:
                    lease.give_up()
            if job is not None:
                return job, revision

    async def _find_free_jobs(self) -> tuple[list[bytes], int]:
        """Return the IDs of the oldest unclaimed jobs, and the revision at which the search began."""
        client, (start, end) = self._client, prefix(self._jobs_prefix)
        state = await client.txn([], [get(*prefix(self._claims_prefix)), get(self._horizon_key)])
        claims, horizons = (part.response_range.kvs for part in state.responses)
        claimed = {claim.key.removeprefix(self._claims_prefix) for claim in claims}

        def read_jobs(end: bytes, free_count: int) -> Deferred[RangeResponse]:
            return client.range(start, end, limit=len(claimed) + free_count, keys_only=True)

        def free_ids(jobs: RangeResponse) -> list[bytes]:
            job_ids = (job.key.removeprefix(start) for job in jobs.kvs)
            return [job_id for job_id in job_ids if job_id not in claimed][:CLAIM_CANDIDATES_MAX]

        if horizons and (free := free_ids(await read_jobs(start + horizons[0].value, CLAIM_CANDIDATES_MAX))):
            return free, state.header.revision
        jobs = await read_jobs(end, CLAIM_CANDIDATES_MAX)
        if jobs.count > len(claimed) + HORIZON_JOBS and (jobs := await read_jobs(end, HORIZON_JOBS)).more:
            await client.put(self._horizon_key, jobs.kvs[-1].key.removeprefix(start))
        elif horizons:
            await client.delete(self._horizon_key)
        return free_ids(jobs), state.header.revision

    async def _claim_first_free(self, job_ids: Sequence[bytes], lease: Lease) -> Job | None:
        client, claims = self._client, prefix(self._claims_prefix)
        attempts: list[RequestOp] = []
        for job_id in reversed(job_ids):
            job_key, claim_key = self._jobs_prefix + job_id, self._claims_prefix + job_id
            attempt = TxnRequest(
                compare=[Key(job_key).version > 0, Key(claim_key).version == 0],
                success=[put(claim_key, b"", lease.id)],
                failure=attempts,
            )
            attempts = [RequestOp(request_txn=attempt)]
        # The condition makes a retry harmless: one lease never claims a second job.
        response = await call_with_retries(
            client,
            lambda: client.txn([Key(*claims).lease != lease.id], [*attempts, get(*claims)], [get(*claims)]),
        )
        claim = next(
            (one for one in response.responses[-1].response_range.kvs if one.lease == lease.id), None
        )
        if claim is None:
            return None
        job_key = self._jobs_prefix + claim.key.removeprefix(self._claims_prefix)
        job = await call_with_retries(client, lambda: client.get(job_key))
        return None if job is None else Job(client, job, claim, lease)
