"""Simulated clients that attach a key to a lease and keep renewing the lease."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from twistedetcd.pb.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseRevokeRequest,
    PutRequest,
)
from twistedetcd.testing.simulation.caller import Caller

if TYPE_CHECKING:
    from twistedetcd.testing.simulation.machine import Machine


class LeaseKeeper:
    """
    A client that repeatedly grants a lease and keeps it alive for a random time.

    Args:
        caller: Sends and records the requests.
        number: The client's number, which makes its lease IDs unique.
        machines: The candidate machines; the client switches when a keepalive fails.
    """

    def __init__(self, caller: Caller, number: int, machines: Sequence[Machine]) -> None:
        self._caller = caller
        self._random = caller.world.random(f"keeper {caller.name}")
        self._client_number = number
        self._machines = machines
        self._granted_lease_count = 0
        self._is_stopped = False

    def run(self) -> Deferred[None]:
        """Start the workload; the Deferred fires once it finishes after `stop`."""
        return Deferred.fromCoroutine(self._run_workload())

    def stop(self) -> None:
        """Stop granting and renewing leases."""
        self._is_stopped = True

    async def _run_workload(self) -> None:
        while not self._is_stopped:
            await self._caller.pause(self._random.uniform(0.0, 1.0))
            self._granted_lease_count += 1
            await self._grant_and_keep_alive(self._client_number << 32 | self._granted_lease_count)

    async def _grant_and_keep_alive(self, lease: int) -> None:
        random, caller = self._random, self._caller
        machine = random.choice(self._machines)
        ttl = random.choice((2, 3, 5))
        granted = await caller.ask(machine, LeaseGrantRequest(ID=lease, TTL=ttl))
        if not isinstance(granted, LeaseGrantResponse):
            return
        await caller.ask(
            machine, PutRequest(key=b"kept/%d" % self._client_number, value=b"%x" % lease, lease=lease)
        )
        until = caller.world.clock.seconds() + random.uniform(2.0, 15.0)
        while caller.world.clock.seconds() < until and not self._is_stopped:
            await caller.pause(random.uniform(0.2, 0.5) * granted.TTL)
            renewal = await caller.ask(machine, LeaseKeepAliveRequest(ID=lease), ttl / 2)
            if not isinstance(renewal, LeaseKeepAliveResponse):
                machine = random.choice(self._machines)
            elif renewal.TTL <= 0:
                return
        if random.random() < 0.5:
            await caller.ask(machine, LeaseRevokeRequest(ID=lease))
