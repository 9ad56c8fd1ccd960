"""
Seeded fault injection: each fault has a random start time, target and duration.

`FAULT_KINDS` lists the faults, and a run may be restricted to a subset. Each fault function returns a
callable that ends the fault. Besides the faults at random times, some begin as a member wins an election.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import NamedTuple

from twistedetcd.mvcc.write_buffer import BUFFERED_OPERATIONS_MAX
from twistedetcd.testing.network import LinkFaults
from twistedetcd.testing.simulation import delays
from twistedetcd.testing.simulation.calls import NetworkConditions
from twistedetcd.testing.simulation.cluster import Cluster
from twistedetcd.testing.simulation.machine import Machine
from twistedetcd.testing.simulation.operator import MembershipOperator
from twistedetcd.testing.simulation.process import MemberProcess

MEAN_FAULT_INTERVALS_SECONDS = (0.7, 2.0, 3.0, 6.0)
"""The choices for the mean interval between faults; each seed picks one."""
FAULT_KIND_SUBSET_THRESHOLD = 5
"""With more fault kinds than this, each seed uses a random subset, since faults can mask each other."""
DELAY_KINDS = ("delay", "failover")
"""
These have a schedule of their own, because as two kinds among all they would be absent from most seeds. On it
they do not overlap, because two delays in opposite directions would make a link equally slow both ways.
"""
MEAN_DELAY_INTERVALS_SECONDS = (0.3, 1.0, 6.0)
"""The choices for the mean pause between two delays. The longest leaves some seeds to the other faults."""
ONLY_DELAYS_PROBABILITY = 0.25
"""
The share of the random subsets that have only delays. Other faults often stop the cluster from committing,
and without a new write, no read can be stale.
"""
ELECTION_FAULT_PROBABILITIES = (0.0, 0.2, 0.5)
"""The choices for the share of elections after which a fault begins."""
MEAN_ELECTION_FAULT_LAG_SECONDS = 0.005
"""About as long as a new leader needs to commit its first entry."""
EXCEEDED_QUOTA_BYTES = 1

FaultCleanup = Callable[[], None]


class _Schedule(NamedTuple):
    """Faults that begin at random times."""

    kinds: Sequence[str]
    mean_interval_seconds: float
    may_overlap: bool
    """If not, an interval begins only when the previous fault ends."""


def _choose_schedules(kinds: Sequence[str], random: Random) -> list[_Schedule]:
    """Return a seed's schedules, none of which is empty."""
    delay_kinds = [kind for kind in kinds if kind in DELAY_KINDS]
    others = [kind for kind in kinds if kind not in DELAY_KINDS]
    if len(others) > FAULT_KIND_SUBSET_THRESHOLD:
        if delay_kinds and random.random() < ONLY_DELAYS_PROBABILITY:
            return [_Schedule(delay_kinds, min(MEAN_DELAY_INTERVALS_SECONDS), may_overlap=False)]
        others = random.sample(others, random.randint(2, len(others)))
    schedules = [
        _Schedule(others, random.choice(MEAN_FAULT_INTERVALS_SECONDS), may_overlap=True),
        _Schedule(delay_kinds, random.choice(MEAN_DELAY_INTERVALS_SECONDS), may_overlap=False),
    ]
    return [schedule for schedule in schedules if schedule.kinds]


class Nemesis:
    """
    The fault injector of a simulation run.

    Args:
        cluster: The cluster.
        kinds: Names of the enabled faults.
        client_network: The client network, which the ``clients`` fault degrades.
        operator: Executes the ``members``, ``transfer`` and ``defragment`` faults.

    Attributes:
        injected_faults: The number of faults so far, by kind.
    """

    def __init__(
        self,
        cluster: Cluster,
        kinds: Sequence[str],
        client_network: NetworkConditions,
        operator: MembershipOperator,
    ) -> None:
        self.cluster = cluster
        self.random = cluster.world.random("nemesis")
        self.client_network = client_network
        self.operator = operator
        if len(cluster.machines) == 1:  # It has no link to delay.
            kinds = [kind for kind in kinds if kind not in DELAY_KINDS]
        self._schedules = _choose_schedules(kinds, self.random)
        self._election_fault_probability = self.random.choice(ELECTION_FAULT_PROBABILITIES)
        for scheduled, seconds, _ in self._schedules:
            cluster.world.note("", f"every {seconds} s: {', '.join(scheduled)}")
        self._is_running = False
        self._cleanup_by_active_fault: dict[int, FaultCleanup] = {}
        self.injected_faults = Counter[str]()
        cluster.world.on_assembled.append(self._observe_elections)

    def start(self) -> None:
        """Inject faults until `stop`."""
        self._is_running = True
        for schedule in self._schedules:
            self._schedule_next_fault(schedule)

    def stop(self) -> None:
        """End all active faults and stop injecting new ones."""
        self._is_running = False
        for number in list(self._cleanup_by_active_fault):
            self._end_fault(number)
        for machine in self.cluster.machines:
            machine.cancel_power_cut()
        self.cluster.world.note("", "all faults have ended")

    def _schedule_next_fault(self, schedule: _Schedule, earliest_seconds: float = 0.0) -> None:
        def inject_and_continue() -> None:
            if self._is_running:
                duration_seconds = self._inject_fault(schedule.kinds)
                self._schedule_next_fault(schedule, 0.0 if schedule.may_overlap else duration_seconds)

        seconds = earliest_seconds + self.random.expovariate(1 / schedule.mean_interval_seconds)
        self.cluster.world.clock.callLater(seconds, inject_and_continue)

    def _observe_elections(self, process: MemberProcess) -> None:
        assert process.assembly is not None, "the member must be initialized"
        node = process.assembly.member.node

        def on_leader_change(lead: int) -> None:
            if lead == node.raft.id and self.random.random() < self._election_fault_probability:
                seconds = self.random.expovariate(1 / MEAN_ELECTION_FAULT_LAG_SECONDS)
                self.cluster.world.clock.callLater(seconds, self._inject_election_fault)

        node.on_leader_change.append(on_leader_change)

    def _inject_election_fault(self) -> None:
        kinds = [kind for schedule in self._schedules for kind in schedule.kinds]
        if self._is_running and kinds:
            self._inject_fault(kinds)

    def _inject_fault(self, kinds: Sequence[str]) -> float:
        """Begin a fault of one of these kinds, and return its duration in seconds."""
        kind = self.random.choice(kinds)
        begin, min_seconds, max_seconds = FAULT_KINDS[kind]
        end = begin(self)
        self.injected_faults[kind] += 1
        number = self.injected_faults.total()
        self._cleanup_by_active_fault[number] = end
        seconds = self.random.uniform(min_seconds, max_seconds)
        self.cluster.world.clock.callLater(seconds, self._end_fault, number)
        return seconds

    def _end_fault(self, number: int) -> None:
        end = self._cleanup_by_active_fault.pop(number, None)
        if end is not None:
            end()

    def choose_target_machine(self) -> Machine:
        """Choose a random machine, with a bias toward the leader."""
        leader = self.cluster.leader()
        if leader is not None and self.random.random() < 0.4:
            return leader
        return self.random.choice(self.cluster.machines)


def crash(nemesis: Nemesis) -> FaultCleanup:
    """Cut a machine's power, immediately or during a later disk operation."""
    random, machine = nemesis.random, nemesis.choose_target_machine()
    if random.random() < 0.5:
        machine.cut_power_after(random.randrange(40), only_syncs=random.random() < 0.5)
        return _no_op_cleanup
    return crash_and_keep_down(machine)


def crash_for_long_outage(nemesis: Nemesis) -> FaultCleanup:
    """Crash a machine for long enough that its peers compact the entries it misses."""
    return crash_and_keep_down(nemesis.choose_target_machine())


def crash_and_keep_down(machine: Machine) -> FaultCleanup:
    """Crash a machine and keep it down until the fault ends."""
    machine.crash()
    return _keep_machine_down(machine)


def crash_all_machines(nemesis: Nemesis) -> FaultCleanup:
    """Cut the power to all machines at once."""
    for machine in nemesis.cluster.machines:
        machine.crash()
    return _no_op_cleanup


def kill(nemesis: Nemesis) -> FaultCleanup:
    """Kill a member process and keep it down until the fault ends."""
    machine = nemesis.choose_target_machine()
    machine.kill()
    return _keep_machine_down(machine)


def _keep_machine_down(machine: Machine) -> FaultCleanup:
    machine.is_restart_disabled = True

    def allow_restart() -> None:
        machine.is_restart_disabled = machine.stopped_after_removal

    return allow_restart


def stop(nemesis: Nemesis) -> FaultCleanup:
    """Stop a member gracefully; the cluster then restarts it."""
    nemesis.choose_target_machine().stop()
    return _no_op_cleanup


def pause(nemesis: Nemesis) -> FaultCleanup:
    """Pause a member process while its clock keeps running."""
    machine = nemesis.choose_target_machine()
    machine.pause()
    return machine.resume


def partition(nemesis: Nemesis) -> FaultCleanup:
    """Partition some members from the rest, in one or both directions."""
    random, cluster = nemesis.random, nemesis.cluster
    ids = [machine.member_id for machine in cluster.machines]
    inside = random.sample(ids, random.randint(1, max(1, len(ids) // 2)))
    leader = cluster.leader()
    if leader is not None and leader.member_id not in inside and random.random() < 0.5:
        inside[0] = leader.member_id
    ways = random.choice(("both", "both", "in", "out"))
    names = [machine.name for machine in cluster.machines if machine.member_id in inside]
    cluster.world.note("", f"{', '.join(names)} cut off, {ways}")
    cluster.world.network.partition(inside, [id for id in ids if id not in inside], ways)
    return cluster.world.network.heal


def depose_leader(nemesis: Nemesis) -> FaultCleanup:
    """Isolate and pause the leader, so that it resumes unaware of its successor."""
    random, cluster = nemesis.random, nemesis.cluster
    leader = cluster.leader()
    if leader is None:
        return _no_op_cleanup
    others = [machine.member_id for machine in cluster.machines if machine is not leader]
    cluster.world.note("", f"{leader.name} cut off, the leader")
    cluster.world.network.partition([leader.member_id], others)
    leader.pause()
    wake = cluster.world.clock.callLater(random.uniform(2.0, 4.0), leader.resume)

    def end_fault() -> None:
        if wake.active():
            wake.cancel()
            leader.resume()
        cluster.world.network.heal()

    return end_fault


def delay_messages(nemesis: Nemesis) -> FaultCleanup:
    """Delay one kind of traffic, or all of it, that one member receives or sends."""
    return delays.delay_one_member(nemesis.cluster, nemesis.random)


def fail_over(nemesis: Nemesis) -> FaultCleanup:
    """Replace the leader while the traffic from one part of the cluster to the rest is delayed."""
    leader = nemesis.cluster.leader()
    if leader is None or len(nemesis.cluster.machines) == 1:
        return _no_op_cleanup
    return delays.replace_leader_under_delay(nemesis.cluster, nemesis.random, leader, nemesis.operator)


def degrade_network(nemesis: Nemesis) -> FaultCleanup:
    """Drop, delay, reorder and duplicate peer messages."""
    random, net = nemesis.random, nemesis.cluster.world.network
    slowest = random.choice((0.002, 0.02, 0.2))
    net.faults = LinkFaults(
        latency_seconds=(0.0003, slowest),
        drop=random.choice((0.0, 0.02, 0.1, 0.3)),
        duplicate=random.choice((0.0, 0.05)),
        reorder=random.choice((0.0, 0.05, 0.3)),
    )
    nemesis.cluster.world.note("", f"the network: {net.faults}")

    def end_fault() -> None:
        net.faults = LinkFaults()

    return end_fault


def silence_members(nemesis: Nemesis) -> FaultCleanup:
    """Silence one or two members, which stay connected and keep receiving messages."""
    random, cluster = nemesis.random, nemesis.cluster
    for machine in (nemesis.choose_target_machine(), nemesis.choose_target_machine()):
        seconds = random.uniform(0.5, 8.0)
        machine.note(f"is silent for {seconds:.1f} s")
        cluster.world.network.silence(machine.member_id, seconds)
    return _no_op_cleanup


def slow_down_dns(nemesis: Nemesis) -> FaultCleanup:
    """Slow down DNS lookups, delaying the peer connections of starting members."""
    net = nemesis.cluster.world.network
    net.dns_delay_seconds = nemesis.random.uniform(1.0, 10.0)
    nemesis.cluster.world.note("", f"DNS lookups take {net.dns_delay_seconds:.1f} s")

    def end_fault() -> None:
        net.dns_delay_seconds = 0.0

    return end_fault


def drop_client_messages(nemesis: Nemesis) -> FaultCleanup:
    """Drop some client requests and responses."""
    client_network = nemesis.client_network
    client_network.drop = nemesis.random.choice((0.02, 0.1))

    def end_fault() -> None:
        client_network.drop = 0.0

    return end_fault


def change_membership(nemesis: Nemesis) -> FaultCleanup:
    """Add or remove a cluster member."""
    nemesis.operator.change_membership()
    return _no_op_cleanup


def transfer_leadership(nemesis: Nemesis) -> FaultCleanup:
    """Transfer leadership to a random member."""
    nemesis.operator.transfer_leadership()
    return _no_op_cleanup


def defragment(nemesis: Nemesis) -> FaultCleanup:
    """Defragment a member's backend, often so slowly that writes outrun the copy and other faults meet it."""
    machine = nemesis.choose_target_machine()
    if machine.process is None or (thread := machine.process.backend_thread) is None:
        return _no_op_cleanup
    thread.extra_delay_seconds = nemesis.random.choice((0.0, 0.03, 0.2))
    machine.note(f"is defragmented, with {thread.extra_delay_seconds} s more for each backend write")
    nemesis.operator.defragment(machine)
    return thread.resume


def shift_clock(nemesis: Nemesis) -> FaultCleanup:
    """Permanently shift one or all wall clocks by up to six hours."""
    random, cluster = nemesis.random, nemesis.cluster
    seconds = random.choice((-1.0, 1.0)) * random.choice((1.0, 60.0, 3600.0)) * random.uniform(0.1, 6.0)
    for machine in cluster.machines if random.random() < 0.5 else [nemesis.choose_target_machine()]:
        machine.shift_wall_clock(seconds)
    return _no_op_cleanup


def suspend(nemesis: Nemesis) -> FaultCleanup:
    """Suspend a machine, including its monotonic clock."""
    machine = nemesis.choose_target_machine()
    machine.suspend()
    return machine.resume


def exceed_quota(nemesis: Nemesis) -> FaultCleanup:
    """Temporarily lower a member's quota to trigger NOSPACE; the operator disarms the alarm later."""
    machine = nemesis.choose_target_machine()
    if machine.process is None or machine.process.assembly is None:
        return _no_op_cleanup
    quota = machine.process.assembly.member.quota
    if quota.bytes_max == EXCEEDED_QUOTA_BYTES:
        return _no_op_cleanup  # the end of this fault would otherwise restore the lowered quota
    machine.note("has reached its quota")
    before, quota.bytes_max = quota.bytes_max, EXCEEDED_QUOTA_BYTES

    def end_fault() -> None:
        quota.bytes_max = before
        quota.refresh_free_bytes()

    return end_fault


def slow_disk(nemesis: Nemesis) -> FaultCleanup:
    """Increase one machine's disk latency."""
    machine = nemesis.choose_target_machine()
    machine.slow_disk(nemesis.random.choice((10.0, 50.0, 200.0)))
    return machine.clear_disk_faults


def slow_down_wal(nemesis: Nemesis) -> FaultCleanup:
    """Delay one member's WAL saves by less than an election timeout, so that a leader keeps leading."""
    machine = nemesis.choose_target_machine()
    if machine.process is None or (thread := machine.process.wal_thread) is None:
        return _no_op_cleanup
    thread.extra_delay_seconds = nemesis.random.choice((0.03, 0.3, 0.8))
    machine.note(f"needs {thread.extra_delay_seconds} s more for each WAL save")
    return thread.resume


def stall_wal(nemesis: Nemesis) -> FaultCleanup:
    """Stall one member's WAL saves."""
    machine = nemesis.choose_target_machine()
    if machine.process is None or (thread := machine.process.wal_thread) is None:
        return _no_op_cleanup
    machine.note("has a stalled WAL")
    thread.stall()
    return thread.resume


def stall_backend(nemesis: Nemesis) -> FaultCleanup:
    """Stall one member's backend, and shrink its write buffer so that the workload can fill it."""
    machine = nemesis.choose_target_machine()
    process = machine.process
    if process is None or process.assembly is None or (thread := process.backend_thread) is None:
        return _no_op_cleanup
    machine.note("has a stalled backend")
    write_buffer = process.assembly.member.write_buffer
    write_buffer.operations_max = nemesis.random.choice((20, 100, BUFFERED_OPERATIONS_MAX))
    thread.stall()

    def end_fault() -> None:
        write_buffer.operations_max = BUFFERED_OPERATIONS_MAX
        thread.resume()

    return end_fault


def fail_disk(nemesis: Nemesis) -> FaultCleanup:
    """Make a disk run out of space, fail all writes, or fail fsyncs while the data stays readable."""
    machine = nemesis.choose_target_machine()
    if nemesis.random.random() < 0.5:
        machine.fill_disk(nemesis.random.randrange(20_000))
    else:
        machine.break_disk(only_syncs=nemesis.random.random() < 0.7)
    return machine.clear_disk_faults


def _no_op_cleanup() -> None:
    """Do nothing, for faults that need no cleanup."""


FAULT_KINDS: Mapping[str, tuple[Callable[[Nemesis], FaultCleanup], float, float]] = {
    "crash": (crash, 0.1, 4.0),
    "away": (crash_for_long_outage, 8.0, 20.0),
    "crash-all": (crash_all_machines, 0.1, 1.0),
    "kill": (kill, 0.1, 4.0),
    "stop": (stop, 0.1, 1.0),
    "pause": (pause, 0.1, 5.0),
    "partition": (partition, 0.5, 8.0),
    "depose": (depose_leader, 4.0, 8.0),
    "delay": (delay_messages, 1.0, 3.5),
    "failover": (fail_over, 2.0, 2.5),
    "network": (degrade_network, 1.0, 8.0),
    "silence": (silence_members, 0.1, 1.0),
    "names": (slow_down_dns, 2.0, 15.0),
    "clients": (drop_client_messages, 1.0, 8.0),
    "members": (change_membership, 0.0, 1.0),
    "transfer": (transfer_leadership, 0.0, 1.0),
    "defragment": (defragment, 1.0, 6.0),
    "clock": (shift_clock, 0.1, 5.0),
    "suspend": (suspend, 0.1, 5.0),
    "full": (exceed_quota, 0.5, 5.0),
    "slow-disk": (slow_disk, 0.5, 5.0),
    "slow-wal": (slow_down_wal, 2.0, 10.0),
    "stalled-wal": (stall_wal, 1.0, 12.0),
    "stalled-backend": (stall_backend, 2.0, 20.0),
    "bad-disk": (fail_disk, 0.5, 3.0),
}
"""Maps each fault name to its function and its minimum and maximum duration in seconds."""


def parse_fault_kinds(text: str) -> tuple[str, ...]:
    """
    Parse a comma-separated list of fault names, or ``all`` or ``none``.

    Raises:
        ValueError: No such kind.
    """
    if text in ("all", "none"):
        return tuple(FAULT_KINDS) if text == "all" else ()
    names = tuple(text.split(","))
    for name in names:
        if name not in FAULT_KINDS:
            raise ValueError(f"unknown fault kind {name!r}; choose from: {', '.join(FAULT_KINDS)}")
    return names
