"""Compares each leader's lease deadlines with what the holders were promised."""

from collections import Counter
from functools import partial
from math import inf
from typing import NamedTuple

from twistedetcd.server.member import EtcdServer
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.run import CLOCK_DRIFT_MAX
from twistedetcd.testing.simulation.world import World

CHECK_INTERVAL_SECONDS = 0.05
"""Shorter than most terms, so that a wrong deadline is seen before a renewal or the next leader hides it."""


class _Promise(NamedTuple):
    until: float
    source: str


class PromiseMonitor:
    """
    Reports a deadline that is too early, without waiting for the lease to expire.

    Only the leader of the latest term is checked.  An earlier one misses renewals, but cannot revoke a lease.
    """

    def __init__(self, world: World, counts: Counter[str]) -> None:
        self._world = world
        self._counts = counts
        self._promise_by_lease: dict[int, _Promise] = {}
        self._leader: MemberProcess | None = None
        self._term = 0
        world.on_assembled.append(self._observe_elections)
        self._check_periodically()

    def promise(self, lease_id: int, called_at: float, ttl_seconds: int, source: str) -> None:
        """Record the TTL in a response.  It counts from the call, on a clock that may run fast."""
        self._counts["promises"] += 1
        until = called_at + ttl_seconds / (1 + CLOCK_DRIFT_MAX)
        if until > self.promised_until(lease_id):
            self._promise_by_lease[lease_id] = _Promise(until, f"{source} at {called_at:.3f}")

    def promised_until(self, lease_id: int) -> float:
        """Return the simulated time before which a lease may not expire."""
        promise = self._promise_by_lease.get(lease_id)
        return -inf if promise is None else promise.until

    def release(self, lease_id: int) -> None:
        """Forget the promise for a lease that its holder is about to revoke."""
        self._promise_by_lease.pop(lease_id, None)

    def _observe_elections(self, process: MemberProcess) -> None:
        assert process.assembly is not None, "the member must be initialized"
        member = process.assembly.member
        member.node.on_become_leader.append(partial(self._note_leader, process, member))

    def _note_leader(self, process: MemberProcess, member: EtcdServer) -> None:
        if member.node.is_leader and member.node.raft.term > self._term:
            self._leader = process
            self._term = member.node.raft.term

    def _check_periodically(self) -> None:
        self._world.clock.callLater(CHECK_INTERVAL_SECONDS, self._check_periodically)
        process = self._leader
        if process is None or process.assembly is None or process.has_exited:
            return
        member = process.assembly.member
        # A follower may have acknowledged a grant that the leader has not applied yet.
        if member.leases.is_leader and member.apply_loop.index >= member.node.raft.committed:
            self._check(process, member)

    def _check(self, process: MemberProcess, member: EtcdServer) -> None:
        now = self._world.clock.seconds()
        seconds_by_lease = member.leases.lessor.seconds_by_lease(member.clock.seconds())
        for lease_id, promise in list(self._promise_by_lease.items()):
            deadline = now + max(0.0, seconds_by_lease.get(lease_id, 0.0)) / process.machine.clock_rate
            if deadline < promise.until:
                self.release(lease_id)
                self._world.problem(
                    process.machine.name,
                    f"lets lease {lease_id:x} expire at {deadline:.3f} in term {self._term}, "
                    f"but {promise.source} promised it until {promise.until:.3f}",
                )
