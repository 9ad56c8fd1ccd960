"""
One run of a self-managing cluster, in four phases.

1. The members form a cluster while they crash and are partitioned.
2. The usual workload runs, and members also lose their data or get it late, but never a quorum.  The cluster
   must return to full strength, and its history must pass every check.
3. An address is reused, or an operator restores or recovers members; see `disasters`.  No member may
   acknowledge a write that is then lost, unless it has served clients; see `discarded_writes`.
4. Any member loses its data, all seeds at once included.  Nothing need recover, but the members of one
   cluster must not diverge, and no cluster may form while a seed has data or another cluster could work.
"""

from collections.abc import Sequence
from itertools import count

from twistedetcd.pb.rpc_pb2 import PutRequest
from twistedetcd.testing.checks import Violation
from twistedetcd.testing.simulation.auto.disasters import FULL_STRENGTH_TIMEOUT_SECONDS, Disasters
from twistedetcd.testing.simulation.auto.discarded_writes import DiscardedWriteCheck
from twistedetcd.testing.simulation.auto.flag_warnings import FlagWarningMonitor
from twistedetcd.testing.simulation.auto.forks import take_backup
from twistedetcd.testing.simulation.auto.key_files import OLD_KEY_FILE
from twistedetcd.testing.simulation.auto.losses import DataLedger, DataLosses
from twistedetcd.testing.simulation.auto.members import AutoCluster, AutoMachine, auto_configs
from twistedetcd.testing.simulation.auto.restore_targets import RESTORE_FLAGS
from twistedetcd.testing.simulation.auto.seed_warnings import SeedWarningMonitor
from twistedetcd.testing.simulation.auto.sites import Site
from twistedetcd.testing.simulation.auto.total_losses import DISASTERS, TotalLosses
from twistedetcd.testing.simulation.nemesis import FAULT_KINDS, Nemesis
from twistedetcd.testing.simulation.run import DEFAULT_DURATION_SECONDS, Simulation, SimulationResult
from twistedetcd.testing.simulation.world import World

FORMING_FAULTS = ("crash", "away", "crash-all", "kill", "pause", "partition", "network", "bad-disk")
FORMING_SECONDS_MAX = 25.0
WRITE_INTERVAL_SECONDS = 0.5
MISSING_FLAG_PROBABILITY = 0.25
"""The share of the runs with backups that lack ``--restore-if-empty`` until after their first total loss."""
SLOW_HEARTBEATS = ("--heartbeat-interval=500", "--election-timeout=2500")


class AutoSimulation(Simulation):
    """A `Simulation` of ``--initial-cluster-state=auto``, in which no operator changes the membership."""

    cluster: AutoCluster
    has_membership_operator = False

    def __init__(
        self, seed: int, members: int, kinds: Sequence[str], transcript: bool, extra_flags: Sequence[str] = ()
    ) -> None:
        self._fault_kinds = [kind for kind in kinds if kind != "members"]
        super().__init__(seed, members, self._fault_kinds, transcript, extra_flags)
        self._ledger = DataLedger(self.cluster)
        self._losses = DataLosses(self.cluster, self._ledger)
        self._random = self.world.random("phases")
        SeedWarningMonitor(self.cluster)
        FlagWarningMonitor(self.cluster)

    def _create_cluster(self, members: int, flags: Sequence[str]) -> AutoCluster:
        return AutoCluster(self.world, auto_configs(members, *flags), flags)

    def _start_forming_faults(self) -> Nemesis:
        kinds = [kind for kind in FORMING_FAULTS if kind in self._fault_kinds]
        nemesis = Nemesis(self.cluster, kinds, self.client_network, self.operator)
        nemesis.start()
        return nemesis

    def _wait_for_cluster_start(self) -> bool:
        nemesis = self._start_forming_faults()
        for machine in self.cluster.machines:
            if self._random.random() < 0.3:
                machine.cut_power_after(self._random.randrange(60))
        self.world.clock.advance(self._random.uniform(0, FORMING_SECONDS_MAX))
        nemesis.stop()
        self._losses.is_enabled = True
        if not self.cluster.wait_until(
            lambda: self.cluster.leader() is not None, FULL_STRENGTH_TIMEOUT_SECONDS
        ):
            return False
        leader = self.cluster.leader()
        assert isinstance(leader, AutoMachine)
        self._first_backup = take_backup(leader)
        return True

    def _wait_for_cluster_recovery(self) -> bool:
        self._losses.is_enabled = False
        return (
            self.cluster.wait_until(self._has_full_strength, FULL_STRENGTH_TIMEOUT_SECONDS)
            and super()._wait_for_cluster_recovery()
        )

    def _has_full_strength(self) -> bool:
        return not self._losses.late_machines and self.cluster.has_full_strength()

    def _verify_client_history(self, healed_at: float) -> list[Violation]:
        violations = super()._verify_client_history(healed_at)
        if self._ledger.cluster_count > 1:
            self.world.problem("", "a second cluster formed, although a quorum kept its data")
        return violations

    def _run_workload_and_verify(self, seconds: float) -> SimulationResult:
        result = super()._run_workload_and_verify(seconds)
        if result.passed:
            self._run_last_phases(seconds)
        result.counts.update(self.cluster.action_counts, losses=self._losses.count)
        return result

    def _run_last_phases(self, seconds: float) -> None:
        with self._ledger.suspended():
            self._run_disaster()
        if not self.world.problems:
            self._lose_anything(seconds)

    def _run_disaster(self) -> None:
        writer, values = self._new_caller("end"), count()

        def write(machine: AutoMachine) -> None:
            writer.ask(machine, PutRequest(key=b"disaster", value=b"%d" % next(values)))

        self.applications.may_call = True
        discarded_writes = DiscardedWriteCheck(self.cluster, self.applications)
        Disasters(self.cluster, self._first_backup, write).run_one()
        if not self.world.problems:
            for violation in discarded_writes.find_violations():
                self.world.problem("", str(violation))

    def _lose_anything(self, seconds: float) -> None:
        cluster, random, losses = self.cluster, self._random, self._losses
        cluster.world.note("", "from now on, a quorum may lose its data")
        losses.is_enabled, losses.spares_quorum = True, False
        self._start_forming_faults()
        machines = [machine for machine in cluster.machines if isinstance(machine, AutoMachine)]
        seeds = machines[: len(machines[0].config.initial_cluster)]
        for machine in random.choice((machines, seeds, seeds[:-1], [])):
            losses.wipe(machine)
        if random.random() < 0.3:
            cluster.start_stopped_members()
            losses.duplicate(seeds[0])
        writer = self._new_caller("end")
        for number in range(int(seconds / WRITE_INTERVAL_SECONDS)):
            writer.ask(random.choice(cluster.machines), PutRequest(key=b"late", value=b"%d" % number))
            self.world.clock.advance(WRITE_INTERVAL_SECONDS)


class RestoringSimulation(AutoSimulation):
    """
    An `AutoSimulation` with backups, in which one of the `total_losses` replaces the last two phases.

    Without faults, it skips the workload too and has slow heartbeats, which makes a seed much cheaper.
    """

    def __init__(self, seed: int, members: int, kinds: Sequence[str], transcript: bool) -> None:
        self._disaster = disaster = list(DISASTERS)[seed % len(DISASTERS)]
        # Retention would delete the requested point.
        intervals = ("6h",) if "point" in disaster else ("7s", "20s", "6h", "6h")
        interval = World(seed).random("backup flags").choice(intervals)
        key_flags = World(seed).random("encryption").choice([[], [f"--backup-key-file={OLD_KEY_FILE}"]])
        flags = (*RESTORE_FLAGS, *key_flags, f"--backup-interval={interval}", "--backup-keep=2")
        super().__init__(seed, members, kinds, transcript, flags if kinds else (*flags, *SLOW_HEARTBEATS))
        self._site = Site(self.cluster, has_wrong_clocks=self._random.random() < 0.5)
        if World(seed).random("missing flag").random() < MISSING_FLAG_PROBABILITY:
            self._site.request_point("")

    def _run_workload_and_verify(self, seconds: float) -> SimulationResult:
        if self._has_faults:
            return super()._run_workload_and_verify(seconds)
        self.cluster.start()
        self._run_last_phases(seconds)
        return SimulationResult(
            self.world.seed, self.world.problems, [], self.cluster.action_counts, self.world.transcript
        )

    def _run_last_phases(self, seconds: float) -> None:
        # The checks of a restore know only the writes that they make themselves.
        self.applications.may_call, self.applications.may_write = True, False
        with self._ledger.suspended():
            TotalLosses(self._site).run(self._disaster)


def run_with_total_losses(
    seed: int,
    seconds: float = DEFAULT_DURATION_SECONDS,
    members: int = 3,
    kinds: Sequence[str] = tuple(FAULT_KINDS),
    *,
    transcript: bool = False,
) -> SimulationResult:
    """Run one seed as `run_in_auto_mode` does, with backups from which the cluster restores itself."""
    return RestoringSimulation(seed, members, kinds, transcript).run(seconds)


def run_in_auto_mode(
    seed: int,
    seconds: float = DEFAULT_DURATION_SECONDS,
    members: int = 3,
    kinds: Sequence[str] = tuple(FAULT_KINDS),
    *,
    transcript: bool = False,
) -> SimulationResult:
    """Run one seed as `twistedetcd.testing.simulation.run.run` does, with members that manage themselves."""
    return AutoSimulation(seed, members, kinds, transcript).run(seconds)
