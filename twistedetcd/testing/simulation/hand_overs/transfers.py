"""The nemesis that changes the leader cleanly and often, and makes its deadlines arrive late."""

from twistedetcd.server.messaging.peer_rpcs import LEASE_DEADLINES_RPC
from twistedetcd.testing.packets import Packet
from twistedetcd.testing.simulation.cluster import Cluster
from twistedetcd.testing.simulation.operator import MembershipOperator

MEAN_INTERVALS_SECONDS = (0.4, 0.8, 1.5)
"""The choices for the mean time between two changes of leader; each seed picks one."""
STOP_PROBABILITY = 0.15
"""The share of the changes that stop the leader.  The others ask it for a transfer."""
HOLD_CHOICES_SECONDS = (0.0, 0.0, 0.4, 0.9, 1.6)
"""How long deadlines are held back after a change.  After one second, their sender also repeats them."""


class TransferNemesis:
    """Transfers leadership, or stops the leader, at random times."""

    def __init__(self, cluster: Cluster, operator: MembershipOperator) -> None:
        self._cluster = cluster
        self._operator = operator
        self._random = cluster.world.random("transfers")
        self._mean_interval_seconds = self._random.choice(MEAN_INTERVALS_SECONDS)

    def run(self, until: float) -> None:
        """Schedule changes of leader until a simulated time."""
        clock = self._cluster.world.clock
        seconds = self._random.expovariate(1 / self._mean_interval_seconds)
        if clock.seconds() + seconds < until:
            clock.callLater(seconds, self._change_leader)
            clock.callLater(seconds, self.run, until)

    def _change_leader(self) -> None:
        leader = self._cluster.leader()
        if leader is None:
            return
        if hold_seconds := self._random.choice(HOLD_CHOICES_SECONDS):
            self._hold_deadlines(leader.member_id, hold_seconds)
        if self._random.random() < STOP_PROBABILITY:
            leader.stop()
        else:
            self._operator.transfer_leadership(
                [machine for machine in self._cluster.machines if machine is not leader]
            )

    def _hold_deadlines(self, sender: int, seconds: float) -> None:
        """Let all other traffic overtake the deadlines, as it can on a connection of its own."""

        def has_deadlines(packet: Packet) -> bool:
            return packet.sender == sender and packet.kind == f"ask {LEASE_DEADLINES_RPC.name}"

        world = self._cluster.world
        world.clock.callLater(seconds, world.network.hold(has_deadlines).end)
