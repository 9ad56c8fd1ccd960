"""Clients that give up their writes after a moment, and never repeat them."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import count

from google.protobuf.message import Message
from twisted.internet.defer import Deferred

from twistedetcd.pb.queues import candidate_key, create_revision_equals, delete_candidate_request
from twistedetcd.pb.rpc_pb2 import LeaseGrantRequest, PutRequest, RequestOp, TxnRequest
from twistedetcd.pb.v3election_pb2 import (
    CampaignRequest,
    CampaignResponse,
    LeaderKey,
    ProclaimRequest,
    ResignRequest,
)
from twistedetcd.pb.v3lock_pb2 import LockRequest, UnlockRequest
from twistedetcd.testing.checks import Operation, Refused, Unknown
from twistedetcd.testing.simulation.caller import Caller, CallOutcome, Record
from twistedetcd.testing.simulation.machine import Machine

KEY_PREFIX = b"impatient/"
"""No two calls write the same value to a key with this prefix, so a log entry identifies its call."""
TIMEOUT_SECONDS = (0.1, 0.3)
MEAN_PAUSE_SECONDS = 0.3
LEASE_TTL_SECONDS = 5
"""Outlasts one round of calls."""


class ImpatientClient:
    """
    Makes each kind of write in turn, on random members.

    It continues whatever the outcome, so that every kind of write meets every fault.

    Args:
        caller: Sends the requests. This client takes over the recording of its calls.
        number: The client's number, which makes its lease IDs unique.
        machines: The machines to send requests to.
    """

    def __init__(self, caller: Caller, number: int, machines: Sequence[Machine]) -> None:
        self._caller, self._machines = caller, machines
        self._history, caller.record = caller.record, Record()
        self._random = caller.world.random(f"client {caller.name}")
        self._lease_ids = count(number << 32 | 1)
        self._is_stopped = False

    def run(self) -> Deferred[None]:
        """Start the workload; the Deferred fires once it finishes after `stop`."""
        return Deferred.fromCoroutine(self._run_rounds())

    def stop(self) -> None:
        """Stop after the current call."""
        self._is_stopped = True

    async def _run_rounds(self) -> None:
        while not self._is_stopped:
            lease = next(self._lease_ids)
            name = KEY_PREFIX + b"%x" % lease
            lock, election = name + b"-lock", name + b"-election"
            await self._ask(LeaseGrantRequest(ID=lease, TTL=LEASE_TTL_SECONDS))
            await self._ask(PutRequest(key=name, lease=lease))
            await self._ask(LockRequest(name=lock, lease=lease))
            await self._ask(UnlockRequest(key=candidate_key(lock, lease)))
            won = await self._ask(CampaignRequest(name=election, lease=lease, value=b"first"))
            # No key is created at revision 1, so the last two writes then change nothing.
            revision = won.leader.rev if isinstance(won, CampaignResponse) else 1
            leader = LeaderKey(name=election, key=candidate_key(election, lease), rev=revision, lease=lease)
            await self._ask(ProclaimRequest(leader=leader, value=b"second"))
            await self._ask(ResignRequest(leader=leader))

    async def _ask(self, request: Message) -> CallOutcome | None:
        await self._caller.pause(self._random.expovariate(1 / MEAN_PAUSE_SECONDS))
        if self._is_stopped:
            return None
        machine = self._random.choice(self._machines)
        outcome = await self._caller.ask(machine, request, self._random.uniform(*TIMEOUT_SECONDS))
        self._history.operations += _as_kv_operations(self._caller.record.operations)
        self._caller.record.operations.clear()
        return outcome


def election_write(request: Message) -> TxnRequest | None:
    """Return the write of an election's call, or ``None`` for any other request."""
    match request:
        case CampaignRequest():
            key, revision, lease = candidate_key(request.name, request.lease), 0, request.lease
        case ProclaimRequest(leader=leader):
            key, revision, lease = leader.key, leader.rev, leader.lease
        case ResignRequest(leader=leader):
            return delete_candidate_request(leader.key, leader.rev)
        case _:
            return None
    put = RequestOp(request_put=PutRequest(key=key, value=request.value, lease=lease))
    return TxnRequest(compare=[create_revision_equals(key, revision)], success=[put])


def _as_kv_operations(operations: Sequence[Operation]) -> Iterator[Operation]:
    """Replace the calls of elections, which the checker does not know, with the writes that they may make."""
    for operation in operations:
        if (write := election_write(operation.request)) is None:
            yield operation
        elif not isinstance(operation.outcome, Refused):
            yield replace(operation, request=write, outcome=Unknown(f"the write of {operation.kind}"))
