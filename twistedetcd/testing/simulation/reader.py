"""A client that keeps reading from the leader. Each linearizable read makes the leader send heartbeats."""

from twistedetcd.pb.rpc_pb2 import RangeRequest
from twistedetcd.testing.simulation.caller import Caller
from twistedetcd.testing.simulation.cluster import Cluster

READ_INTERVAL_SECONDS = 0.25
BURST_READ_INTERVAL_SECONDS = 0.01
"""Many reads fit into the round trip of a probe. A whole run at this rate would be much slower."""


class SteadyReader:
    """Reads at a fixed rate without waiting for responses, unlike the clients that a slow member holds up."""

    def __init__(self, cluster: Cluster, caller: Caller) -> None:
        self._cluster, self._caller, self._clock = cluster, caller, cluster.world.clock
        self._burst_ends_at = 0.0
        self._is_stopped = False

    def start(self) -> None:
        """Read now, and repeatedly until `stop`."""
        if not self._is_stopped:
            is_burst = self._clock.seconds() < self._burst_ends_at
            self._clock.callLater(
                BURST_READ_INTERVAL_SECONDS if is_burst else READ_INTERVAL_SECONDS, self.start
            )
            if (leader := self._cluster.leader()) is not None:
                self._caller.ask(leader, RangeRequest(key=b"absent"))

    def burst(self, seconds: float) -> None:
        """Read much more often for a while."""
        self._burst_ends_at = self._clock.seconds() + seconds

    def stop(self) -> None:
        """Send no further read."""
        self._is_stopped = True
