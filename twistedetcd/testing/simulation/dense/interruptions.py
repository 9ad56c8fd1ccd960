"""Faults that make the rare jobs frequent: absences that end in a snapshot, and stops during other jobs."""

from collections.abc import Callable, Mapping, Sequence

from twistedetcd.testing.simulation.cluster import Cluster
from twistedetcd.testing.simulation.dense.overlaps import Job
from twistedetcd.testing.simulation.machine import Machine
from twistedetcd.testing.simulation.process import MemberProcess

ENDINGS: Mapping[str, Callable[[Machine], None]] = {
    "stop": Machine.stop,
    "kill": Machine.kill,
    "crash": Machine.crash,
}
"""The faults that may end a process during a job, under their names in ``FAULT_KINDS``."""
STOP_WEIGHT = 3
"""How much likelier a stop is than each other ending. Only a stop runs code of the member."""
ENDING_PROBABILITIES: Mapping[Job, float] = {
    Job.COMMIT: 0.001,
    Job.COMPACTION: 0.005,
    Job.DEFRAGMENTATION: 0.02,
    Job.MEASUREMENT: 0.01,
    Job.HASH: 0.002,
    Job.DOWNLOAD: 0.005,
    Job.INSTALLATION: 0.15,
    Job.STOP: 0.0,
}
"""The share of each job that is interrupted. The rarer the job, the higher it is."""
MEAN_ENDING_LAG_SECONDS = 0.05
ABSENCES_PROBABILITY = 0.6
"""The share of the seeds with absences. While a peer is silent, the space policy waits for its report."""
ABSENCE_SECONDS = (0.5, 1.5)
"""The bounds of an absence, and of the time between two."""


class Interruptions:
    """
    Ends a process soon after one of its jobs has begun, and cuts off one follower after another.

    Args:
        cluster: The cluster.
        kinds: The enabled kinds of faults. An absence is a ``partition``.
    """

    def __init__(self, cluster: Cluster, kinds: Sequence[str]) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._random = cluster.world.random("interruptions")
        self._endings = [name for name in ENDINGS if name in kinds]
        self._has_absences = "partition" in kinds and self._random.random() < ABSENCES_PROBABILITY
        self._is_running = False

    def start(self) -> None:
        """Inject faults until `stop`."""
        self._is_running = True
        if self._has_absences:
            self._schedule(self._begin_absence)

    def stop(self) -> None:
        """End the absence, and inject no more faults."""
        self._is_running = False
        self._world.network.heal()

    def on_job_began(self, process: MemberProcess, job: Job) -> None:
        """Decide whether to end the process during this job."""
        if self._endings and self._random.random() < ENDING_PROBABILITIES[job]:
            seconds = self._random.expovariate(1 / MEAN_ENDING_LAG_SECONDS)
            self._world.clock.callLater(seconds, self._end_process, process)

    def _end_process(self, process: MemberProcess) -> None:
        if self._is_running and not process.has_exited:
            weights = [STOP_WEIGHT if name == "stop" else 1 for name in self._endings]
            [name] = self._random.choices(self._endings, weights)
            ENDINGS[name](process.machine)

    def _schedule(self, step: Callable[[], None]) -> None:
        self._world.clock.callLater(self._random.uniform(*ABSENCE_SECONDS), self._run_step, step)

    def _run_step(self, step: Callable[[], None]) -> None:
        if self._is_running:
            step()

    def _begin_absence(self) -> None:
        leader = self._cluster.leader()
        followers = [machine for machine in self._cluster.machines if machine is not leader]
        if followers and self._cluster.recovered():
            absent = self._random.choice(followers)
            absent.note("is cut off until it needs a snapshot")
            others = [machine.member_id for machine in self._cluster.machines if machine is not absent]
            self._world.network.partition([absent.member_id], others)
            self._schedule(self._end_absence)
        else:
            self._schedule(self._begin_absence)

    def _end_absence(self) -> None:
        self._world.network.heal()
        self._schedule(self._begin_absence)
