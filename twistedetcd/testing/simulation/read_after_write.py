"""A client that looks for each of its writes on every other member, as soon as the write is acknowledged."""

from collections import deque
from collections.abc import Coroutine, Sequence
from itertools import count
from typing import Any

from google.protobuf.message import Message
from twisted.internet.defer import Deferred

from twistedetcd.pb.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseKeepAliveRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from twistedetcd.testing.checks import Refused, Unknown
from twistedetcd.testing.simulation.caller import Caller
from twistedetcd.testing.simulation.cluster import Cluster
from twistedetcd.testing.simulation.machine import Machine

KEY = b"0"
"""Sorts before the other clients' keys, so that few of their watches and ranges include it."""
ROUND_INTERVAL_SECONDS = 0.1
"""Several rounds fit into the shortest delay of a fault."""
CALM_ROUND_PROBABILITY = 0.1
"""
While all members have applied what any had applied a round earlier, a stale read is unlikely, so only this
share of the rounds run, to save CPU time. While a member is behind, all rounds run. That costs little in
total, because the other clients then wait for that member, and make fewer calls.
"""
FOREMOST_MEMBER_PROBABILITY = 0.9
"""The share of writes that go to the member that has applied the most, and so acknowledges them first."""
REVOCATION_PROBABILITY = 0.25
"""The share of writes that revoke a lease."""
SPARE_LEASE_COUNT = 3
"""Leases are granted ahead, because a member that has never heard of one cannot wrongly renew it."""
LEASE_TTL_SECONDS = 60
ORDERING_PAUSE_SECONDS = 1e-6
"""The checker orders calls only by different times."""


class ReadAfterWriteClient:
    """
    Writes on one member, and then at once reads on all others, even if they are cut off or paused.

    A round does not wait for the previous one, so a silent member does not slow this client down.

    Args:
        cluster: The cluster.
        caller: Sends and records the requests.
        number: The client's number, which makes its lease IDs unique.
    """

    def __init__(self, cluster: Cluster, caller: Caller, number: int) -> None:
        self._cluster, self._caller = cluster, caller
        self._random = cluster.world.random(f"client {caller.name}")
        self._unique_numbers = count(number << 32 | 1)
        self._spare_leases: deque[int] = deque()
        self._highest_applied_index = 0
        """Among the serving members, at the previous round."""
        self._is_granting = self._is_stopped = False

    def start(self) -> None:
        """Begin a round now, and repeatedly until `stop`."""
        if self._is_stopped:
            return
        world = self._cluster.world
        world.clock.callLater(self._random.uniform(0.5, 1.5) * ROUND_INTERVAL_SECONDS, self.start)
        applied = [machine.applied_index for machine in self._cluster.machines if machine.is_serving]
        is_any_behind = any(index < self._highest_applied_index for index in applied)
        self._highest_applied_index = max(applied, default=0)
        if (leader := self._cluster.leader()) is None:
            return
        if is_any_behind or self._random.random() < CALM_ROUND_PROBABILITY:
            self._run_in_background(self._run_round(leader))
        if len(self._spare_leases) < SPARE_LEASE_COUNT and not self._is_granting:
            self._run_in_background(self._grant_spare_lease(leader))

    def stop(self) -> None:
        """Begin no further round."""
        self._is_stopped = True

    def _run_in_background(self, work: Coroutine[Any, Any, None]) -> None:
        Deferred.fromCoroutine(work).addErrback(
            lambda failure: self._cluster.world.problem(self._caller.name, failure.getTraceback())
        )

    async def _run_round(self, leader: Machine) -> None:
        random, machines = self._random, self._cluster.machines
        serving = (machine for machine in machines if machine.is_serving)
        foremost = max(serving, key=lambda machine: (machine.applied_index, machine is leader))
        writer = foremost if random.random() < FOREMOST_MEMBER_PROBABILITY else random.choice(machines)
        write, reads = self._choose_write_and_reads()
        if isinstance(await self._caller.ask(writer, write), Refused | Unknown):
            return
        await self._caller.pause(ORDERING_PAUSE_SECONDS)
        for machine in machines:
            if machine is not writer:
                for read in reads:
                    self._caller.ask(machine, read)

    def _choose_write_and_reads(self) -> tuple[Message, Sequence[Message]]:
        """Return a write, and the requests that must see its effect."""
        get = RangeRequest(key=KEY)
        read = self._random.choice((get, TxnRequest(success=[RequestOp(request_range=get)])))
        if self._spare_leases and self._random.random() < REVOCATION_PROBABILITY:
            lease = self._spare_leases.popleft()
            # The read cannot see a revocation, but it must see all that other clients have seen by then.
            reads = [read, LeaseKeepAliveRequest(ID=lease), LeaseTimeToLiveRequest(ID=lease)]
            return LeaseRevokeRequest(ID=lease), reads
        return PutRequest(key=KEY, value=b"%x" % next(self._unique_numbers)), [read]

    async def _grant_spare_lease(self, leader: Machine) -> None:
        self._is_granting = True
        request = LeaseGrantRequest(ID=next(self._unique_numbers), TTL=LEASE_TTL_SECONDS)
        granted = await self._caller.ask(leader, request)
        self._is_granting = False
        if isinstance(granted, LeaseGrantResponse):
            self._spare_leases.append(granted.ID)
