"""Runs the transfers and the holders on a simulated cluster, beside a few ordinary faults."""

from collections import Counter
from collections.abc import Sequence
from unittest.mock import patch

from twisted.internet.defer import Deferred
from twisted.logger import globalLogPublisher

from twistedetcd.member_data import disk
from twistedetcd.server.leases import hand_over
from twistedetcd.server.member import EtcdServer
from twistedetcd.server.messaging.peer_rpcs import LEASE_DEADLINES_RPC
from twistedetcd.testing.simulation.caller import Caller, Record
from twistedetcd.testing.simulation.calls import NetworkConditions
from twistedetcd.testing.simulation.cluster import Cluster, founding_configs
from twistedetcd.testing.simulation.flags import MEMBER_FLAG_CHOICES, choose_flags
from twistedetcd.testing.simulation.geography import GEOGRAPHIES, place_machines
from twistedetcd.testing.simulation.hand_overs.holders import TTL_CHOICES_SECONDS, LateHolder
from twistedetcd.testing.simulation.hand_overs.promises import PromiseMonitor
from twistedetcd.testing.simulation.hand_overs.transfers import TransferNemesis
from twistedetcd.testing.simulation.nemesis import FAULT_KINDS, Nemesis
from twistedetcd.testing.simulation.operator import MembershipOperator
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.run import (
    CLUSTER_START_TIMEOUT_SECONDS,
    RECOVERY_TIMEOUT_SECONDS,
    LogObserver,
    SimulationResult,
)
from twistedetcd.testing.simulation.world import World

FLOOR_SECONDS = 1.0
"""Replaces the minute that a successor leaves each lease, so that a lease of a few seconds is long."""
CHECKPOINT_SECONDS = 2.0
"""Replaces the five minutes between two checkpoints, in the seeds that have them."""
HOLDER_COUNT = 12
FAULT_KIND_COUNTS = (0, 1, 1, 2)
"""The choices for the number of ordinary kinds of fault.  With more, few changes of leader would be clean."""
OLDER_PROCESS_PROBABILITIES = (0.0, 0.0, 0.4)
"""The choices for the share of member processes that behave as 0.18.0.  A restart may upgrade a member."""
EXPIRY_TIMEOUT_SECONDS = 3 * max(TTL_CHOICES_SECONDS)
"""After the faults, a last call and a last change of leader can each give a lease its full TTL."""


class HandOverSimulation:
    """
    A cluster whose leader changes about once a second.

    Args:
        seed: Determines the entire run.
        members: How many members.
        kinds: The ordinary faults, of which the seed picks a few.
        transcript: Whether to record an event log.
    """

    def __init__(
        self, seed: int, members: int = 3, kinds: Sequence[str] = tuple(FAULT_KINDS), transcript: bool = False
    ) -> None:
        self.world = world = World(seed, transcript)
        self._random = random = world.random("hand-overs")
        self._counts = Counter[str]()
        flags = choose_flags(random, MEMBER_FLAG_CHOICES)
        world.note("", " ".join(flags))
        place_machines(world, random.choice(list(GEOGRAPHIES.values())))
        self._older_probability = random.choice(OLDER_PROCESS_PROBABILITIES)
        world.on_assembled.append(self._prepare_process)
        self._cluster = Cluster(world, founding_configs(members, *flags), flags)
        self._promises = PromiseMonitor(world, self._counts)
        self._client_network = NetworkConditions()
        self._operator = MembershipOperator(self._new_caller("op", NetworkConditions()), self._cluster)
        chosen_kinds = random.sample(kinds, min(len(kinds), random.choice(FAULT_KIND_COUNTS)))
        self._nemesis = Nemesis(self._cluster, chosen_kinds, self._client_network, self._operator)

    def run(self, seconds: float) -> SimulationResult:
        """Change the leader for some simulated seconds, and then wait for all leases to expire."""
        world = self.world
        observer = LogObserver(world, self._counts)
        globalLogPublisher.addObserver(observer)
        try:
            with (
                patch.object(hand_over, "RECONNECT_SECONDS", FLOOR_SECONDS),
                patch.object(hand_over, "LEASES_PER_RPC", self._random.choice((5, 2000))),
                patch.object(disk, "LEASE_CHECKPOINT_SECONDS", CHECKPOINT_SECONDS),
            ):
                self._run(seconds)
        finally:
            globalLogPublisher.removeObserver(observer)
        self._counts["term"] = self._cluster.term
        self._counts["faults"] = self._nemesis.injected_faults.total()
        return SimulationResult(world.seed, world.problems, [], self._counts, world.transcript)

    def _run(self, seconds: float) -> None:
        world, cluster = self.world, self._cluster
        cluster.start()
        if not cluster.wait_until(cluster.recovered, CLUSTER_START_TIMEOUT_SECONDS):
            world.problem("", f"the cluster did not start: {cluster.machines}")
            return
        until = world.clock.seconds() + seconds
        for number in range(1, HOLDER_COUNT + 1):
            caller = self._new_caller(f"h{number}", self._client_network)
            holder = LateHolder(caller, number, cluster.machines, self._promises)
            holding = Deferred.fromCoroutine(holder.run(until))
            holding.addErrback(lambda failure: world.problem("", failure.getTraceback()))
        TransferNemesis(cluster, self._operator).run(until)
        self._nemesis.start()
        world.clock.run_until(until)
        self._nemesis.stop()
        world.clock.run_until(max(until, world.network.delayed_until))
        if not self._wait_for_recovery():
            world.problem("", f"the cluster did not recover: {cluster.machines}")
        elif not cluster.wait_until(self._have_all_leases_expired, EXPIRY_TIMEOUT_SECONDS):
            world.problem("", "a lease never expired")

    def _wait_for_recovery(self) -> bool:
        cluster, operator = self._cluster, self._operator
        cluster.wait_until(lambda: not operator.is_changing_membership, RECOVERY_TIMEOUT_SECONDS)
        operator.start_membership_reconciliation()
        return cluster.wait_until(
            lambda: not operator.is_changing_membership and cluster.recovered(), RECOVERY_TIMEOUT_SECONDS
        )

    def _have_all_leases_expired(self) -> bool:
        leader = self._cluster.leader()
        assembly = None if leader is None or leader.process is None else leader.process.assembly
        return assembly is not None and len(assembly.member.leases.lessor) == 0

    def _new_caller(self, name: str, network: NetworkConditions) -> Caller:
        return Caller(self.world, name, self.world.random(f"road of {name}"), network, Record())

    def _prepare_process(self, process: MemberProcess) -> None:
        assert process.assembly is not None, "the member must be initialized"
        if self._random.random() < self._older_probability:
            process.machine.note("behaves as 0.18.0")
            self._counts["older_processes"] += 1
            _remove_hand_over(process.assembly.member)
        else:
            self._count_accepted_deadlines(process.assembly.member)

    def _count_accepted_deadlines(self, member: EtcdServer) -> None:
        handlers = member.clustering.peers.rpc.handlers
        receive = handlers[LEASE_DEADLINES_RPC.name]

        def receive_and_count(body: bytes) -> Deferred[bytes]:
            response = receive(body)
            self._counts["accepted_deadlines"] += 1
            return response

        handlers[LEASE_DEADLINES_RPC.name] = receive_and_count


def _remove_hand_over(member: EtcdServer) -> None:
    """Make a member neither send nor accept deadlines, and reset all leases at each empty entry."""
    del member.clustering.peers.rpc.handlers[LEASE_DEADLINES_RPC.name]
    vars(member.leases.hand_over).update(start_as_leader=lambda term: None, step_down=lambda at: None)
