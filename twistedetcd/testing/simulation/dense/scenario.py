"""Runs an ordinary seed with dense maintenance."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from types import ModuleType
from unittest.mock import patch

from twistedetcd.apply import store as store_applier
from twistedetcd.mvcc import hash, scan
from twistedetcd.server.space import space_manager, usage
from twistedetcd.server.storage import snapshots, store_copy
from twistedetcd.testing import images
from twistedetcd.testing.checks import Violation
from twistedetcd.testing.simulation import host as simulated_host
from twistedetcd.testing.simulation.administrator import ROOT_USER
from twistedetcd.testing.simulation.dense.application import EmbeddedApplication
from twistedetcd.testing.simulation.dense.interruptions import Interruptions
from twistedetcd.testing.simulation.dense.maintenance import MaintenanceClient
from twistedetcd.testing.simulation.dense.overlaps import JobPair, OverlapCounter
from twistedetcd.testing.simulation.dense.rehearsals import RestartRehearser, StateSummary
from twistedetcd.testing.simulation.flags import FlagChoices, choose_flags
from twistedetcd.testing.simulation.nemesis import FAULT_KINDS
from twistedetcd.testing.simulation.pages import PageLayout
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.run import (
    CLUSTER_START_TIMEOUT_SECONDS,
    DEFAULT_DURATION_SECONDS,
    Simulation,
    SimulationResult,
)
from twistedetcd.testing.simulation.world import World
from twistedetcd.util import work

QUOTA_BYTES = 400_000
DENSE_FLAG_CHOICES: FlagChoices = {
    "quota-backend-bytes": (str(QUOTA_BYTES),),
    "quota-auto-compact": ("1s",),
    "checksum-verify-interval": ("2s",),
    "snapshot-count": ("20", "20", "60"),
    "snapshot-catchup-entries": ("1", "5"),
    "max-wals": ("1", "1", "2"),  # Spare segments would hide a purge that comes too early.
    # A defragmentation and a measurement wait for compactions, so those must keep up.
    "compaction-sleep-interval": ("1ms", "10ms"),
    "compaction-batch-limit": ("20", "1000"),
    "pre-vote": ("true",),  # Otherwise each member that returns deposes the leader.
}
"""These replace the ordinary choices."""
FEW_FAULTS_PROBABILITY = 0.6
"""The share of the seeds whose ordinary faults are only these, because the others often stop all writes."""
MILD_FAULT_KINDS = ("slow-disk", "defragment", "transfer")
IDLE_SPACE_TICK_SECONDS = 1.0
"""After the faults. The store stays near its quota, and each round of the space policy polls all peers."""
PAGE_BYTES = 512
FIXED_QUOTA_SHARES = (0.895, 0.91, 0.93)
"""The data that the workload never touches. The member begins to make space at 90%."""
WRITER_DELAYS_SECONDS = (0.01, 0.03, 0.06)
WORKER_DELAYS_SECONDS = (0.001, 0.01)
SLICE_PAUSES_SECONDS = (0.005, 0.02)
"""A slice of a long read or entry would otherwise take no time, so that nothing could happen during it."""
DENSE_CONSTANT_CHOICES: Mapping[tuple[ModuleType, str], Sequence[float]] = {
    (space_manager, "TICK_SECONDS"): (0.05,),
    (store_copy, "COPY_BATCH_KEYS_MAX"): (2, 10_000, 10_000),
    (usage, "MEASUREMENT_PAUSE_SECONDS_MAX"): (0.1, 1.0),
    # An absence can lose the last packet of a transfer, which the simulated transport does not resend.
    (images, "TRANSFER_IDLE_TIMEOUT_SECONDS"): (2.0,),
    (images, "SNAPSHOT_SAVE_TIMEOUT_SECONDS"): (3.0,),
    # Reads, measurements, hashes and deletions of a few keys then take several reactor turns.
    (work, "SLICE_KEYS"): (5, 50),
    (scan, "SLICE_KEYS"): (3, 1000),
    (hash, "SLICE_KEYS"): (20, 1000),
    (store_applier, "SLICE_KEYS"): (2, 1000),
    # A seed writes little, and for less time than usually passes between two purges.
    (snapshots, "PURGE_INTERVAL_SECONDS"): (0.3,),
    (simulated_host, "WAL_SEGMENT_BYTES"): (2048, 8192),
}


class DenseSimulation(Simulation):
    """A `Simulation` whose members run all their storage jobs at once while faults are injected."""

    has_load_phases = False

    def __init__(
        self, seed: int, members: int = 3, kinds: Sequence[str] = tuple(FAULT_KINDS), transcript: bool = False
    ) -> None:
        flags = choose_flags(World(seed).random("dense flags"), DENSE_FLAG_CHOICES)
        has_few_faults = World(seed).random("dense faults").random() < FEW_FAULTS_PROBABILITY
        ordinary_kinds = [kind for kind in kinds if kind in MILD_FAULT_KINDS or not has_few_faults]
        super().__init__(seed, members, ordinary_kinds, transcript, flags)
        self._random = self.world.random("dense")
        fixed_bytes = int(self._random.choice(FIXED_QUOTA_SHARES) * QUOTA_BYTES)
        for machine in self.cluster.machines:
            machine.page_layout = PageLayout(PAGE_BYTES, fixed_bytes=fixed_bytes)
        caller = self._new_caller("maintenance")
        caller.user = ROOT_USER
        self._maintenance_client = MaintenanceClient(self.cluster, caller)
        self._interruptions = Interruptions(self.cluster, kinds)
        self._applications: list[EmbeddedApplication] = []
        self._overlaps = Counter[JobPair]()
        self._states_by_index: dict[int, StateSummary] = {}
        self._is_dense = False
        self.world.on_ready.append(self._make_dense)

    def run(self, seconds: float = DEFAULT_DURATION_SECONDS) -> SimulationResult:
        with ExitStack() as patches:
            for (module, name), choices in DENSE_CONSTANT_CHOICES.items():
                patches.enter_context(patch.object(module, name, self._random.choice(choices)))
            result = super().run(seconds)
        return replace(result, overlaps=self._overlaps)

    def _prepare_process(self, process: MemberProcess) -> None:
        super()._prepare_process(process)
        OverlapCounter(process, self._overlaps, partial(self._interruptions.on_job_began, process))
        RestartRehearser(process, self._states_by_index, self._counts)

    def _make_dense(self, process: MemberProcess) -> None:
        if self._is_dense:
            self._applications.append(EmbeddedApplication(process, self.client_history))
            _slow_down(process, self._random.choice)

    def _serving_processes(self) -> list[MemberProcess]:
        processes = [machine.process for machine in self.cluster.machines]
        return [process for process in processes if process is not None and process.is_serving]

    def _inject_faults(self, seconds: float) -> None:
        self._is_dense = True
        for process in self._serving_processes():
            self._make_dense(process)
        self._maintenance_client.start()
        self._interruptions.start()
        self.world.clock.callLater(seconds, self._end_dense_phase)
        super()._inject_faults(seconds)

    def _end_dense_phase(self) -> None:
        self._is_dense = False
        space_manager.TICK_SECONDS = IDLE_SPACE_TICK_SECONDS  # `run` restores it.
        self._maintenance_client.stop()
        self._interruptions.stop()
        for application in self._applications:
            application.stop()
        for process in self._serving_processes():
            _slow_down(process, lambda choices: 0.0)

    def _verify_client_history(self, healed_at: float) -> list[Violation]:
        violations = super()._verify_client_history(healed_at)
        # A member that has lost a batch may serve from memory, and notice only when it opens its store.
        for machine in self.cluster.machines:
            machine.crash()
        if not self.cluster.wait_until(self.cluster.recovered, CLUSTER_START_TIMEOUT_SECONDS):
            self.world.problem("", f"the cluster did not start again: {self.cluster.machines}")
        return violations


def _slow_down(process: MemberProcess, choose: Callable[[Sequence[float]], float]) -> None:
    assert process.assembly is not None, "the member must be initialized"
    assert process.backend_thread is not None and process.worker_threads is not None, "the member must run"
    process.backend_thread.random_delay_seconds = choose(WRITER_DELAYS_SECONDS)
    process.worker_threads.random_delay_seconds = choose(WORKER_DELAYS_SECONDS)
    slice_pause_seconds = choose(SLICE_PAUSES_SECONDS)
    member = process.assembly.member
    member._slow_read_scheduler.pause_seconds = slice_pause_seconds
    member.apply_loop._scheduler.pause_seconds = slice_pause_seconds
    member.snapshot_transfer._scheduler.pause_seconds = slice_pause_seconds
