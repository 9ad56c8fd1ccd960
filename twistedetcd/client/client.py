"""The high-level etcd client, for both embedded members and remote clusters."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar

from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from zope.interface import implementer

from twistedetcd.client.election import Election
from twistedetcd.client.lease import Lease
from twistedetcd.client.lock import Lock
from twistedetcd.client.mirror import Mirror
from twistedetcd.client.prefixed import PrefixedChannel
from twistedetcd.client.queue import TTL_SECONDS
from twistedetcd.client.stm import Transaction
from twistedetcd.client.txn import as_bytes, as_number, check_parts, range_of
from twistedetcd.client.watch import Watch
from twistedetcd.interfaces import IChannel, IEtcdClient
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    Compare,
    DeleteRangeRequest,
    LeaseGrantRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
    TxnResponse,
    WatchCreateRequest,
)

KV = "/etcdserverpb.KV/"
RANGE, PUT = KV + "Range", KV + "Put"
RETRY_SECONDS = 0.2
REVOKE_SECONDS = 1.0
"""Maximum time that closing a client waits for its leases to be revoked."""
T = TypeVar("T")
Resource = TypeVar("Resource", bound=Lease | Watch)


@implementer(IEtcdClient)
class EtcdClient:
    """
    A client for one etcd cluster.  `IEtcdClient` documents the arguments of its methods in full.

    Args:
        channel: The channel to the cluster.
        clock: Usually the reactor.  Schedules retries and lease renewals unless the channel has a clock.

    Attributes:
        channel: The underlying channel, for RPCs that this class has no method for.
    """

    def __init__(self, channel: IChannel, clock: IReactorTime) -> None:
        self.channel = IChannel(channel)
        self._get = getattr(channel, "get", None)
        self._put = getattr(channel, "put", None)
        """Fast paths for single-key requests, which only the in-process channel provides."""
        self._clock: IReactorTime = getattr(channel, "clock", clock)
        self._resources: dict[Lease | Watch, None] = {}
        self._parent: EtcdClient | None = None
        """The client from which `prefixed` created this one."""

    def _track(self, resource: Resource) -> Resource:
        """Register a lease or watch so that closing the client stops it."""
        self._resources[resource] = None
        resource.ended.addCallback(lambda _: self._forget(resource))
        if self._parent is not None:
            self._parent._track(resource)
        return resource

    def _forget(self, resource: Lease | Watch) -> None:
        if isinstance(resource, Lease) and resource.is_revoking:
            resource.revoke().addCallback(lambda _: self._resources.pop(resource, None))
        else:
            self._resources.pop(resource, None)

    def get(self, key: bytes, revision: int = 0, serializable: bool = False) -> Deferred[KeyValue | None]:
        """Read a key and return its ``KeyValue``, or ``None`` if the key does not exist."""
        if self._get is not None and not (revision or serializable) and type(key) is bytes:
            found: Deferred[KeyValue | None] | None = self._get(key)
            if found is not None:
                return found
        request = RangeRequest(**range_of(key, None))
        if revision:
            request.revision = revision
        if serializable:
            request.serializable = True
        return self.channel.call(RANGE, request).addCallback(_first)

    def range(
        self,
        key: bytes,
        end: bytes | None = None,
        revision: int = 0,
        limit: int = 0,
        keys_only: bool = False,
        serializable: bool = False,
    ) -> Deferred[RangeResponse]:
        """Read the keys in [``key``, ``end``) in order.  For a prefix, call ``range(*prefix(b"jobs/"))``."""
        request = RangeRequest(
            **range_of(key, end),
            revision=revision,
            limit=limit,
            keys_only=keys_only,
            serializable=serializable,
        )
        return self.channel.call(RANGE, request)

    def put(self, key: bytes, value: bytes, lease: int = 0) -> Deferred[int]:
        """Set a key's value, optionally attaching it to a lease ID, and return the new revision."""
        key, value = as_bytes(key, "a key"), as_bytes(value, "a value")
        if lease:
            lease = as_number(lease, "a lease")
        if self._put is not None:
            done: Deferred[int] | None = self._put(key, value, lease)
            if done is not None:
                return done
        request = PutRequest(key=key, value=value, lease=lease)
        return self.channel.call(PUT, request).addCallback(_revision)

    def delete(self, key: bytes, end: bytes | None = None) -> Deferred[int]:
        """Delete a key, or the range [``key``, ``end``), and return the number of keys deleted."""
        request = DeleteRangeRequest(**range_of(key, end))
        return self.channel.call(KV + "DeleteRange", request).addCallback(lambda response: response.deleted)

    def txn(
        self, conditions: Sequence[Compare], then: Sequence[RequestOp], otherwise: Sequence[RequestOp] = ()
    ) -> Deferred[TxnResponse]:
        """Atomically execute ``then`` if all ``conditions`` hold, or else ``otherwise``."""
        check_parts(conditions, then, otherwise)
        return self.channel.call(KV + "Txn", TxnRequest(compare=conditions, success=then, failure=otherwise))

    def atomically(self, function: Callable[[Transaction], Awaitable[T] | T]) -> Deferred[T]:
        """Run ``function`` in an optimistic `Transaction`, retrying on conflict, and return its result."""
        return Deferred.fromCoroutine(Transaction.run(self, function))

    def compact(self, revision: int) -> Deferred[None]:
        """Discard the history of all keys before a revision."""
        request = CompactionRequest(revision=revision)
        return self.channel.call(KV + "Compact", request).addCallback(lambda _: None)

    def watch(self, key: bytes, end: bytes | None = None, revision: int = 0, prev_kv: bool = False) -> Watch:
        """Watch a key, or the range [``key``, ``end``), starting at ``revision`` (by default, now)."""
        request = WatchCreateRequest(**range_of(key, end), start_revision=revision, prev_kv=prev_kv)
        return self._track(Watch(self.channel, self._clock, request))

    def mirror(self, key: bytes, end: bytes | None = None) -> Mirror:
        """Return a `Mirror` of a range: its current contents, then every change."""
        range_of(key, end)  # raises TypeError unless the keys are bytes
        return Mirror(self, key, end)

    def lease(self, ttl_seconds: int) -> Deferred[Lease]:
        """Grant a lease and keep it alive in the background."""
        granting = self.channel.call("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(TTL=ttl_seconds))
        return granting.addCallback(
            lambda response: self._track(Lease(self.channel, self._clock, response.ID, response.TTL))
        )

    def lock(self, name: bytes, ttl_seconds: int = TTL_SECONDS) -> Lock:
        """Return a distributed `Lock`, not yet acquired, that is backed by a lease of ``ttl_seconds``."""
        return Lock(self, as_bytes(name, "a name"), ttl_seconds)

    def election(self, name: bytes, ttl_seconds: int = TTL_SECONDS) -> Election:
        """Return an `Election`, used to campaign for leadership under ``name`` or to observe the leader."""
        return Election(self, as_bytes(name, "a name"), ttl_seconds)

    def prefixed(self, start: bytes) -> EtcdClient:
        """Return a client that transparently prefixes all keys with ``start``.  Close it separately."""
        child = EtcdClient(PrefixedChannel(self.channel, as_bytes(start, "a prefix")), self._clock)
        child._parent = self
        return child

    def pause(self) -> Deferred[None]:
        """Wait briefly before retrying an RPC whose outcome is unknown."""
        return deferLater(self._clock, RETRY_SECONDS)

    def close(self) -> Deferred[None]:
        """Revoke the client's leases, stop its watches, and close the channel."""
        return Deferred.fromCoroutine(self._close())

    async def _close(self) -> None:
        leases = [resource for resource in self._resources if isinstance(resource, Lease)]
        if leases:
            # Leases that are not revoked in time expire on their own.
            revoking = DeferredList([lease.revoke() for lease in leases], consumeErrors=True)
            await revoking.addTimeout(REVOKE_SECONDS, self._clock)
        closing = self.channel.close()
        for resource in list(self._resources):
            resource.stop()
        await closing


def _first(response: RangeResponse) -> KeyValue | None:
    return response.kvs[0] if response.kvs else None


def _revision(response: Any) -> int:
    revision: int = response.header.revision
    return revision
