"""
A distributed semaphore that admits its candidates in order of arrival.

Each candidate creates ``NAME/.semaphore/LEASE``, attached to its lease, with its limit as the value.  It is
admitted once there are fewer older keys than the lowest limit among those keys and its own.  Older keys can
only disappear, so an admission stays valid, and no holder ever sees its own limit exceeded.
"""

from __future__ import annotations

import sys
from collections import Counter
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from twistedetcd.client.lease import Lease
from twistedetcd.client.ownership import SemaphoreBlocks
from twistedetcd.client.queue import CandidateQueuePosition, Holder, call_with_retries
from twistedetcd.client.recipes.common import SEMAPHORE_SEGMENT, recipe_key_prefix, start_with_timeout
from twistedetcd.client.txn import Key, as_positive_number, get, prefix, put
from twistedetcd.client.waiting import require_reactor_thread
from twistedetcd.errors import CompactedError, EtcdError, SessionExpiredError
from twistedetcd.pb.kv_pb2 import KeyValue

if TYPE_CHECKING:
    from twistedetcd.client.client import EtcdClient


class HeldSemaphore(Holder):
    """One slot of a `Semaphore`, with its ``guard`` and ``token``.  Leaving ``async with`` releases it."""

    async def __aenter__(self) -> HeldSemaphore:
        return self


class Semaphore:
    """
    A limit on concurrent holders: ``async with client.semaphore("name", limit=3) as held``.

    Tasks may share it, and each acquisition takes one slot.

    Args:
        client: The client used for RPCs.
        name: The semaphore's name.
        limit: The number of slots.  If holders disagree, the lowest limit applies.
        ttl_seconds: The lease TTL, after which the slot of a dead holder is released.
    """

    def __init__(self, client: EtcdClient, name: str | bytes, limit: int, ttl_seconds: int) -> None:
        self._client = client
        self._name = name
        self._key_prefix = recipe_key_prefix(name, SEMAPHORE_SEGMENT)
        self._limit = as_positive_number(limit, "limit")
        self._ttl_seconds = as_positive_number(ttl_seconds, "ttl_seconds")
        self._blocks: SemaphoreBlocks[HeldSemaphore] = SemaphoreBlocks(name)

    def acquire(self, timeout: float | None = None) -> Deferred[HeldSemaphore]:
        """
        Wait for a slot and return it.  Cancel the Deferred to stop waiting.

        Args:
            timeout: The longest wait in seconds.  0 waits for the cluster's response, but not for a holder.

        Raises:
            CallTimeoutError: No slot became free in time.
            SessionExpiredError: The lease expired while waiting.
            EtcdError: A request failed.
        """
        what = f"a slot of the semaphore {self._name!r}"
        return start_with_timeout(self._client.clock, self._acquire, timeout, what)

    def try_acquire(self) -> Deferred[HeldSemaphore | None]:
        """Return a slot if one is free, or else ``None``."""
        require_reactor_thread(self._client.clock)
        return Deferred.fromCoroutine(self._acquire(wait=False))

    async def _acquire(self, wait: bool) -> HeldSemaphore | None:
        lease, position = await self._client.lease(self._ttl_seconds), None
        try:
            position = await lease.during(self._join(lease, wait))
        finally:
            if position is None:
                lease.give_up()
        return None if position is None else HeldSemaphore(self._client, position, lease)

    async def _join(self, lease: Lease, wait: bool) -> CandidateQueuePosition | None:
        client, key = self._client, self._key_prefix + b"%x" % lease.id
        keys = prefix(self._key_prefix)
        joined = await call_with_retries(
            client,
            lambda: client.txn(
                [Key(key).version == 0], [put(key, b"%d" % self._limit, lease.id), get(*keys)], [get(*keys)]
            ),
        )
        candidates, revision = joined.responses[-1].response_range.kvs, joined.header.revision
        while own := next((one for one in candidates if one.key == key), None):
            limits = {
                one.key: _limit_of(one) for one in candidates if one.create_revision <= own.create_revision
            }
            if len(limits) <= min(limits.values()):
                return CandidateQueuePosition(key, own.create_revision)
            if not wait:
                return None
            await self._wait_for_departures(key, limits, revision)
            response = await call_with_retries(client, lambda: client.range(*keys))
            candidates, revision = response.kvs, response.header.revision
        raise SessionExpiredError

    async def _wait_for_departures(self, own_key: bytes, limits: dict[bytes, int], revision: int) -> None:
        """Wait until enough of the keys in ``limits`` are deleted, or ``own_key`` is, or for a compaction."""
        counts = Counter(limits.values())
        watch = self._client.watch(*prefix(self._key_prefix), revision + 1, only="delete")
        try:
            with suppress(CompactedError):
                async for event in watch:
                    if event.kv.key in limits:
                        counts -= Counter([limits.pop(event.kv.key)])
                        if event.kv.key == own_key or len(limits) <= min(counts):
                            return
        finally:
            watch.cancel()

    async def __aenter__(self) -> HeldSemaphore:
        held = await self.acquire()
        self._blocks.enter(sys._getframe(1), held)
        return held

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        slots = self._blocks.leave(sys._getframe(1), kind is not None)
        for other in slots[1:]:
            other.release_in_background()
        if slots:
            await slots[0].__aexit__(kind, error, trace)


def _limit_of(candidate: KeyValue) -> int:
    if not candidate.value.isdigit():
        raise EtcdError(f"the semaphore key {candidate.key!r} does not contain a limit: delete it")
    return int(candidate.value)
