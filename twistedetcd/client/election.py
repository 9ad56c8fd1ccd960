"""Leader election: one of the candidates for a name becomes leader and publishes a value."""

from collections.abc import AsyncIterator

from twisted.internet.defer import Deferred

from twistedetcd.client.core import CoreClient
from twistedetcd.client.queue import (
    DEFAULT_LEASE_TTL_SECONDS,
    Holder,
    LeaseObserver,
    acquire_lock_if_free,
    call_with_retries,
    enqueue_and_wait_until_first,
    grant_lease,
    ignore_lease,
)
from twistedetcd.client.timed_wait import TimedWait
from twistedetcd.client.txn import as_bytes, put
from twistedetcd.client.waiting import EnterableDeferred
from twistedetcd.errors import ElectionNotLeaderError
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.queues import (
    candidate_key_range,
    first_candidate_request,
)
from twistedetcd.pb.rpc_pb2 import RangeResponse


class Leadership(Holder):
    """The leadership won by `Election.campaign`.  Used with ``async with``, it resigns on exit."""

    def proclaim(self, value: str | bytes) -> Deferred[None]:
        """
        Publish a new leader value to the election's observers.

        Raises:
            ElectionNotLeaderError: This candidate is no longer the leader.
            EtcdError: The request failed.
        """
        return Deferred.fromCoroutine(self._update_leader_value(value))

    async def _update_leader_value(self, value: str | bytes) -> None:
        if not (await self._client.txn([self.guard], [put(self.key, value, self.lease.id)])).succeeded:
            self.lease._was_loss_raised = True
            raise ElectionNotLeaderError

    def resign(self) -> Deferred[None]:
        """Resign by revoking the lease, so the next candidate becomes leader. May fail with ``EtcdError``."""
        return self.release()


class Election:
    """
    A named leader election, which a client can campaign in or observe.

    Args:
        client: The client used for RPCs.
        name: The election's name, used as the prefix of the candidates' keys.
        ttl_seconds: The lease TTL, which is the failover time after a leader dies.
    """

    def __init__(self, client: CoreClient, name: bytes, ttl_seconds: int = DEFAULT_LEASE_TTL_SECONDS) -> None:
        self._client = client
        self._election_name = name
        self._lease_ttl_seconds = ttl_seconds

    def campaign(self, value: str | bytes, timeout: float | None = None) -> EnterableDeferred[Leadership]:
        """
        Become a candidate that publishes ``value``, and wait to be elected.  Cancel the Deferred to withdraw.

        Args:
            value: What the election's observers see while this candidate leads.
            timeout: The longest wait in seconds.  0 waits for the cluster's response, but not for a leader.

        Raises:
            WaitTimeoutError: The timeout elapsed, and a quorum confirmed that another candidate leads.
            CallTimeoutError: The timeout elapsed without that confirmation.  The message has the cause.
            SessionExpiredError: The candidate's lease expired while it was waiting.
            EtcdError: A request failed.
        """
        return EnterableDeferred(self._wait_until_elected(value, timeout))

    def _wait_until_elected(
        self, value: str | bytes, timeout: float | None, on_lease: LeaseObserver = ignore_lease
    ) -> Deferred[Leadership]:
        return _LeadershipWait(self, as_bytes(value, "a value"), on_lease).start(timeout)

    def leader(self) -> Deferred[KeyValue | None]:
        """Return the current leader's key and proclaimed value, or ``None`` if there is no leader."""
        return self._read_first_candidate().addCallback(
            lambda response: response.kvs[0] if response.kvs else None
        )

    def _read_first_candidate(self) -> Deferred[RangeResponse]:
        return self._client.call("/etcdserverpb.KV/Range", first_candidate_request(self._election_name))

    async def observe(self) -> AsyncIterator[KeyValue]:
        """Yield the current leader's key and value, and again whenever the leader or its value changes."""
        last_leader = None
        while True:
            response = await call_with_retries(self._client, self._read_first_candidate)
            if response.kvs and response.kvs[0] != last_leader:
                last_leader = response.kvs[0]
                yield last_leader
            candidates = candidate_key_range(self._election_name)
            with self._client._watch_after(response.header.revision, *candidates) as watch:
                await watch.next()


class _LeadershipWait(TimedWait[Leadership]):
    """One call of `Election.campaign`."""

    def __init__(self, election: Election, value: bytes, on_lease: LeaseObserver) -> None:
        name = election._election_name
        super().__init__(election._client, f"the leadership of {name!r}", candidate_key_range(name)[0])
        self._election = election
        self._value = value
        self._on_lease = on_lease
        self._lease_id: int | None = None

    async def _acquire(self, wait: bool) -> Leadership | None:
        client, name, position = self._client, self._election._election_name, None
        lease = await grant_lease(client, self._election._lease_ttl_seconds, self._outlasts_outages)
        self._lease_id = lease.id
        self._on_lease(lease)
        try:
            position = await lease.during(
                enqueue_and_wait_until_first(client, name, self._value, lease)
                if wait
                else acquire_lock_if_free(client, name, lease, self._value)
            )
        finally:
            if position is None:
                lease.give_up()
        return None if position is None else Leadership(client, position, lease)

    async def _is_blocked(self) -> bool:
        leader = await self._election.leader()
        return leader is not None and leader.lease != self._lease_id
