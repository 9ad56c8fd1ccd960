"""
Simulated clients that send key, transaction, lease, lock and compaction requests to random members.

`ACTION_WEIGHTS` lists the operations and their weights. It contains only requests that this version supports.
"""

from bisect import bisect
from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import accumulate
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, ensureDeferred, gatherResults

from twistedetcd.pb.rpc_pb2 import (
    HashKVRequest,
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseKeepAliveRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    MemberListRequest,
    RangeResponse,
)
from twistedetcd.pb.v3lock_pb2 import LockRequest, LockResponse, UnlockRequest
from twistedetcd.testing.checks import Unknown
from twistedetcd.testing.simulation.caller import Caller, CallOutcome
from twistedetcd.testing.simulation.requests import RequestGenerator

if TYPE_CHECKING:
    from twistedetcd.testing.simulation.machine import Machine

RECENT_LEASES_MAX = 4
"""Number of recent leases that a client keeps using."""
PUTS_PER_BURST = 20
"""Number of concurrent puts in a burst."""
LOCK_NAMES = (b"lock/a", b"lock/b")
LOCK_TIMEOUT_SECONDS = 8.0
"""How long a client waits for a lock."""
IMPATIENT_LOCK_TIMEOUT_SECONDS = (0.001, 0.02)
"""The range of timeouts that end a Lock call at about the time when it joins the queue."""


class WorkloadClient:
    """
    A simulated client that performs random operations sequentially.

    Args:
        caller: Sends and records the requests.
        number: The client's number, which makes its lease IDs unique.
        machines: The machines to send requests to.
        calls_per_second: The mean operation rate, excluding time spent waiting for responses.
    """

    def __init__(
        self, caller: Caller, number: int, machines: Sequence[Machine], calls_per_second: float
    ) -> None:
        self._caller = caller
        self._random = caller.world.random(f"client {caller.name}")
        self._client_number = number
        self._machines = machines
        self._mean_pause_seconds = 1.0 / calls_per_second
        self._granted_lease_count = 0
        self._is_stopped = False
        self.requests = RequestGenerator(self._random, caller.name)
        self._action_methods = list(ACTION_WEIGHTS)
        self._cumulative_action_weights = list(accumulate(ACTION_WEIGHTS.values()))

    def run(self) -> Deferred[None]:
        """Start the workload; the Deferred fires once it finishes after `stop`."""
        return Deferred.fromCoroutine(self._run_workload())

    def stop(self) -> None:
        """Stop after the current operation."""
        self._is_stopped = True

    async def _run_workload(self) -> None:
        while not self._is_stopped:
            await self._caller.pause(self._random.expovariate(1 / self._mean_pause_seconds))
            if not self._is_stopped:
                chosen = bisect(
                    self._cumulative_action_weights,
                    self._random.random() * self._cumulative_action_weights[-1],
                )
                await self._action_methods[chosen](self)

    async def send_request(self, request: Any, timeout_seconds: float = 5.0) -> CallOutcome:
        """Send a request to a random member and track the highest revision seen."""
        machine = self._random.choice(self._machines)
        response = await self._caller.ask(machine, request, timeout_seconds)
        header = getattr(response, "header", None)
        if header is not None:
            self.requests.revision = max(self.requests.revision, header.revision)
        return response

    # Workload operations.

    async def put(self) -> None:
        """Put a key."""
        await self.send_request(self.requests.put())

    async def put_burst(self) -> None:
        """Put many keys at once."""
        await gatherResults([ensureDeferred(self.put()) for _ in range(PUTS_PER_BURST)])

    async def delete(self) -> None:
        """Delete a random key or key range."""
        await self.send_request(self.requests.delete())

    async def get(self) -> None:
        """Perform a linearizable read."""
        await self.send_request(self.requests.range())

    async def get_serializable(self) -> None:
        """Perform a serializable read."""
        await self.send_request(self.requests.range(serializable=True))

    async def get_at_past_revision(self) -> None:
        """Read at an earlier revision."""
        await self.send_request(self.requests.range_at_past_revision())

    async def txn(self) -> None:
        """Send a random transaction."""
        await self.send_request(self.requests.txn())

    async def compare_and_swap(self) -> None:
        """Read a key, then update it by compare-and-swap."""
        request = self.requests.range(serializable=self._random.random() < 0.3)
        found = await self.send_request(request)
        if isinstance(found, RangeResponse):
            revision = found.kvs[0].mod_revision if found.kvs else 0
            await self.send_request(self.requests.compare_and_swap(request.key, revision))

    async def compact(self) -> None:
        """Compact the history up to a recent revision."""
        await self.send_request(self.requests.compaction_request())

    async def grant_lease(self) -> int:
        """Grant a lease; return its id."""
        self._granted_lease_count += 1
        lease = self._client_number << 32 | self._granted_lease_count
        ttl = self._random.choice((2, 3, 5, 10))
        response = await self.send_request(LeaseGrantRequest(ID=lease, TTL=ttl))
        if isinstance(response, LeaseGrantResponse):
            self.requests.leases = [*self.requests.leases, lease][-RECENT_LEASES_MAX:]
        return lease

    async def _send_random_lease_request(self, request: Callable[[int], Any]) -> None:
        if self.requests.leases:
            await self.send_request(request(self._random.choice(self.requests.leases)))

    async def renew_lease(self) -> None:
        """Renew a lease."""
        await self._send_random_lease_request(lambda lease: LeaseKeepAliveRequest(ID=lease))

    async def query_lease_ttl(self) -> None:
        """Query a lease's remaining TTL."""
        await self._send_random_lease_request(lambda lease: LeaseTimeToLiveRequest(ID=lease, keys=True))

    async def revoke_lease(self) -> None:
        """Revoke a lease."""
        await self._send_random_lease_request(lambda lease: LeaseRevokeRequest(ID=lease))

    async def acquire_and_release_lock(self) -> None:
        """Acquire a lock, repeating calls of unknown outcome; hold it for a random time, and release it."""
        lease = await self.grant_lease()
        request = LockRequest(name=self._random.choice(LOCK_NAMES), lease=lease)
        impatient_seconds = self._random.uniform(*IMPATIENT_LOCK_TIMEOUT_SECONDS)
        response = await self.send_request(
            request, self._random.choice((impatient_seconds, LOCK_TIMEOUT_SECONDS))
        )
        if isinstance(response, Unknown):
            # Each request goes to a random member, so this reaches the same one or another.
            response = await self.send_request(request, LOCK_TIMEOUT_SECONDS)
        if isinstance(response, LockResponse):
            await self._caller.pause(self._random.expovariate(2.0))
            await self.send_request(UnlockRequest(key=response.key))

    async def hash_kv(self) -> None:
        """Send a HashKV request."""
        await self.send_request(HashKVRequest())

    async def list_members(self) -> None:
        """Ask for the list of members."""
        await self.send_request(MemberListRequest(linearizable=True))


ACTION_WEIGHTS: Mapping[Callable[[WorkloadClient], Awaitable[object]], float] = {
    WorkloadClient.put: 30.0,
    WorkloadClient.put_burst: 0.8,
    WorkloadClient.delete: 6.0,
    WorkloadClient.txn: 12.0,
    WorkloadClient.compare_and_swap: 6.0,
    WorkloadClient.get: 15.0,
    WorkloadClient.get_serializable: 6.0,
    WorkloadClient.get_at_past_revision: 5.0,
    WorkloadClient.compact: 0.7,
    WorkloadClient.grant_lease: 3.0,
    WorkloadClient.renew_lease: 5.0,
    WorkloadClient.query_lease_ttl: 2.0,
    WorkloadClient.revoke_lease: 1.0,
    WorkloadClient.acquire_and_release_lock: 1.5,
    WorkloadClient.hash_kv: 1.0,
    WorkloadClient.list_members: 0.5,
}
"""The weight of each action: how often it is drawn."""
