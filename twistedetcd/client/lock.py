"""Distributed locks that interoperate with the locks of etcd's own clients."""

from __future__ import annotations

from types import TracebackType
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred, DeferredLock, succeed

from twistedetcd.client.lease import Lease
from twistedetcd.client.queue import TTL_SECONDS, key_of, turn
from twistedetcd.client.txn import Key, prefix, put

if TYPE_CHECKING:
    from twistedetcd.client.client import EtcdClient


class Lock:
    """
    A distributed mutex: ``async with client.lock(b"name") as lock``.

    The lock is lost if its lease expires, which fires ``lock.lease.ended``.  To write only while the lock is
    held, use a transaction with the condition ``Key(lock.key).create_revision != 0``.

    Tasks that share one instance exclude each other, as with `twisted.internet.defer.DeferredLock`.

    Args:
        client: The client used for RPCs.
        name: The lock's name.
        ttl_seconds: The lease TTL, after which the lock is released if its holder dies.

    Attributes:
        key: The holder's key; empty while this instance does not hold the lock.
        lease: The lease attached to that key.
    """

    def __init__(self, client: EtcdClient, name: bytes, ttl_seconds: int = TTL_SECONDS) -> None:
        self._client = client
        self._name = name
        self._ttl_seconds = ttl_seconds
        self.key = b""
        self.lease: Lease | None = None
        self._local_lock = DeferredLock()  # held from the first RPC until the lock is released

    def acquire(self) -> Deferred[Lock]:
        """
        Wait until the lock is acquired.  Cancel the Deferred to stop waiting.

        Raises:
            SessionExpiredError: The lease expired while waiting.
            EtcdError: A request failed.
        """
        return Deferred.fromCoroutine(self._acquire())

    async def _acquire(self) -> Lock:
        self._forget_lost()
        await self._local_lock.acquire()
        try:
            self.lease = lease = await self._client.lease(self._ttl_seconds)
            place = await lease.during(Deferred.fromCoroutine(turn(self._client, self._name, b"", lease)))
        except BaseException:
            self._abandon()
            raise
        self.key = place.key
        return self

    def try_acquire(self) -> Deferred[bool]:
        """Acquire the lock only if it has no holder and no waiters, and return whether that succeeded."""
        return Deferred.fromCoroutine(self._try())

    async def _try(self) -> bool:
        self._forget_lost()
        if self._local_lock.locked:
            return False
        await self._local_lock.acquire()
        try:
            self.lease = lease = await self._client.lease(self._ttl_seconds)
            key = key_of(self._name, lease)
            taken = await self._client.txn(
                [Key(*prefix(self._name + b"/")).version == 0], [put(key, b"", lease.id)]
            )
        except BaseException:
            self._abandon()
            raise
        if taken.succeeded:
            self.key = key
        else:
            self._abandon()
        return taken.succeeded

    def _forget_lost(self) -> None:
        """Reset the local state if the lease expired and the holder never released the lock."""
        if self.key and self.lease is not None and self.lease.is_over:
            self._released()

    def _abandon(self) -> None:
        lease, self.lease = self.lease, None
        if lease is not None:
            lease.give_up()
        self._local_lock.release()

    def release(self) -> Deferred[None]:
        """
        Release the lock.  Does nothing if the lock is not held.

        Raises:
            EtcdError: The request failed.  The lock is released when its lease expires.
        """
        lease = self._released()
        return succeed(None) if lease is None else lease.revoke()

    def _released(self) -> Lease | None:
        if not self.key:
            return None
        lease, self.lease, self.key = self.lease, None, b""
        self._local_lock.release()
        return lease

    async def __aenter__(self) -> Lock:
        return await self.acquire()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        lease = self._released()
        if lease is not None:
            await lease.__aexit__(kind, error, trace)
