"""One drill: load on the leader and a follower, a disturbance, and the check of every call's outcome."""

from collections import Counter
from collections.abc import Callable
from typing import Any

from google.protobuf.message import Message

from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.testing.checks import Refused, Unknown
from twistedetcd.testing.simulation.caller import Caller, CallOutcome
from twistedetcd.testing.simulation.cluster import Cluster
from twistedetcd.testing.simulation.drills.load import (
    END_OF_WATCH_KEY,
    LEASE_TTL_SECONDS,
    DrillCall,
    MemberLoad,
)
from twistedetcd.testing.simulation.machine import Machine

WAIT_SECONDS_MAX = 60.0
"""Only a hang takes this long."""
LEAD_IN_SECONDS = (0.05, 1.5)
"""The disturbance begins in this range, while the bursts still wait."""
AFTERMATH_SECONDS = 2.0
"""How long new calls begin after the disturbance."""


class DrillError(Exception):
    """The cluster has failed in a way that ends the simulation."""


class Operator:
    """Makes root's calls, all of which must succeed."""

    def __init__(self, cluster: Cluster, caller: Caller) -> None:
        self.cluster = cluster
        self.caller = caller

    def wait_until(self, condition: Callable[[], object], what: str) -> None:
        """Advance the clock until the condition holds, or raise `DrillError`."""
        if not self.cluster.wait_until(lambda: bool(condition()), WAIT_SECONDS_MAX):
            raise DrillError(f"timed out waiting for {what}")

    def ask(self, request: Message, machine: Machine | None = None) -> Any:
        """Return the response of a member, by default the leader, or raise `DrillError`."""
        outcomes: list[CallOutcome] = []
        self.caller.ask(machine or self.leader, request, WAIT_SECONDS_MAX).addCallback(outcomes.append)
        self.wait_until(lambda: outcomes, type(request).__name__)
        if isinstance(outcomes[0], Refused | Unknown):
            raise DrillError(f"{type(request).__name__} failed: {outcomes[0]}")
        return outcomes[0]

    def log_in(self) -> None:
        """Get a new token, because a member that has restarted may not know the old one."""
        login = self.caller.log_in(self.leader)
        self.wait_until(lambda: login.called, "a login")

    @property
    def leader(self) -> Machine:
        """The leader's machine."""
        leader = self.cluster.leader()
        if leader is None:
            raise DrillError("the cluster has lost its leader without a cause")
        return leader


class Drill:
    """
    The loads of one drill, on a healthy cluster.

    Attributes:
        leader: The load on the member that leads when the drill begins.
        follower: The load on one of the others.
    """

    def __init__(self, operator: Operator, number: int) -> None:
        self.operator = operator
        self.cluster = operator.cluster
        self.world = operator.cluster.world
        self.random = self.world.random(f"drill {number}")
        self.number = number
        self._prefix = b"%d/" % number
        followers = [machine for machine in self.cluster.machines if machine is not operator.leader]
        self.leader = self._new_load(operator.leader)
        self.follower = self._new_load(self.random.choice(followers))
        self.loads = self.leader, self.follower

    def _new_load(self, machine: Machine) -> MemberLoad:
        lease = self.operator.ask(pb.LeaseGrantRequest(TTL=LEASE_TTL_SECONDS), machine).ID
        return MemberLoad(machine, self.operator.caller, self._prefix, lease)

    def run(self, name: str, disturb: Callable[[Drill], None]) -> Counter[str]:
        """Run the drill, report what it finds as problems of the world, and return its statistics."""
        for load in self.loads:
            load.start()
        self.world.clock.advance(self.random.uniform(*LEAD_IN_SECONDS))
        waiting_count = sum(load.member.writes.window.waiting_count for load in self.loads)
        self.world.note("", f"{name}, while {waiting_count} writes wait")
        disturb(self)
        self.world.clock.advance(AFTERMATH_SECONDS)
        self._finish_loads()
        for load in self.loads:
            self._check_failures(name, load)
        calls = [call for load in self.loads for call in load.calls]
        self._check_store(name, calls)
        return Counter(
            drills=1, calls=len(calls), waiting=waiting_count, failed=sum(bool(call.error) for call in calls)
        )

    def _finish_loads(self) -> None:
        operator, running = self.operator, list(self.loads)
        for load in running:
            load.stop()
        operator.wait_until(self.cluster.recovered, "all members to serve")
        operator.log_in()
        operator.ask(pb.PutRequest(key=self._prefix + END_OF_WATCH_KEY))
        while running:
            operator.wait_until(lambda: any(not load.calls_in_flight for load in running), "the last calls")
            for load in [load for load in running if not load.calls_in_flight]:
                # A failed call may hold the lock for which the other load waits.
                operator.ask(pb.LeaseRevokeRequest(ID=load.lease))
                running.remove(load)

    def _check_failures(self, name: str, load: MemberLoad) -> None:
        needless = [call for call in load.calls if call.error and not call.is_reached]
        if needless:
            first = needless[0]
            self.world.problem(
                load.machine.name,
                f"{name} failed {len(needless)} calls that it did not reach, first that of the "
                f"{first.client} at {first.began_at:.3f}: {first.error}",
            )
        if load.machine.process is load.process:
            window = load.member.writes.window
            self.operator.wait_until(lambda: window.proposed_bytes == 0, "an empty write window")

    def _check_store(self, name: str, calls: list[DrillCall]) -> None:
        everything = pb.RangeRequest(key=self._prefix, range_end=self._prefix + b"\xff", keys_only=True)
        versions = {record.key: record.version for record in self.operator.ask(everything).kvs}
        for call in calls:
            if isinstance(call.request, pb.PutRequest):
                count = versions.get(call.request.key, 0)
                if count > 1 or not (count or call.error):
                    self.world.problem("", f"after {name}, {call.request.key!r} was written {count} times")
