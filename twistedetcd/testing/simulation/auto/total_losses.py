"""
A self-managing cluster with backups and ``--restore-if-empty``, which loses all its volumes again and again.

Every restored cluster must equal a true earlier state, which is recent unless the target had faults.  No
empty cluster may form beside a backup, no two histories may serve at once, and no operator acts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import count
from tempfile import TemporaryFile
from typing import NamedTuple

from twisted.internet.defer import execute

from twistedetcd.apply import request as kinds
from twistedetcd.backup.environment import BackupEnvironment
from twistedetcd.backup.names import CHECKSUM_SUFFIX
from twistedetcd.interfaces import IBackend
from twistedetcd.pb.kv_pb2 import Event, KeyValue
from twistedetcd.pb.rpc_pb2 import PutRequest
from twistedetcd.snap.bbolt.reading import DBSnapshotReader
from twistedetcd.snap.install import install
from twistedetcd.startup.restoring.environment import RestoreEnvironment
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.testing.simulation.auto.disasters import FULL_STRENGTH_TIMEOUT_SECONDS
from twistedetcd.testing.simulation.auto.members import AutoCluster, AutoMachine
from twistedetcd.testing.simulation.backups.target import FaultyTarget, MemoryTarget, TargetFaults
from twistedetcd.testing.simulation.journal import JournalBackend
from twistedetcd.testing.simulation.process import WAL_SEGMENT_BYTES, MemberProcess
from twistedetcd.testing.simulation.revision_history import RevisionHistory
from twistedetcd.testing.simulation.threads import SimulatedThreads
from twistedetcd.util.work import run_to_completion
from twistedetcd.wal.opening import LogOptions

RESTORE_FLAGS = ("--backup-to=/backups", "--restore-if-empty")
LOST_SECONDS_MAX = 10.0
CATCH_UP_TIMEOUT_SECONDS = 400.0


class _TrueHistory(NamedTuple):
    """The keys with which a history began, and its changes since."""

    first_revision: int
    first_keys: dict[bytes, bytes]
    changes: RevisionHistory

    def states(self) -> Iterator[tuple[dict[bytes, bytes], float]]:
        """Yield each state, in one dictionary that is updated, with the time at which it ended."""
        keys = dict(self.first_keys)
        for revision in count(self.first_revision + 1):
            change = self.changes.change_at(revision)
            yield keys, float("inf") if change is None or change.at is None else change.at
            if change is None:
                return
            for event in change.events:
                if event.type == Event.PUT:
                    keys[event.kv.key] = event.kv.SerializeToString()
                else:
                    del keys[event.kv.key]


class SimulatedBackups:
    """
    Gives the members of a cluster one target, and checks how each of its histories begins.

    Attributes:
        storage: The backups.
        faults: The target's current faults.
        complete_until: If set, a restore must include all writes before this time.
    """

    def __init__(self, cluster: AutoCluster) -> None:
        self._cluster, self._world = cluster, cluster.world
        self.storage = MemoryTarget()
        self.faults = TargetFaults(cluster.world.clock, cluster.world.random("target"))
        self.complete_until: float | None = None
        self._histories: dict[str, _TrueHistory] = {}
        cluster.world.create_backup_environment = self._create_backup_environment
        cluster.create_restore_environment = self._create_restore_environment
        cluster.world.on_assembled.append(self._check_beginning)
        cluster.world.on_ready.append(self._check_one_history_serves)

    def _connect(self, process: MemberProcess) -> tuple[FaultyTarget, SimulatedThreads]:
        random = self._world.random(f"backups of run {process.number} of {process.machine.name}")
        target = FaultyTarget(self.storage, self.faults, lambda: process.has_exited)
        return target, SimulatedThreads(process.clock, process.machine.files, random, 2)

    def _create_backup_environment(self, process: MemberProcess) -> BackupEnvironment:
        (target, threads), machine = self._connect(process), process.machine
        return BackupEnvironment(
            target=target,
            run_in_thread=threads,
            files=machine.files,
            wall_clock=machine.read_wall_clock,
            randrange=machine.random.randrange,
            create_staging_file=lambda directory, size_bytes: TemporaryFile(),
        )

    def _create_restore_environment(self, process: MemberProcess) -> RestoreEnvironment:
        (target, threads), files = self._connect(process), process.machine.files

        def load_snapshot(
            image: DBSnapshotReader, directory: str, progress: Callable[[float], None]
        ) -> IBackend:
            backend = JournalBackend(files, directory)
            run_to_completion(install(backend, image))
            return backend

        return RestoreEnvironment(
            target=target,
            run_in_thread=threads,
            load_snapshot=load_snapshot,
            wall_clock=process.machine.read_wall_clock,
            wal_options=LogOptions(run_in_worker=execute, segment_bytes=WAL_SEGMENT_BYTES),
        )

    def _check_beginning(self, process: MemberProcess) -> None:
        machine = process.machine
        assert process.assembly is not None and isinstance(machine, AutoMachine)
        label, store = self._cluster.history_of(machine), process.assembly.member.store
        if label in self._histories:
            return
        keys = {KeyValue.FromString(record).key: bytes(record) for record in store.range(b"\0", b"")[0]}
        if store.revision > 1 and not machine.fork_label:  # An operator's recovery has a label.
            self._check_restored_keys(machine, keys, store.revision)
        elif store.revision == 1 and any(
            name.endswith(CHECKSUM_SUFFIX) for name in self.storage.content_by_name
        ):
            self._world.problem(machine.name, "formed an empty cluster beside a backup")
        self._histories[label] = _TrueHistory(store.revision, keys, self._cluster.chronicle)

    def _check_restored_keys(self, machine: AutoMachine, keys: dict[bytes, bytes], revision: int) -> None:
        histories = list(self._histories.values())
        ends = [[end for state, end in one.states() if state == keys] for one in histories]
        if not any(ends):
            self._world.problem(machine.name, "restored a state that never existed")
        elif self.complete_until is not None and max(ends[-1], default=0.0) < self.complete_until:
            self._world.problem(machine.name, f"restored a state that ended before {self.complete_until:.1f}")
        if any(one.first_revision + sum(1 for _ in one.states()) > revision for one in histories):
            self._world.problem(machine.name, f"reuses revisions after {revision}")

    def _check_one_history_serves(self, process: MemberProcess) -> None:
        serving = [one for one in self._cluster.machines if isinstance(one, AutoMachine) and one.is_serving]
        if len(labels := {*map(self._cluster.history_of, serving)}) > 1:
            self._world.problem(process.machine.name, f"serves beside another history: {sorted(labels)}")

    def is_complete(self) -> bool:
        """Return whether every member runs, and its backup has no lag."""
        assemblies = [machine.process and machine.process.assembly for machine in self._cluster.machines]
        return all(one and one.backups and not one.backups.status().lag_seconds for one in assemblies)


class TotalLosses:
    """Takes all volumes from a healthy cluster, and disturbs the restore that follows."""

    def __init__(self, cluster: AutoCluster, backups: SimulatedBackups) -> None:
        self._cluster, self._world, self._backups = cluster, cluster.world, backups
        self._random = cluster.world.random("total losses")
        self._machines = [one for one in cluster.machines if isinstance(one, AutoMachine)]
        self._values = count()

    def run_one(self) -> None:
        """Lose everything, and wait for the cluster's full strength."""
        cluster, random, backups = self._cluster, self._random, self._backups
        if not cluster.wait_until(backups.is_complete, CATCH_UP_TIMEOUT_SECONDS):
            self._world.problem("", "the backups did not catch up")
        self._write_for(random.uniform(1.0, 14.0))
        backups.complete_until = self._world.clock.seconds() - LOST_SECONDS_MAX
        volumes = self._lose_all()
        random.choice((self._interrupt, self._interrupt, self._break_target, self._lose_again))()
        self._require_full_strength()
        if random.random() < 0.3:
            self._return_volumes(volumes)

    def _lose_all(self) -> Sequence[tuple[SimulatedFiles, int, int]]:
        self._world.note("", "all volumes are lost")
        self._cluster.action_counts["total_losses"] += 1
        volumes = []
        for machine in self._machines:
            machine.crash()
            volumes.append((machine.files, machine.member_id, machine.cluster_id))
            machine.wipe()
        return volumes

    def _interrupt(self) -> None:
        """Cut the first seed's power at some steps of its restore."""
        first = self._machines[0]
        for _ in range(self._random.randrange(1, 4)):
            first.cut_power_after(self._random.randrange(90))
            self._cluster.wait_until(lambda: first.is_serving, 7.0)
        first.cancel_power_cut()

    def _break_target(self) -> None:
        faults = self._backups.faults
        faults.failure_probability = self._random.choice((0.1, 1.0))
        faults.late_write_probability = self._random.choice((0.0, 1.0))
        self._write_for(self._random.uniform(5.0, 20.0))
        faults.failure_probability = faults.late_write_probability = 0.0

    def _lose_again(self) -> None:
        """Lose the restored cluster too, perhaps before its first snapshot."""
        self._cluster.wait_until(lambda: self._machines[0].is_serving, 30.0)
        self._write_for(self._random.choice((0.0, 0.3, 8.0)))
        self._lose_all()

    def _return_volumes(self, volumes: Sequence[tuple[SimulatedFiles, int, int]]) -> None:
        """Restart all members on their old volumes, which were only late, and then empty those."""
        self._world.note("", "the old volumes return")
        self._cluster.wait_until(self._backups.is_complete, CATCH_UP_TIMEOUT_SECONDS)
        self._backups.complete_until = self._world.clock.seconds() - LOST_SECONDS_MAX
        for machine, (files, _, cluster_id) in zip(self._machines, volumes, strict=True):
            machine.crash()
            machine.files.mount(files)
            machine.cluster_id = cluster_id
        self._world.clock.advance(8.0)
        if serving := [machine for machine in self._machines if machine.is_serving]:
            self._world.problem("", f"{serving} serve a history that an automatic restore has replaced")
        self._lose_all()
        self._require_full_strength()

    def _require_full_strength(self) -> None:
        if not self._cluster.wait_until(self._cluster.has_full_strength, FULL_STRENGTH_TIMEOUT_SECONDS):
            self._world.problem("", f"the cluster did not restore itself: {self._machines}")

    def _write_for(self, seconds: float) -> None:
        end = self._world.clock.seconds() + seconds
        while self._world.clock.seconds() < end:
            process = self._random.choice(self._machines).process
            if process is not None and process.is_serving and process.assembly is not None:
                request = PutRequest(
                    key=b"total/%d" % self._random.randrange(5), value=b"%d" % next(self._values)
                )
                process.clock.soon(process.assembly.member.intake.propose_internal, kinds.PUT, request, None)
            self._world.clock.advance(0.3)
