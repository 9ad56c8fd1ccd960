"""
Checks the rule of backups: a restore gives exactly the state that the cluster had at the requested point, or
it fails and names the nearest points that it can give.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing
from math import inf
from random import Random
from typing import NamedTuple

from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.backup.catalog import find_timelines
from twistedetcd.backup.coverage import Coverage
from twistedetcd.backup.histories import BackupHistory, group_by_history
from twistedetcd.backup.planning import RestorePlan, RestorePoint, plan_restore, plan_restores
from twistedetcd.backup.replay import Replay, ReplayGoal
from twistedetcd.backup.targets import Target
from twistedetcd.errors import BackupError
from twistedetcd.mvcc.store import Store
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.snap.bbolt.reading import DBSnapshotReader
from twistedetcd.snap.install import install
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.testing.simulation.backups.lineage import Lineage, read_non_key_state
from twistedetcd.testing.simulation.machine import Machine
from twistedetcd.testing.simulation.world import World
from twistedetcd.util.work import run_to_completion

STALENESS_SECONDS_MAX = 2.05
"""The documented bound, and the drift of the simulated clocks."""
LEADER_TIME_STALENESS_SECONDS_MAX = 5.0
ROUNDING_SECONDS = 0.002
RANDOM_TIME_COUNT = 12
"""Times for which each check plans a restore, per timeline."""


class RestoredState(NamedTuple):
    """The position that a restore reached, its keys, and the lineages that had its content there."""

    last_index: int
    revision: int
    records: Sequence[bytes]
    lineages: Sequence[Lineage]


class RestoreChecker:
    """
    Restores random points of every timeline in a target, and reports violations to the world.

    Args:
        world: The world of the cluster.
        target: The backups, without faults.
        lineages: The cluster's lineage, and those of its clones.  The list may grow.
        machines: Every machine that has run a member.  The list may grow.

    Attributes:
        counts: How many restores succeeded, by the leader's times or at all, and how many were refused.
    """

    def __init__(
        self, world: World, target: Target, lineages: Sequence[Lineage], machines: Sequence[Machine]
    ) -> None:
        self._world, self._backup_target = world, target
        self._lineages, self._machines = lineages, machines
        self._random = world.random("restores")
        self.counts = Counter(restores=0, refusals=0, leader_times=0)

    def list_timelines(self) -> list[Coverage]:
        """Return what each timeline in the target can restore now."""
        return [Coverage(timeline, self._report_problem) for timeline in find_timelines(self._backup_target)]

    def check_all_timelines(self) -> None:
        """Restore the points that ``backup list`` offers, and arbitrary ones."""
        coverages = self.list_timelines()
        for coverage in coverages:
            for point in self._offered_points(coverage):
                self._check_point(coverage, point, is_offered=True)
            for point in self._arbitrary_points(coverage):
                self._check_point(coverage, point, is_offered=False)
        for history in group_by_history(coverages):
            best, *others = history.timelines
            try:
                self._check_continues(best, [other for other in others if other.ranges])
                self._check_history(history)
            except BackupError as error:
                self._report_problem(f"restoring the ends of the history of {best.timeline.id}: {error}")

    def _check_continues(self, best: Coverage, others: Sequence[Coverage]) -> None:
        lineages = self._restore_end(best).lineages if others else ()
        for other in others:
            # A clone that has made no writes differs from its original only in its last indexes.
            end = self._restore_end(other)
            if not any(lineage.has_keys(end.revision, end.records) for lineage in lineages):
                self._report_problem(f"{best.timeline.id} is said to continue {other.timeline.id}")

    def _check_history(self, history: BackupHistory) -> None:
        """Check that a history gives a revision of any of its timelines, and never an early end silently."""
        ranges = [restorable for coverage in history.timelines for restorable in coverage.ranges]
        if not ranges:
            return
        restorable = self._random.choice(ranges)
        revision = self._draw_from(restorable.first_revision, restorable.last_revision)
        plans = plan_restores(history, RestorePoint(revision), lambda _: None)
        if self._restore(*self._random.choice(plans)).revision != revision:
            self._report_problem(
                f"the history of {plans[0][0].timeline.id} does not give revision {revision}"
            )
        warnings: list[str] = []
        try:
            plans = plan_restores(history, RestorePoint(), warnings.append)
        except BackupError:
            self.counts["refusals"] += 1
            return
        highest = max(coverage.highest_revision for coverage in history.timelines)
        if not warnings and self._restore(*plans[-1]).revision < highest:
            self._report_problem(f"the latest state of {plans[-1][0].timeline.id} lacks revision {highest}")

    def _offered_points(self, coverage: Coverage) -> Iterator[RestorePoint]:
        for restorable in coverage.ranges:
            yield RestorePoint(revision=self._draw_from(restorable.first_revision, restorable.last_revision))
            for first_ms, last_ms in self._random.sample(restorable.times, min(3, len(restorable.times))):
                yield RestorePoint(time_ms=self._draw_from(first_ms, last_ms))

    def _draw_from(self, first: int, last: int) -> int:
        return self._random.choice((first, last, self._random.randint(first, last)))

    def _arbitrary_points(self, coverage: Coverage) -> Iterator[RestorePoint]:
        random = self._random
        yield RestorePoint(revision=random.randint(1, coverage.highest_revision + 5))
        machines = self._machines_of(coverage)
        for _ in range(RANDOM_TIME_COUNT):
            instant, history = random.uniform(0, self._world.clock.seconds()), random.choice(machines)
            offset = next(
                offset for since, offset in reversed(history.wall_clock_offsets) if since <= instant
            )
            yield RestorePoint(time_ms=int((instant + offset) * 1000))

    def _machines_of(self, coverage: Coverage) -> list[Machine]:
        return [
            machine for machine in self._machines if f"/{machine.member_id:x}/" in coverage.timeline.directory
        ]

    def _check_point(self, coverage: Coverage, point: RestorePoint, is_offered: bool) -> None:
        subject = f"restoring {point} from {coverage.timeline.id}"
        try:
            plan = plan_restore(coverage, point, lambda warning: None)
            state = self._restore(coverage, plan)
            is_last = point.revision is None or plan.is_open_ended or self._precedes_write(coverage, state)
        except BackupError as error:
            self.counts["refusals"] += 1
            if is_offered or (coverage.ranges and "--to=" not in str(error)):
                self._report_problem(f"{subject}, which is {'' if is_offered else 'not '}offered: {error}")
            return
        self.counts["restores"] += 1
        if not state.lineages:
            self._report_problem(f"{subject} gave a state that never existed")
        elif point.revision not in (None, state.revision):
            self._report_problem(f"{subject} gave revision {state.revision}")
        elif not is_last:
            self._report_problem(f"{subject} did not give the last state at that revision")
        elif point.time_ms is not None and not self._was_current_at(coverage, plan, state, point.time_ms):
            self._report_problem(f"{subject} gave revision {state.revision}, which is of another time")

    def _precedes_write(self, coverage: Coverage, state: RestoredState) -> bool:
        """Return whether the entry after a state writes the next revision."""
        snapshots = [
            snapshot
            for snapshot in coverage.timeline.present_snapshots
            if snapshot.last_index <= state.last_index
        ]
        plan = RestorePlan(snapshots[-1:], ReplayGoal(state.last_index + 1))
        return self._restore(coverage, plan).revision > state.revision

    def _was_current_at(
        self, coverage: Coverage, plan: RestorePlan, state: RestoredState, time_ms: int
    ) -> bool:
        machines, staleness = self._machines_of(coverage), STALENESS_SECONDS_MAX
        if plan.goal.revision != inf:
            self.counts["leader_times"] += 1
            machines, staleness = list(self._machines), LEADER_TIME_STALENESS_SECONDS_MAX
        lifetimes = [
            lineage.lifetime_of_state(state.last_index, state.revision) for lineage in state.lineages
        ]
        return any(
            start - ROUNDING_SECONDS <= instant <= end + staleness
            for machine in machines
            for instant in _instants_showing(machine, time_ms / 1000)
            for start, end in lifetimes
        )

    def _restore_end(self, coverage: Coverage) -> RestoredState:
        point = RestorePoint(revision=coverage.ranges[-1].last_revision)
        return self._restore(coverage, plan_restore(coverage, point, self._report_problem))

    def _restore(self, coverage: Coverage, plan: RestorePlan) -> RestoredState:
        """Replay from one of the plan's snapshots; any of them must do."""
        snapshot, backend = self._random.choice(plan.snapshots[:2]), MemoryBackend()
        with closing(SimulatedFiles(Random(0)).open("/snapshot", create=True)) as file:
            file.write(0, b"".join(coverage.timeline.read_snapshot(snapshot)))
            run_to_completion(install(backend, DBSnapshotReader(file)))
        replay = Replay(coverage.timeline, snapshot, plan.goal, lambda spec: ())
        replay.run(backend, lambda fraction: None)
        with closing(WriteBuffer(backend)) as write_buffer:
            store = Store(write_buffer)
            run_to_completion(store.restore())
            records, non_key_state = store.range(b"\0", b"")[0], read_non_key_state(write_buffer)
        lineages = [
            lineage
            for lineage in self._lineages
            if lineage.has_keys(store.revision, records)
            and lineage.has_non_key_state(replay.index, non_key_state)
        ]
        return RestoredState(replay.index, store.revision, records, lineages)

    def _report_problem(self, text: str) -> None:
        self._world.problem("backup", text)


def _instants_showing(machine: Machine, wall_seconds: float) -> Iterator[float]:
    """Yield the simulated times at which a machine's wall clock showed a time, or was set across it."""
    history = machine.wall_clock_offsets
    for (since, offset), (until, next_offset) in zip(history, [*history[1:], (inf, 0.0)], strict=True):
        if since - ROUNDING_SECONDS <= wall_seconds - offset <= until:
            yield wall_seconds - offset
        elif until + offset < wall_seconds < until + next_offset:
            yield until
