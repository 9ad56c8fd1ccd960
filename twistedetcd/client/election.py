"""Leader election: one of the candidates for a name becomes leader and publishes a value."""

from __future__ import annotations

from collections.abc import AsyncIterator
from types import TracebackType
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from twistedetcd.client.lease import Lease
from twistedetcd.client.queue import TTL_SECONDS, Place, turn
from twistedetcd.client.txn import Key, prefix, put
from twistedetcd.errors import ElectionNotLeaderError
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.rpc_pb2 import RangeRequest

if TYPE_CHECKING:
    from twistedetcd.client.client import EtcdClient


class Leadership:
    """
    The leadership won by `Election.campaign`.  Used with ``async with``, it resigns on exit.

    Args:
        client: The client used for RPCs.
        place: The leader's position at the head of the candidate queue.
        lease: The lease attached to the leader's key.

    Attributes:
        key: The leader's key, which holds the proclaimed value.
        lease: The leader's lease.  Once `Lease.ended` fires, another candidate may be leader.
    """

    def __init__(self, client: EtcdClient, place: Place, lease: Lease) -> None:
        self.key = place.key
        self.lease = lease
        self._client = client
        self._revision = place.revision

    def proclaim(self, value: bytes) -> Deferred[None]:
        """
        Publish a new leader value to the election's observers.

        Raises:
            ElectionNotLeaderError: This candidate is no longer the leader.
            EtcdError: The request failed.
        """
        return Deferred.fromCoroutine(self._proclaim(value))

    async def _proclaim(self, value: bytes) -> None:
        leads = Key(self.key).create_revision == self._revision
        if not (await self._client.txn([leads], [put(self.key, value, self.lease.id)])).succeeded:
            raise ElectionNotLeaderError

    def resign(self) -> Deferred[None]:
        """Resign by revoking the lease, so the next candidate becomes leader.  Fails like `Lease.revoke`."""
        return self.lease.revoke()

    async def __aenter__(self) -> Leadership:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.lease.__aexit__(kind, error, trace)


class Election:
    """
    A named leader election, which a client can campaign in or observe.

    Args:
        client: The client used for RPCs.
        name: The election's name, used as the prefix of the candidates' keys.
        ttl_seconds: The lease TTL, which is the failover time after a leader dies.
    """

    def __init__(self, client: EtcdClient, name: bytes, ttl_seconds: int = TTL_SECONDS) -> None:
        self._client = client
        self._name = name
        self._ttl_seconds = ttl_seconds

    def campaign(self, value: bytes) -> Deferred[Leadership]:
        """
        Become a candidate and wait to be elected.  Cancel the Deferred to withdraw.

        Raises:
            SessionExpiredError: The candidate's lease expired while it was waiting.
            EtcdError: A request failed.
        """
        return Deferred.fromCoroutine(self._campaign(value))

    async def _campaign(self, value: bytes) -> Leadership:
        lease = await self._client.lease(self._ttl_seconds)
        try:
            place = await lease.during(Deferred.fromCoroutine(turn(self._client, self._name, value, lease)))
        except BaseException:
            lease.give_up()
            raise
        return Leadership(self._client, place, lease)

    def leader(self) -> Deferred[KeyValue | None]:
        """Return the current leader's key and proclaimed value, or ``None`` if there is no leader."""
        return Deferred.fromCoroutine(self._leader())

    async def _leader(self) -> KeyValue | None:
        key, end = prefix(self._name + b"/")
        request = RangeRequest(
            key=key,
            range_end=end,
            limit=1,
            sort_target=RangeRequest.CREATE,
            sort_order=RangeRequest.ASCEND,
        )
        found = await self._client.channel.call("/etcdserverpb.KV/Range", request)
        self._revision = found.header.revision
        return found.kvs[0] if found.kvs else None

    async def observe(self) -> AsyncIterator[KeyValue]:
        """Yield the current leader's key and value, and again whenever the leader or its value changes."""
        known = None
        while True:
            leader = await self.leader()
            if leader is not None and leader != known:
                known = leader
                yield leader
            watch = self._client.watch(*prefix(self._name + b"/"), revision=self._revision + 1)
            try:
                await watch.next()
            finally:
                watch.cancel()
