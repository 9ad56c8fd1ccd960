"""The machines of one cluster with backups, as a disaster or an operator handles them: all at once."""

from dataclasses import replace

from twistedetcd.apply import request as kinds
from twistedetcd.pb.rpc_pb2 import PutRequest
from twistedetcd.testing.simulation.auto.members import AutoCluster, AutoMachine
from twistedetcd.testing.simulation.auto.restore_targets import SimulatedBackups
from twistedetcd.testing.simulation.machine import WALL_CLOCK_START_SECONDS
from twistedetcd.testing.simulation.world import World

WRITE_INTERVAL_SECONDS = 0.7
CLOCK_ERROR_SECONDS_MAX = 5 * 3600.0


class Site:
    """
    A cluster, its backups and a client.

    Args:
        has_wrong_clocks: Whether each wall clock is wrong by hours, and differently after each loss.
        shared: The backups of another site, whose target this one uses too.

    Attributes:
        is_writing: Whether the client writes, to any member that serves.
    """

    def __init__(
        self, cluster: AutoCluster, has_wrong_clocks: bool, shared: SimulatedBackups | None = None
    ) -> None:
        self.cluster, self.world, self.has_wrong_clocks = cluster, cluster.world, has_wrong_clocks
        self.backups = SimulatedBackups(cluster, shared)
        self.is_writing = False
        self._random = cluster.world.random("site")
        self._set_clocks()
        self._write()

    @property
    def machines(self) -> list[AutoMachine]:
        """The machines, of which the seeds come first."""
        return [machine for machine in self.cluster.machines if isinstance(machine, AutoMachine)]

    @property
    def seeds(self) -> list[AutoMachine]:
        """The machines that ``--initial-cluster`` names."""
        return self.machines[: len(self.machines[0].config.initial_cluster)]

    @property
    def is_serving(self) -> bool:
        """Whether any member serves clients."""
        return any(machine.is_serving for machine in self.machines)

    def is_healthy(self) -> bool:
        """Return whether the cluster has its full strength, and complete backups."""
        return self.cluster.has_full_strength() and self.backups.is_complete()

    def start_twin(self) -> Site:
        """Start empty machines with the same addresses, flags and target, on a network of their own."""
        world = World(self._random.getrandbits(64), clock=self.world.clock)
        world.problems, world.transcript = self.world.problems, self.world.transcript
        world.catch_up_limits = self.world.catch_up_limits
        cluster = AutoCluster(world, [machine.config for machine in self.machines], self.cluster.flags)
        cluster.action_counts = self.cluster.action_counts
        twin = Site(cluster, self.has_wrong_clocks, self.backups)
        cluster.start()
        return twin

    def lose_volumes(self) -> None:
        """Empty all machines, and require the next restore to give a recent state of their history."""
        self.world.note("", "all volumes are lost")
        self.cluster.action_counts["total_losses"] += 1
        for machine in self.machines:
            machine.wipe()
        if self.backups.history is not None:
            self.backups.checks.expect_recent_state(self.backups.history, self.world.clock.seconds())
        self.backups.history = None
        self._set_clocks()

    def shut_down(self) -> None:
        """Lose all machines for good."""
        self.lose_volumes()
        for machine in self.machines:
            machine.is_restart_disabled = True

    def restart(self) -> None:
        """Restart all members, with their data."""
        for machine in self.machines:
            machine.kill()

    def request_point(self, point: str, machines: list[AutoMachine] | None = None) -> None:
        """Give some or all machines a value of ``--restore-if-empty``, from their next start."""
        for machine in machines or self.machines:
            machine.config = replace(machine.config, restore_if_empty=point)

    def give_key_file(self, path: str, machines: list[AutoMachine] | None = None) -> None:
        """Give some or all machines a value of ``--backup-key-file``, from their next start."""
        for machine in machines or self.machines:
            machine.config = replace(machine.config, backup_key_file=path)

    def set_backup_interval(self, seconds: float) -> None:
        """Give all machines a value of ``--backup-interval``, from their next start."""
        for machine in self.machines:
            machine.config = replace(machine.config, backup_interval_seconds=seconds)

    def _set_clocks(self) -> None:
        for machine in self.machines if self.has_wrong_clocks else ():
            error = self._random.uniform(-CLOCK_ERROR_SECONDS_MAX, CLOCK_ERROR_SECONDS_MAX)
            machine.shift_wall_clock(WALL_CLOCK_START_SECONDS + error - machine.wall_clock_offset)

    def _write(self) -> None:
        self.world.clock.callLater(WRITE_INTERVAL_SECONDS, self._write)
        if self.is_writing and self.is_serving:
            process = self._random.choice(
                [machine for machine in self.machines if machine.is_serving]
            ).process
            assert process is not None and process.assembly is not None, "it serves"
            key, value = b"total/%d" % self._random.randrange(5), b"%d" % self._random.getrandbits(32)
            propose = process.assembly.member.intake.propose_internal
            process.clock.soon(propose, kinds.PUT, PutRequest(key=key, value=value), None)
