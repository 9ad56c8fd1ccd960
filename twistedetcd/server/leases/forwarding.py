"""
A follower's queue of lease renewals for the leader.

Load delays a renewal but never refuses it. The queue holds one entry per lease, and each keep-alive stream
adds a bounded number, so memory stays bounded.
"""

import struct
from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Protocol

from twisted.python.failure import Failure

from twistedetcd.errors import (
    BadAnswerError,
    Code,
    EtcdError,
    NoLeaderError,
    TimeoutError,
    TooManyRequestsError,
)
from twistedetcd.lease.lessor import Lessor
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.types import NO_MEMBER
from twistedetcd.server.messaging.peer_rpcs import RENEW_BATCH_RPC, RENEW_RPC, PeerRPCKind
from twistedetcd.server.messaging.peers import Peers

RENEW_INDIVIDUALLY_TTL = -1
"""The TTL in a `RENEW_BATCH_RPC` response for a lease that would delay others, and so needs `RENEW_RPC`."""

LEASES_PER_BATCH_MAX = 1000
BATCH_RPCS_IN_FLIGHT_MAX = 4
SINGLE_RENEW_RPCS_MAX = 64  # an etcd leader needs a connection for each RPC in flight


class RenewalWaiter(Protocol):
    """Receives the outcome of a lease renewal through exactly one method call."""

    def renewed(self, ttl_seconds: int) -> None:
        """Receive the renewed lease's TTL, or 0 if the lease does not exist."""

    def fail(self, code: Code, message: str) -> None:
        """Receive the error that prevented the renewal."""


def encode_int64s(numbers: Sequence[int]) -> bytes:
    """Encode the lease IDs or TTLs of a renewal RPC."""
    return struct.pack(f">{len(numbers)}q", *numbers)


def decode_int64s(body: bytes) -> Sequence[int]:
    """Decode the lease IDs or TTLs of a renewal RPC; raise `BadAnswerError` if the length is invalid."""
    if len(body) % 8:
        raise BadAnswerError
    return struct.unpack(f">{len(body) // 8}q", body)


@dataclass(slots=True)
class _PendingRenewals:
    """
    The renewals of one lease. A request that is sent after they all arrived serves them all.

    Attributes:
        last_deadline: Until when the lease stays in the queue, even if all its renewals are abandoned.
        renewals: The deadline of each renewal.
    """

    last_deadline: float
    renewals: dict[RenewalWaiter, float]

    def fail(self, error: EtcdError, until: float = inf) -> None:
        """Fail the renewals with a deadline up to ``until``."""
        overdue = [renewal for renewal, deadline in self.renewals.items() if deadline <= until]
        for renewal in overdue:
            del self.renewals[renewal]
        for renewal in overdue:
            renewal.fail(error.code, error.message)


@dataclass(slots=True)
class _RenewalRPCQueue:
    """The queue for one kind of peer RPC."""

    kind: PeerRPCKind
    leases_per_rpc: int
    rpcs_in_flight_max: int
    rpcs_in_flight: int = 0
    is_backing_off: bool = False
    """Set when an RPC fails.  The queue then sends nothing until the next ``expire_overdue_requests``."""
    renewals_by_lease: OrderedDict[int, _PendingRenewals] = field(default_factory=OrderedDict)


class RenewalForwarder:
    """
    Sends renewals to the leader in order of arrival: in batches if it supports them, otherwise one by one.

    Args:
        now: Returns the monotonic time.
        peers: Carries the peer RPCs.
        raft: Tells the current leader and term.
        lessor: The leases that this member knows.
        timeout_seconds: How long a renewal waits for a leader that does not respond.
    """

    def __init__(
        self,
        now: Callable[[], float],
        peers: Peers,
        raft: RawNode,
        lessor: Lessor,
        timeout_seconds: float,
    ) -> None:
        self._now = now
        self._peers = peers
        self._raft = raft
        self._lessor = lessor
        self._timeout_seconds = timeout_seconds
        self._batch_renewal_queue = _RenewalRPCQueue(
            RENEW_BATCH_RPC, LEASES_PER_BATCH_MAX, BATCH_RPCS_IN_FLIGHT_MAX
        )
        self._single_renewal_queue = _RenewalRPCQueue(RENEW_RPC, 1, SINGLE_RENEW_RPCS_MAX)
        self._term_without_batch_support = 0
        """The last term whose leader did not support batches."""
        self._last_leader_response_at = -inf
        self._is_draining_queues = False
        self._error_after_stop: EtcdError | None = None

    def forward(self, lease_id: int, renewal: RenewalWaiter, began_at: float) -> None:
        """Queue a renewal for the leader. Its timeout counts from ``began_at``."""
        deadline = began_at + self._timeout_seconds
        waiters = _PendingRenewals(deadline, {renewal: deadline})
        self._enqueue_renewals(self._batch_renewal_queue, lease_id, waiters)
        self._send_queued_renewals()

    def abandon_renewal(self, lease_id: int, renewal: RenewalWaiter) -> None:
        """
        Forget a renewal whose client has gone.

        A lease that exists keeps its position in the queue.  Otherwise a client that cancels and retries
        quickly would go to the back each time, and its lease would never be renewed.
        """
        for rpc_queue in (self._batch_renewal_queue, self._single_renewal_queue):
            waiters = rpc_queue.renewals_by_lease.get(lease_id)
            if waiters is not None:
                waiters.renewals.pop(renewal, None)
                if not waiters.renewals and lease_id not in self._lessor:
                    del rpc_queue.renewals_by_lease[lease_id]

    def expire_overdue_requests(self, now: float) -> None:
        """Retry after failures, and time out the queued renewals if no leader has responded for too long."""
        if now - self._last_leader_response_at >= self._timeout_seconds:
            self._fail_overdue_renewals(
                now, NoLeaderError() if self._raft.lead == NO_MEMBER else TimeoutError()
            )
        self._batch_renewal_queue.is_backing_off = self._single_renewal_queue.is_backing_off = False
        self._send_queued_renewals()

    def stop(self, error: EtcdError) -> None:
        """Fail the queued renewals and all later ones."""
        self._error_after_stop = error
        self._fail_overdue_renewals(inf, error)

    def _fail_overdue_renewals(self, until: float, error: EtcdError) -> None:
        queued: list[_PendingRenewals] = []
        for rpc_queue in (self._batch_renewal_queue, self._single_renewal_queue):
            for lease_id, waiters in list(rpc_queue.renewals_by_lease.items()):
                queued.append(waiters)
                if waiters.last_deadline <= until:
                    del rpc_queue.renewals_by_lease[lease_id]
        for waiters in queued:
            waiters.fail(error, until)

    def _enqueue_renewals(
        self, rpc_queue: _RenewalRPCQueue, lease_id: int, waiters: _PendingRenewals
    ) -> None:
        if self._error_after_stop is not None:
            waiters.fail(self._error_after_stop)
            return
        if self._term_without_batch_support == self._raft.term:
            rpc_queue = self._single_renewal_queue
        queued = rpc_queue.renewals_by_lease.setdefault(lease_id, waiters)
        if queued is not waiters:
            queued.last_deadline = max(queued.last_deadline, waiters.last_deadline)
            queued.renewals.update(waiters.renewals)

    def _send_queued_renewals(self) -> None:
        if self._is_draining_queues:
            return  # reentered by an RPC that completed synchronously
        self._is_draining_queues = True
        try:
            for rpc_queue in (self._batch_renewal_queue, self._single_renewal_queue):
                while rpc_queue.renewals_by_lease and rpc_queue.rpcs_in_flight < rpc_queue.rpcs_in_flight_max:
                    if rpc_queue.is_backing_off or self._raft.lead == NO_MEMBER:
                        break
                    self._send_next_rpc(rpc_queue)
        finally:
            self._is_draining_queues = False

    def _send_next_rpc(self, rpc_queue: _RenewalRPCQueue) -> None:
        count = min(len(rpc_queue.renewals_by_lease), rpc_queue.leases_per_rpc)
        sent = dict([rpc_queue.renewals_by_lease.popitem(last=False) for _ in range(count)])
        rpc_queue.rpcs_in_flight += 1
        arguments = (rpc_queue, sent, self._raft.term)
        response = self._peers.rpc.ask(self._raft.lead, rpc_queue.kind, encode_int64s(list(sent)))
        response.addCallback(_decode_ttls, rpc_queue.kind, count)
        response.addCallbacks(
            self._on_renewal_response, self._on_rpc_failure, arguments, errbackArgs=arguments
        )

    def _on_renewal_response(
        self, ttls: Sequence[int], rpc_queue: _RenewalRPCQueue, sent: dict[int, _PendingRenewals], term: int
    ) -> None:
        self._last_leader_response_at = self._now()
        for (lease_id, waiters), ttl in zip(sent.items(), ttls, strict=True):
            if ttl == RENEW_INDIVIDUALLY_TTL:
                self._enqueue_renewals(self._single_renewal_queue, lease_id, waiters)
            else:
                for renewal in waiters.renewals:
                    renewal.renewed(ttl)
        # Free the slot only now.  The callbacks above may queue further renewals, which then share one batch.
        rpc_queue.rpcs_in_flight -= 1
        self._send_queued_renewals()

    def _on_rpc_failure(
        self, failure: Failure, rpc_queue: _RenewalRPCQueue, sent: dict[int, _PendingRenewals], term: int
    ) -> None:
        rpc_queue.rpcs_in_flight -= 1
        error = failure.value
        if not isinstance(error, EtcdError):
            failure.raiseException()
        now = self._now()
        is_unsupported = rpc_queue is self._batch_renewal_queue and error.code is Code.UNIMPLEMENTED
        is_overloaded = error.message == TooManyRequestsError.message
        if is_unsupported:
            self._term_without_batch_support = term
        else:
            rpc_queue.is_backing_off = True
        if is_overloaded:
            self._last_leader_response_at = now
        for lease_id, waiters in sent.items():
            if not (is_unsupported or is_overloaded):
                until = now if rpc_queue.kind.repeat.allows(error) else inf
                waiters.fail(error, until)
                if waiters.last_deadline <= until:
                    continue
            self._enqueue_renewals(rpc_queue, lease_id, waiters)
        self._send_queued_renewals()


def _decode_ttls(response: bytes, kind: PeerRPCKind, count: int) -> Sequence[int]:
    ttls = decode_int64s(response)
    if len(ttls) != count or min(ttls) < (RENEW_INDIVIDUALLY_TTL if kind == RENEW_BATCH_RPC else 0):
        raise BadAnswerError
    return ttls
