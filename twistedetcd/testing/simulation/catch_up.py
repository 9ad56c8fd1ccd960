"""Checks that a member catches up on a slow link under writes, and gives no wrong hash during a snapshot."""

from collections import Counter

from twisted.internet.defer import Deferred

from twistedetcd.pb.rpc_pb2 import HashKVRequest, HashKVResponse, PutResponse
from twistedetcd.raft.types import Message, MessageType
from twistedetcd.testing.network import LinkFaults
from twistedetcd.testing.packets import Lane, Packet
from twistedetcd.testing.simulation.caller import Caller
from twistedetcd.testing.simulation.catch_up_cost import CatchUpCost
from twistedetcd.testing.simulation.cluster import Cluster
from twistedetcd.testing.simulation.machine import Machine
from twistedetcd.testing.simulation.operator import MembershipOperator
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.reader import SteadyReader
from twistedetcd.testing.simulation.requests import RequestGenerator

ABSENCE_SECONDS = 5.0
"""How long the member is down; also how long a cluster must be connected before it adds a member."""
SLOW_LINK = LinkFaults(latency_seconds=(0.01, 0.02), bytes_per_second=25_000)
"""Several times faster than the writes, but a snapshot often outlasts the tail of the log."""
CATCH_UP_TIMEOUT_SECONDS = 40.0
WRITE_INTERVAL_SECONDS = 0.1
PROBE_DELAY_SECONDS = 1.0
"""
How long the first appends are held back, beside a burst of reads. This covers the start of the member, and
the time that a real probe of 1 MiB spends on the link, which the small ones of a simulation do not.
"""
INSTALLATION_STEP_SECONDS = 0.015
"""Added to each blocking step of an installation, which would otherwise end before a request arrives."""
INSTALLATION_POLL_SECONDS, INSTALLATION_POLLS_MAX = 0.003, 300
"""How a received snapshot is watched for the start of its installation."""
HASH_PAUSES_SECONDS = (0.0, 0.0, 0.002, 0.02)
"""The pauses before the hashes of one installation."""


class CatchUpPhase:
    """
    A member returns or is added on a slow link while clients write and read.

    It must need at most one snapshot, and no more time and bytes than `CatchUpCost` allows.

    Args:
        cluster: The cluster.
        writer: Writes to the leader throughout, because the other clients may wait for the slow member.
        reader: Reads from the leader throughout.
        counts: Receives the statistics of what was exercised.
    """

    def __init__(self, cluster: Cluster, writer: Caller, reader: SteadyReader, counts: Counter[str]) -> None:
        self._cluster, self._world, self._writer, self._counts = cluster, cluster.world, writer, counts
        self._random = cluster.world.random("catch-up")
        self._requests = RequestGenerator(self._random, writer.name)
        self._lagging_member_id: int | None = None
        """The slow member, until it has acknowledged every entry that the leader has applied."""
        self._reader = reader
        self._cost = CatchUpCost(self._world.catch_up_limits, 0)
        self._caught_up_at: float | None = None
        self._is_writing = False
        cluster.world.on_assembled.append(self._observe)

    def _observe(self, process: MemberProcess) -> None:
        assert process.assembly is not None, "the member must be initialized"
        raft = process.assembly.member.node.raft

        def on_packet_arrived(packet: Packet) -> None:
            if process.machine.member_id == self._lagging_member_id:
                self._cost.record(packet)

        def on_received(message: Message) -> None:
            # With an explicit --snapshot-catchup-entries, any follower may fall behind again after this.
            if (
                message.sender == self._lagging_member_id
                and message.type is MessageType.APP_RESP
                and not message.reject
                and message.index >= raft.status().applied
            ):
                self._lagging_member_id, self._caught_up_at = None, self._world.clock.seconds()

        process.peer_transport.on_packet_arrived.append(on_packet_arrived)
        process.peer_transport.on_received.append(on_received)

    def run(self, operator: MembershipOperator | None) -> None:
        """Run the phase on a healthy cluster. Only with an ``operator`` may a member be added."""
        cluster = self._cluster
        if operator is not None and self._random.random() < 0.4:
            self._world.clock.advance(ABSENCE_SECONDS)
            machine = self._add_learner(operator)
        elif cluster.leader() is not None and len(cluster.voters()) >= 3:
            machine = self._random.choice(
                [other for other in cluster.machines if other is not cluster.leader()]
            )
            held_index = machine.applied_index if machine.is_serving else 0
            self._cost = CatchUpCost(self._world.catch_up_limits, held_index)
            machine.kill()
            machine.is_restart_disabled = True
            self._world.clock.advance(ABSENCE_SECONDS)
            machine.is_restart_disabled = False
        else:
            self._world.clock.advance(ABSENCE_SECONDS)
            machine = None
        if machine is not None:
            self._check_catches_up(machine)

    def _add_learner(self, operator: MembershipOperator) -> Machine | None:
        cluster, added_count = self._cluster, self._cluster.added
        adding = Deferred.fromCoroutine(operator.add_member(as_learner=True))
        cluster.wait_until(lambda: adding.called, CATCH_UP_TIMEOUT_SECONDS)
        return cluster.machines[-1] if cluster.added > added_count else None

    def _check_catches_up(self, machine: Machine) -> None:
        world = self._world
        machine.note("catches up on a slow link")
        for other in self._cluster.machines:
            world.network.set_faults(other.member_id, machine.member_id, SLOW_LINK)
        self._lagging_member_id, self._is_writing = machine.member_id, True
        self._write()
        probes = world.network.hold(
            lambda packet: packet.to == machine.member_id and packet.lane is Lane.BULK
        )
        world.clock.callLater(PROBE_DELAY_SECONDS, probes.end)
        self._reader.burst(PROBE_DELAY_SECONDS)
        began_at, transfers_before = world.clock.seconds(), self._counts["avoiding_leaders"]
        if not self._cluster.wait_until(lambda: self._is_caught_up(machine), CATCH_UP_TIMEOUT_SECONDS):
            world.problem(machine.name, "did not catch up on a slow link")
        seconds = (self._caught_up_at or world.clock.seconds()) - began_at
        self._cost.leader_count += self._counts["avoiding_leaders"] - transfers_before
        round_trip_seconds = self._longest_round_trip_seconds(machine)
        for excess in self._cost.describe_excess(seconds, round_trip_seconds, SLOW_LINK.bytes_per_second):
            world.problem(machine.name, excess)
        self._counts["catch_ups_by_snapshot" if self._cost.snapshot_count else "catch_ups_by_log"] += 1
        self._is_writing = False
        world.network.heal()

    def _longest_round_trip_seconds(self, machine: Machine) -> float:
        links = [
            self._world.network.site_link(other.member_id, machine.member_id)
            for other in self._cluster.machines
        ]
        return 2 * max(link.latency_seconds for link in links) + max(SLOW_LINK.latency_seconds)

    def _write(self) -> None:
        if self._is_writing:
            self._world.clock.callLater(WRITE_INTERVAL_SECONDS, self._write)
            if (leader := self._cluster.leader()) is not None:
                self._writer.ask(leader, self._requests.put()).addCallback(
                    lambda outcome: self._counts.update(catch_up_writes=isinstance(outcome, PutResponse))
                )

    def _is_caught_up(self, machine: Machine) -> bool:
        leader = self._cluster.leader()
        return leader is not None and machine.is_serving and machine.applied_index >= leader.applied_index


class InstallationHasher:
    """
    Asks a member for one hash before and during each snapshot installation; the history check compares them.

    Args:
        cluster: The cluster.
        caller: Makes and records the calls.
        counts: Receives the statistics of what was exercised.
    """

    def __init__(self, cluster: Cluster, caller: Caller, counts: Counter[str]) -> None:
        self._cluster, self._caller, self._counts = cluster, caller, counts
        cluster.world.on_assembled.append(self._observe)

    def _observe(self, process: MemberProcess) -> None:
        assert process.assembly is not None, "the member must be initialized"
        member, revision = process.assembly.member, 0

        def on_packet_arrived(packet: Packet) -> None:
            nonlocal revision
            if packet.kind == "image begins" and process.is_serving:
                revision = member.store.revision
                self._caller.ask(process.machine, HashKVRequest(revision=revision))
            elif packet.kind == "image ends" and process.is_serving:
                Deferred.fromCoroutine(self._hash_repeatedly(process, revision))

        process.peer_transport.on_packet_arrived.append(on_packet_arrived)

    async def _hash_repeatedly(self, process: MemberProcess, revision: int) -> None:
        assert process.assembly is not None and process.worker_threads is not None, "the member must run"
        process.worker_threads.extra_delay_seconds = INSTALLATION_STEP_SECONDS
        transfer, request = process.assembly.member.snapshot_transfer, HashKVRequest(revision=revision)
        for _ in range(INSTALLATION_POLLS_MAX):
            if transfer.is_installing_snapshot:
                break
            await self._caller.pause(INSTALLATION_POLL_SECONDS)
        for seconds in HASH_PAUSES_SECONDS:
            await self._caller.pause(seconds)
            outcome = await self._caller.ask(process.machine, request)
            if transfer.is_installing_snapshot and isinstance(outcome, HashKVResponse):
                self._counts["installation_hashes"] += 1
        process.worker_threads.resume()
        # The new store may have another compact revision, and so another hash.
        if (leader := self._cluster.leader()) is not None:
            await self._caller.ask(leader, request)
