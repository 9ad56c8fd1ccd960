"""Gives ``--avoid-leadership`` to the members that the seed chooses, and follows their leadership."""

from collections import Counter
from dataclasses import replace
from itertools import pairwise
from typing import NamedTuple

from twistedetcd.testing.simulation.cluster import Cluster
from twistedetcd.testing.simulation.process import MemberProcess

AVOIDING_POSITIONS = ((), (), (), (2,), (2,), (0,), (1, 2), range(7))
"""The choices for the initial members that have the flag. The third is the far one, if there is one."""


class _Transfer(NamedTuple):
    machine_name: str
    at: float


class AvoidingMembers:
    """
    Sets the flag on some machines of a cluster that has not started yet.

    Args:
        cluster: The cluster.
        counts: Receives the statistics of what was exercised.
    """

    def __init__(self, cluster: Cluster, counts: Counter[str]) -> None:
        self._world, self._counts = cluster.world, counts
        self._transfers: list[_Transfer] = []
        positions = self._world.random("avoidance").choice(AVOIDING_POSITIONS)
        for position, machine in enumerate(cluster.machines):
            if position in positions:
                machine.config = replace(machine.config, avoid_leadership=True)
                machine.note("has --avoid-leadership")
        self._world.on_assembled.append(self._observe)

    def _observe(self, process: MemberProcess) -> None:
        if not process.machine.config.avoid_leadership:
            return
        assert process.assembly is not None
        node, was_leader = process.assembly.member.node, False

        def on_leader_change(lead: int) -> None:
            nonlocal was_leader
            if was_leader and lead != node.raft.id:
                self._transfers.append(_Transfer(process.machine.name, self._world.clock.seconds()))
                self._counts["avoiding_leaders"] += 1
            was_leader = lead == node.raft.id

        node.on_leader_change.append(on_leader_change)

    def check_transfers(self, healed_at: float) -> None:
        """
        Report each such member that has stopped leading more than once since the faults ended.

        The checks of leases and of catching up excuse these transfers.  A fault can leave such a member as
        the leader, but nothing should make it the leader again.
        """
        counts = Counter(transfer.machine_name for transfer in self._transfers if transfer.at > healed_at)
        for name, count in counts.items():
            if count > 1:
                self._world.problem(name, f"has --avoid-leadership, but led {count} times without a fault")

    def split_at_transfers(self, start: float, end: float) -> list[tuple[float, float]]:
        """Split a time without faults where such a member stopped leading, which restarts every lease."""
        return list(
            pairwise([start, *(transfer.at for transfer in self._transfers if transfer.at > start), end])
        )
