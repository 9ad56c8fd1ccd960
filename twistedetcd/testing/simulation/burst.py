"""Checks that a burst of writes which exceeds the rate of the links waits for its turn, and in order."""

from collections import Counter

from twisted.internet.defer import Deferred, gatherResults

from twistedetcd.api.calls import NonGRPCClient
from twistedetcd.pb.rpc_pb2 import PutRequest, PutResponse
from twistedetcd.testing.checks import Unknown
from twistedetcd.testing.network import LinkFaults
from twistedetcd.testing.simulation.caller import Caller, CallOutcome
from twistedetcd.testing.simulation.cluster import Cluster
from twistedetcd.testing.simulation.machine import Machine

BURST_PROBABILITY = 0.25
"""The share of the runs with faults that end with a burst."""
SLOW_LINK = LinkFaults(latency_seconds=(0.01, 0.02), bytes_per_second=10_000)
WINDOW_BYTES = 7000
VALUE_SIZES = (2000, 2000, 2000, 10) * 20
"""The links need twelve seconds for these, which exceeds the request timeout. A tiny one could overtake."""
SEND_INTERVAL_SECONDS = 0.005
"""Above the latency of a client, so that the writes arrive in the order in which they are sent."""
BURST_TIMEOUT_SECONDS = 60.0
SETTLING_SECONDS = 3.0
"""Lets the watches catch up."""


class BurstPhase:
    """
    One connection sends a burst through any member, while another client writes now and then.

    Unless the leader changes, the burst must be applied in order, and no write may time out. A snapshot
    excuses a timeout, because its receiver never sees the entries that it replaces.

    Args:
        cluster: The cluster, which must be healthy.
        sender: Sends the burst.
        bystander: Sends the other writes.
        counts: Receives the statistics of what was exercised.
    """

    def __init__(self, cluster: Cluster, sender: Caller, bystander: Caller, counts: Counter[str]) -> None:
        self._cluster, self._world, self._counts = cluster, cluster.world, counts
        self._sender, self._bystander = sender, bystander
        sender.connection = NonGRPCClient(peer=sender.name)

    def run(self) -> None:
        """Run the phase, and report what it finds as problems of the world."""
        world, term = self._world, self._cluster.term
        machine = world.random("burst member").choice(self._cluster.voters())
        assert machine.process is not None and machine.process.assembly is not None, "the member must run"
        machine.note("receives a burst")
        for caller in self._sender, self._bystander:
            caller.log_in(machine)
        world.clock.advance(1.0)
        machine.process.assembly.member.writes.window.bytes_max = WINDOW_BYTES
        snapshot_count = world.network.arrived["image begins"]
        usual_faults, world.network.faults = world.network.faults, SLOW_LINK
        burst, others = self._write(machine)
        world.network.faults = usual_faults
        if not self._cluster.wait_until(self._are_members_level, BURST_TIMEOUT_SECONDS):
            world.problem("", "the members did not catch up after a burst")
        world.clock.advance(SETTLING_SECONDS)
        revisions = [outcome.header.revision for outcome in burst if isinstance(outcome, PutResponse)]
        self._counts["burst_writes"] += len(revisions)
        if self._cluster.term != term:
            return
        if revisions != sorted(revisions):
            world.problem(machine.name, "applied the writes of one connection out of order")
        lost = [outcome for outcome in burst + others if isinstance(outcome, Unknown)]
        if lost and world.network.arrived["image begins"] == snapshot_count:
            world.problem(machine.name, f"{len(lost)} writes did not survive a burst: {lost[0]}")

    def _are_members_level(self) -> bool:
        assemblies = [machine.process and machine.process.assembly for machine in self._cluster.machines]
        return len({assembly and assembly.member.node.applied_index for assembly in assemblies}) == 1

    def _write(self, machine: Machine) -> tuple[list[CallOutcome], list[CallOutcome]]:
        """Return the outcomes of the burst, in the order of sending, and those of the bystander."""
        calls: list[Deferred[CallOutcome]] = []
        for number, size in enumerate(VALUE_SIZES):
            request = PutRequest(key=b"burst", value=(b"%d" % number).ljust(size))
            calls.append(self._sender.ask(machine, request, BURST_TIMEOUT_SECONDS))
            self._world.clock.advance(SEND_INTERVAL_SECONDS)
        burst: list[CallOutcome] = []
        others: list[CallOutcome] = []
        gatherResults(calls).addCallback(burst.extend)
        sent_count = 0
        while not burst:
            sent_count += 1
            request = PutRequest(key=b"bystander", value=b"%f" % self._world.clock.seconds())
            self._bystander.ask(machine, request).addCallback(others.append)
            self._world.clock.advance(1.0)
        self._cluster.wait_until(lambda: len(others) == sent_count, BURST_TIMEOUT_SECONDS)
        return burst, others
