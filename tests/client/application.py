"""
A workload of watches, leases and locks that records invariant violations, in a simulation or as a process.

Usage: ``python -m tests.client.application ENDPOINT ...``

The process runs until its standard input is closed, then prints the violations and its operation counts.
"""

import json
import random
import sys
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.stdio import StandardIO
from twisted.internet.task import deferLater, react
from twisted.python.failure import Failure

from twistedetcd.client.channel import CALL_TIMEOUT_SECONDS, connect
from twistedetcd.client.client import EtcdClient
from twistedetcd.client.lease import Lease
from twistedetcd.client.txn import Key, prefix, put
from twistedetcd.errors import EtcdError

TTL_SECONDS = 6
TIMEOUT_SLACK_SECONDS = 1.0
"""How far a call may exceed its timeout on a busy machine."""


class TaskCounts(NamedTuple):
    """The number of concurrent tasks of each kind."""

    watches: int = 10
    leases: int = 10
    locks: int = 3
    candidates: int = 9
    writers: int = 3


class Application:
    """
    The workload.

    Args:
        client: The client under test.
        clock: The reactor's clock.
        random: The source of random delays.
        counts: The number of tasks of each kind.

    Attributes:
        problems: The invariant violations found.
        put: How many puts were acknowledged.
        locked: How often a lock was taken.
    """

    def __init__(
        self, client: EtcdClient, clock: IReactorTime, random: random.Random, counts: TaskCounts
    ) -> None:
        self.problems: list[str] = []
        self.put = self.locked = 0
        self._client = client
        self._clock = clock
        self._random = random
        self._counts = counts
        self._holders: dict[bytes, bytes] = {}
        self._is_stopping = False

    def pause(self, max_seconds: float) -> Deferred[None]:
        """Sleep for a random time."""
        return deferLater(self._clock, self._random.uniform(0, max_seconds))

    async def call_within_timeout(self, pending: Deferred[Any]) -> Any:
        """Return a call's result, or ``None`` for an ``EtcdError``; record a problem if it ends late."""
        deadline = self._clock.seconds() + CALL_TIMEOUT_SECONDS
        try:
            return await pending
        except EtcdError:
            return None
        finally:
            late = self._clock.seconds() - deadline
            if late > TIMEOUT_SLACK_SECONDS:
                self.problems.append(f"a call took {late:.1f} s too long")

    async def write(self, number: int) -> None:
        """Keep putting keys, with unique values."""
        count = 0
        while not self._is_stopping:
            count += 1
            if await self.call_within_timeout(
                self._client.put(b"k/%d" % (count % 5), b"%d.%d" % (number, count))
            ):
                self.put += 1
            await self.pause(0.5)

    async def watch(self, seen: list[tuple[int, bytes, bytes]]) -> None:
        """Record all events up to the final put."""
        async for event in self._client.watch(*prefix(b"k/"), revision=1):
            seen.append((event.kv.mod_revision, event.kv.key, event.kv.value))
            if event.kv.value == b"last":
                return

    async def hold_lock(self, number: int) -> None:
        """Acquire a lock repeatedly, and check mutual exclusion."""
        name = b"L%d" % (number % self._counts.locks)
        while not self._is_stopping:
            lock = self._client.lock(name, TTL_SECONDS)
            try:
                await lock.acquire()
            except EtcdError:
                await self.pause(1.0)
                continue
            assert lock.lease is not None, "it is held"
            if name in self._holders:
                self.problems.append(f"{lock.key!r} has the lock of {self._holders[name]!r}")
            self._holders[name] = own_key = lock.key
            self.locked += 1

            def lost(_: object, own_key: bytes = own_key) -> None:
                if self._holders.get(name) == own_key:
                    del self._holders[name]

            lock.lease.ended.addCallback(lost)
            await self.pause(2.0)
            await self.call_within_timeout(
                self._client.txn([Key(own_key).create_revision != 0], [put(b"by " + name, own_key)])
            )
            lost(None)
            await self.call_within_timeout(lock.release())
            await self.pause(1.0)

    async def keep_lease(self, number: int) -> tuple[Lease, bytes]:
        """Grant a lease and attach a key to it."""
        key = b"alive/%d" % number
        while True:
            lease: Lease | None = await self.call_within_timeout(self._client.lease(TTL_SECONDS))
            if lease is not None:
                if await self.call_within_timeout(self._client.put(key, b"", lease.id)):
                    return lease, key
                lease.give_up()
            await self.pause(1.0)

    async def run(self, inject_faults: Callable[[], Awaitable[Any]]) -> None:
        """Run all tasks until ``inject_faults`` finishes, then check the invariants."""
        counts = self._counts
        seen: list[list[tuple[int, bytes, bytes]]] = [[] for _ in range(counts.watches)]
        watching = [Deferred.fromCoroutine(self.watch(events)) for events in seen]
        working = [Deferred.fromCoroutine(self.write(number)) for number in range(counts.writers)]
        working += [Deferred.fromCoroutine(self.hold_lock(number)) for number in range(counts.candidates)]
        keep_alive_until_fired = [
            Deferred.fromCoroutine(self.keep_lease(number)) for number in range(counts.leases)
        ]
        await inject_faults()
        self._is_stopping = True
        for task in working:
            await task
        while not await self.call_within_timeout(self._client.put(b"k/end", b"last")):
            await self.pause(1.0)
        for task in watching:
            await task
        if any(other != seen[0] for other in seen) or len({one[2] for one in seen[0]}) < len(seen[0]):
            self.problems.append("the watches saw different changes, or one twice")
        if len(seen[0]) <= self.put:
            self.problems.append(f"{self.put} puts were acknowledged, and {len(seen[0])} seen")
        for task in keep_alive_until_fired:
            lease, key = await task
            if await self._client.get(key) is None and not lease.is_over:
                self.problems.append(f"{key!r} is gone before its lease")


class _Input(Protocol):
    """Detects the end of standard input."""

    def __init__(self) -> None:
        self.ended: Deferred[None] = Deferred()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.ended.callback(None)


async def main(reactor: Any, *endpoints: str) -> None:
    """Run as a process, with a hundred watches, leases and lock candidates."""
    client = EtcdClient(connect(reactor, endpoints), reactor)
    application = Application(client, reactor, random.Random(1), TaskCounts(100, 100, 30, 100))
    stdin = _Input()
    StandardIO(stdin)
    await application.run(lambda: stdin.ended)
    await client.close()
    print(json.dumps([application.problems, application.put, application.locked]))


if __name__ == "__main__":
    react(lambda reactor, *endpoints: Deferred.fromCoroutine(main(reactor, *endpoints)), sys.argv[1:])
