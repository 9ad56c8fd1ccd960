"""Simulated clients that renew leases in bursts, and right after a revocation."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from twistedetcd.errors import Code, TooManyRequestsError
from twistedetcd.pb.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseRevokeRequest,
    LeaseRevokeResponse,
)
from twistedetcd.testing.simulation.caller import Caller

if TYPE_CHECKING:
    from twistedetcd.testing.simulation.machine import Machine

KEEP_ALIVE_METHOD_PATH = "/etcdserverpb.Lease/LeaseKeepAlive"
RENEWALS_PER_BURST = 1200
BURST_SECONDS = 10.0
"""How long a client waits for the responses to a burst."""
RENEWAL_BURST_PROBABILITY = 0.03
"""The share of revoked leases after which a burst follows."""


class LeaseRenewer:
    """
    A client that revokes a lease through one member and at once renews it through another.

    Now and then it sends a burst of renewals on one stream, as etcd's Go client does after an outage.

    Args:
        caller: Sends and records the requests.
        number: The client's number, which makes its lease IDs unique.
        machines: The machines to send requests to.

    Attributes:
        burst_count: How many bursts were completely answered.
    """

    def __init__(self, caller: Caller, number: int, machines: Sequence[Machine]) -> None:
        self._caller = caller
        self._random = caller.world.random(f"renewer {caller.name}")
        self._last_lease_id = number << 32
        self._machines = machines
        self._is_stopped = False
        self.burst_count = 0

    def run(self) -> Deferred[None]:
        """Start the workload; the Deferred fires once it finishes after `stop`."""
        return Deferred.fromCoroutine(self._run_workload())

    def stop(self) -> None:
        """Stop after the current lease."""
        self._is_stopped = True

    async def _run_workload(self) -> None:
        random, caller, machines = self._random, self._caller, self._machines
        while not self._is_stopped:
            await caller.pause(random.uniform(0.0, 1.0))
            self._last_lease_id += 1
            lease = self._last_lease_id
            granted = await caller.ask(random.choice(machines), LeaseGrantRequest(ID=lease, TTL=10))
            if not isinstance(granted, LeaseGrantResponse):
                continue
            await caller.ask(random.choice(machines), LeaseKeepAliveRequest(ID=lease))
            await caller.pause(random.uniform(0.0, 1.0))
            revoked = await caller.ask(random.choice(machines), LeaseRevokeRequest(ID=lease))
            await caller.pause(0.0001)  # the checker orders calls only by different times
            await caller.ask(random.choice(machines), LeaseKeepAliveRequest(ID=lease))
            if isinstance(revoked, LeaseRevokeResponse) and random.random() < RENEWAL_BURST_PROBABILITY:
                self._send_renewal_burst(random.choice(machines), lease)

    def _send_renewal_burst(self, machine: Machine, revoked: int) -> None:
        """Renew a revoked lease and many that never existed: the history does not record a burst."""
        world, name = self._caller.world, self._caller.name
        leases = [*range(-RENEWALS_PER_BURST, 0), revoked]
        expected = iter(leases)

        def on_renewal_response(message: bytes) -> None:
            response, lease = LeaseKeepAliveResponse.FromString(message), next(expected, None)
            if (lease, 0) != (response.ID, response.TTL):
                world.problem(name, f"a burst's renewal of lease {lease} got {response.ID}, {response.TTL}")

        def on_stream_ended(code: Code, text: str) -> None:
            if text == TooManyRequestsError.message:
                world.problem(name, "a burst of renewals was refused for load")
            elif code is Code.OK and next(expected, None) is not None:
                world.problem(name, "a burst of renewals ended without all its responses")
            self.burst_count += code is Code.OK

        call = self._caller.call(on_renewal_response, on_stream_ended)
        call.begin(machine, KEEP_ALIVE_METHOD_PATH, None)
        call.send_batch([LeaseKeepAliveRequest(ID=lease).SerializeToString() for lease in leases])
        call.half_close()
        world.clock.callLater(BURST_SECONDS, call.cancel)
