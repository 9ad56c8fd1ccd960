"""
A self-managing cluster with backups and ``--restore-if-empty`` loses all its volumes, in one of `DISASTERS`.

- Every restore is exact; see `restore_checks`.
- A restore waits only for the reason that the disaster gives it, so an ordinary one never waits.  Once the
  operator has followed the logged advice, the cluster returns.
- Seeds that lack the flag form no empty cluster.  They ask for the flag, and restore once any of them has it.
- The rehearsal of a healthy cluster predicts whether its total loss waits, and why.
- A member with a key uploads no plain data, and no member deletes a file whose key it lacks.  Some seeds
  encrypt from the start, and some end with one of `KEY_CHANGES`.
- If the timelines from before a change of keys fill the target, snapshots resume once those have expired.
  They stay for as long as no later snapshot is intact.
"""

from collections.abc import Callable, Collection, Mapping
from functools import partial

from twisted.logger import globalLogPublisher

from twistedetcd.backup.coverage import format_time
from twistedetcd.backup.names import CHECKSUM_SUFFIX
from twistedetcd.backup.records import read_restore_records
from twistedetcd.backup.rehearsal import RETRY_SECONDS
from twistedetcd.backup.restore_decision import LATEST, QUIET_SECONDS, Reason
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.testing.simulation.auto.key_files import (
    NEW_KEY_FILE,
    OLD_KEY_FILE,
    ROTATION_KEY_FILES,
    WRONG_KEY_FILE,
)
from twistedetcd.testing.simulation.auto.restore_operator import RestoreOperator, recognize_cause
from twistedetcd.testing.simulation.auto.sites import Site
from twistedetcd.testing.simulation.backups.target import MemoryTarget

TIMEOUT_SECONDS = 400.0
REACTION_SECONDS = 4.0
FINAL_LOSS_PROBABILITY = 0.4
KEY_CHANGE_PROBABILITY = 0.6
FULL_TARGET_INTERVAL_SECONDS = 15.0
SPARE_SNAPSHOTS_PER_MEMBER = 1.5
"""The free space of a target that fills up: each new timeline's first snapshot fits, but not its second."""
RECOVERY_STEPS = ("quiet", "download", "commit", "record", "before_snapshot", "after_snapshot", "joining")


class _FailedError(Exception):
    """Ends a disaster whose problem has been reported."""


class TotalLosses:
    """Runs one disaster, and counts its outcomes as ``DISASTER:restored`` or ``DISASTER:REASON``."""

    def __init__(self, site: Site) -> None:
        self._site, self._world, self._counts = site, site.world, site.cluster.action_counts
        self._checks, self._storage = site.backups.checks, site.backups.storage
        self._random = site.world.random("total losses")
        self._operator = RestoreOperator()
        self._name = ""

    def run(self, name: str) -> None:
        """Run a disaster, and perhaps an ordinary loss, which must succeed whatever that has left behind."""
        self._name = name
        self._counts["wrong_clocks"] += self._site.has_wrong_clocks
        self._counts["encrypted"] += bool(self._site.machines[0].config.backup_key_file)
        globalLogPublisher.addObserver(self._operator)
        try:
            self._serve()
            if not self._site.machines[0].config.restore_if_empty:
                self._lose_without_flag()
            DISASTERS[name](self)
            if self._random.random() < FINAL_LOSS_PROBABILITY:
                self._name = "afterwards"
                self._serve()
                self.lose_after_rehearsal()
            if self._random.random() < KEY_CHANGE_PROBABILITY:
                self._name = self._random.choice(list(KEY_CHANGES))
                self._serve()
                KEY_CHANGES[self._name](self)
        except _FailedError as error:
            self._world.problem("", f"{self._name}: {error}")
        finally:
            globalLogPublisher.removeObserver(self._operator)

    # The invariants.

    def _wait_until(self, is_done: Callable[[], object], what: str) -> None:
        if not self._site.cluster.wait_until(lambda: bool(is_done()), TIMEOUT_SECONDS):
            raise _FailedError(f"timed out before {what}: {self._site.machines} {self._operator.waits}")

    def _serve(self) -> None:
        """Wait until the cluster is healthy, and write for a while."""
        self._site.is_writing = False  # A backup always lags behind a client.
        self._wait_until(self._site.is_healthy, "the cluster was healthy")
        self._site.is_writing = True
        self._world.clock.advance(self._random.uniform(1.0, 14.0))

    def _next_wait(self) -> Reason | None:
        """Return why the restore waits, or ``None`` once the cluster is back."""
        waits, cluster = self._operator.waits, self._site.cluster
        self._wait_until(lambda: waits or cluster.has_full_strength(), "the cluster was back")
        return next(iter(waits), None)

    def _require_return(self, required: Reason | None = None, allowed: Collection[Reason] = ()) -> None:
        """Require the cluster to return, after at most one wait that the operator ends."""
        reason = self._next_wait()
        if reason is not None and (reason is required or reason in allowed):
            self._world.clock.advance(REACTION_SECONDS)
            self._operator.follow_advice(self._site, self._operator.waits[reason])
        elif reason is None and required is not None:
            raise _FailedError(f"the restore did not wait for the reason {required}")
        if (unexpected := self._next_wait()) is not None:
            raise _FailedError(f"the restore waits unexpectedly: {self._operator.waits[unexpected]}")
        self._counts[f"{self._name}:{reason or 'restored'}"] += 1

    def lose_after_rehearsal(self, required: Reason | None = None) -> None:
        """Lose a healthy cluster, once the rehearsal has had time to confirm a finding."""
        site = self._site
        self._world.clock.advance(RETRY_SECONDS + 5)
        self._operator.waits.clear()
        predictions = {}
        for machine in site.seeds:
            assert machine.process is not None and machine.process.assembly is not None, "it is healthy"
            warnings = machine.process.assembly.member.warnings.current()
            texts = [warning.message for warning in warnings if warning.subject in ("rehearsal", "replaced")]
            predictions[machine.name] = " ".join(texts)
        site.lose_volumes()
        reason = self._next_wait()
        for name, text in predictions.items():
            if recognize_cause(text) is not reason or (text and reason is None):
                outcome = reason or "a restore"
                self._world.problem(name, f"the outcome is {outcome}, but the rehearsal predicted {text!r}")
        self._counts[f"predicted:{reason or 'restored'}"] += 1
        self._require_return(required)

    # The disasters.

    def _lose_without_flag(self) -> None:
        """Lose a cluster that lacks the flag, and give the flag to some seeds once they have asked for it."""
        site, name, self._name = self._site, self._name, "missing_flag"
        site.lose_volumes()
        self._wait_until(lambda: self._operator.was_asked_for_flag or site.is_serving, "a seed gave advice")
        self._world.clock.advance(self._random.uniform(0.0, 2 * QUIET_SECONDS))
        if site.is_serving:
            raise _FailedError("the seeds serve, although none can restore")
        for machine in self._random.sample(site.seeds, self._random.randint(1, len(site.seeds))):
            site.request_point(LATEST, [machine])
            machine.kill()
        self._require_return()
        site.request_point(LATEST)
        site.restart()
        self._serve()
        self._name = name

    def cut_power(self) -> None:
        """Cut the first seed's power at some steps of its restore."""
        self._site.lose_volumes()
        first = self._site.machines[0]
        for _ in range(self._random.randrange(1, 4)):
            first.cut_power_after(self._random.randrange(90))
            self._world.clock.advance(1.0)
            process = first.process
            self._wait_until(lambda: first.is_serving or first.process is not process, "a cut")  # noqa: B023
        first.cancel_power_cut()
        self._require_return()

    def break_target(self) -> None:
        """Let the target fail during a part of the restore."""
        faults = self._site.backups.faults
        self._site.lose_volumes()
        self._world.clock.advance(self._random.choice((0.0, self._random.uniform(0.0, 40.0))))
        faults.failure_probability = self._random.choice((0.1, 1.0))
        faults.late_write_probability = self._random.choice((0.0, 1.0))
        self._world.clock.advance(self._random.uniform(5.0, 20.0))
        faults.failure_probability = faults.late_write_probability = 0.0
        self._world.clock.advance(1.0)
        for reason in (Reason.UNREACHABLE, Reason.UNRECORDED, Reason.DAMAGED):
            self._operator.waits.pop(reason, None)
        self._require_return()

    def lose_again(self, step: str) -> None:
        """Lose everything again, at one of the `RECOVERY_STEPS`."""
        site, clock = self._site, self._world.clock
        site.lose_volumes()
        site.is_writing = self._random.random() < 0.7
        site.backups.faults.refused_suffix = ".db" if step == "before_snapshot" else ""
        old_files, parent_states = set(self._storage.content_by_name), self._checks.expected_states

        def has_snapshot() -> bool:
            return any(
                name.endswith(CHECKSUM_SUFFIX) for name in self._storage.content_by_name.keys() - old_files
            )

        if not clock.run_until(clock.seconds() + TIMEOUT_SECONDS, self._watch_for(step, has_snapshot)):
            raise _FailedError(f"the recovery did not reach this step: {self._operator.waits}")
        if step.endswith("snapshot"):
            clock.advance(self._random.choice((0.0, 1.0, 8.0, 15.0)))
        history = site.backups.history
        has_writes = history is not None and history.last_revision > history.first_revision
        site.lose_volumes()
        site.backups.faults.refused_suffix = ""
        if has_writes and not has_snapshot() and self._next_wait() is Reason.NO_SNAPSHOT:
            self._checks.expected_states = parent_states  # The operator agrees to lose those writes.
            self._require_return(Reason.NO_SNAPSHOT)
        else:
            self._require_return()

    def _watch_for(self, step: str, has_snapshot: Callable[[], bool]) -> Callable[[], bool]:
        """Return a test of whether the recovery that begins now has reached a step."""
        first, clock, counts, before = (
            self._site.machines[0],
            self._world.clock,
            self._counts,
            self._counts.copy(),
        )
        staging = DataDirectory(first.config.data_dir).automatic_restore_staging.member
        quiet_time = clock.seconds() + self._random.uniform(5.0, QUIET_SECONDS)
        action = self._random.choice(("add_learner", "join_cluster", "promote"))

        def is_committed() -> bool:
            return counts["restore_backup"] > before["restore_backup"]

        return {
            "quiet": lambda: clock.seconds() >= quiet_time,
            "download": lambda: first.files.exists(staging),
            "commit": is_committed,
            "record": lambda: is_committed() and bool(read_restore_records(self._storage, {})),
            "before_snapshot": lambda: first.is_serving,
            "after_snapshot": lambda: is_committed() and has_snapshot(),
            "joining": lambda: counts[action] > before[action] or self._site.cluster.has_full_strength(),
        }[step]

    def return_volumes(self) -> None:
        """Restore the cluster, and then restart it on its old volumes, which were only late."""
        site, volumes = self._site, []
        for machine in site.machines:
            machine.crash()
            volumes.append((machine.files, machine.cluster_id))
        site.lose_volumes()
        self._require_return()
        self._serve()
        site.lose_volumes()
        for machine, (files, cluster_id) in zip(site.machines, volumes, strict=True):
            machine.files.mount(files)
            machine.cluster_id = cluster_id
        self._require_return(Reason.REPLACED)

    def _lose_with_point(self) -> str:
        """Make a mistake, lose everything, and return the revision or time before the mistake."""
        site, clock, history = self._site, self._world.clock, self._site.backups.history
        assert history is not None, "the cluster serves"
        site.is_writing = False
        clock.advance(3.0)
        state, point = [dict(keys) for keys, _ in history.states()][-1], str(history.last_revision)
        offsets = [offset for machine in site.machines for _, offset in machine.wall_clock_offsets]
        if max(offsets) - min(offsets) <= 2 and self._random.random() < 0.7:
            point = format_time(round(1000 * site.machines[0].read_wall_clock()))
        clock.advance(3.0)
        site.is_writing = True
        clock.advance(12.0)
        site.lose_volumes()
        site.request_point(point)
        self._checks.expected_states, self._operator.wanted_point = [state], point
        return point

    def _forget_point(self) -> None:
        """Lose the restored cluster while it still has the value that has restored it."""
        self._name, self._operator.wanted_point = "forgotten_point", LATEST
        self._serve()
        self.lose_after_rehearsal(Reason.POINT_UNAVAILABLE)

    def request_point(self) -> None:
        """Restore a revision or time."""
        self._lose_with_point()
        self._require_return()
        self._forget_point()

    def request_different_points(self) -> None:
        """Give the point to only some seeds."""
        self._lose_with_point()
        seeds = self._site.seeds
        if len(seeds) > 1:
            self._site.request_point(
                LATEST, self._random.sample(seeds, self._random.randrange(1, len(seeds)))
            )
        self._require_return(Reason.POINTS_DIFFER if len(seeds) > 1 else None)
        self._site.request_point(LATEST)
        self._site.restart()

    def request_point_from_empty_target(self) -> None:
        """Give all seeds the point, but a wrong target."""
        self._lose_with_point()
        self._site.backups.storage_by_machine = dict.fromkeys(self._site.machines, MemoryTarget())
        self._require_return(Reason.POINT_WITHOUT_BACKUP)
        self._site.request_point(LATEST)
        self._site.restart()

    def give_different_targets(self) -> None:
        """Give some seeds an old copy of the target, or an empty one."""
        site, other, is_copy = self._site, MemoryTarget(), self._random.random() < 0.7
        other.content_by_name.update(self._storage.content_by_name if is_copy else {})
        self._world.clock.advance(20.0)
        site.lose_volumes()
        wrong = self._random.sample(site.seeds, self._random.randint(1, len(site.seeds)))[
            : len(site.seeds) - 1
        ]
        site.backups.storage_by_machine = dict.fromkeys(wrong, other)
        self._require_return(Reason.NEWER_ELSEWHERE if is_copy and site.seeds[0] in wrong else None)
        site.backups.storage_by_machine.clear()
        site.restart()

    def start_second_site(self) -> None:
        """Start a second site beside the running one, which may be idle."""
        self._site.is_writing = self._random.random() < 0.5
        self._operator.other_site, self._site = self._site, self._site.start_twin()
        self._require_return(Reason.STILL_WRITTEN)

    def start_two_sites(self) -> None:
        """Let two empty sites restore at about the same time."""
        first = self._site
        first.lose_volumes()
        self._world.clock.advance(self._random.choice((0.0, self._random.uniform(0.0, 6.0))))
        second = first.start_twin()
        self._wait_until(lambda: first.is_serving or second.is_serving or self._operator.waits, "a restore")
        self._world.clock.advance(15.0)
        if first.is_serving and second.is_serving:
            raise _FailedError("both sites serve")
        self._site, other = (second, first) if second.is_serving else (first, second)
        other.shut_down()
        self._operator.waits.clear()
        self._require_return(allowed=[Reason.RESTORED_TWICE, Reason.REPLACED])

    def split_sites(self) -> None:
        """Cut a site off from the target, so that a second one restores; then lose both."""
        first = self._site
        assert first.backups.history is not None, "the cluster serves"
        first.backups.faults.failure_probability = 1.0
        self._checks.expect_recent_state(first.backups.history, self._world.clock.seconds())
        self._site = second = first.start_twin()
        self._require_return()
        first.backups.faults.failure_probability = 0.0
        for site in (second, first):
            self._site = site
            self._serve()
        self._world.clock.advance(12.0)
        other, self._site = self._random.sample([first, second], 2)
        other.shut_down()
        self._site.restart()  # Otherwise the next rehearsal is ten minutes away.
        self._serve()
        assert self._site.backups.history is not None, "the cluster serves"
        self._operator.wanted_cluster_id = self._site.backups.history.cluster_id
        self.lose_after_rehearsal(Reason.SEVERAL_HISTORIES)

    # The changes of keys.

    def _roll_out(self, key_file: str) -> None:
        """Restart the members with a key file, one at a time."""
        self._operator.key_file = key_file
        for machine in self._site.machines:
            if machine.config.backup_key_file != key_file:
                self._site.give_key_file(key_file, [machine])
                machine.kill()
                self._serve()

    def lose_key(self, substitute: str) -> None:
        """Lose the key with the volumes.  If encryption is new, an older plain state is still there."""
        self._roll_out(OLD_KEY_FILE)
        self._world.clock.advance(self._random.uniform(12.0, 25.0))
        self._site.lose_volumes()
        self._site.give_key_file(substitute)
        self._require_return(Reason.MISSING_KEY)

    def rotate_key(self) -> None:
        """Rotate as the manual says, and lose everything when only some members use the new key."""
        site, (added, switched) = self._site, ROTATION_KEY_FILES
        self._roll_out(added)
        for machine in self._random.sample(site.machines, self._random.randint(1, len(site.machines))):
            site.give_key_file(switched, [machine])
            machine.kill()
            self._serve()
        self.lose_after_rehearsal()

    def replace_key(self) -> None:
        """Lose the key for good while the cluster runs, and continue with a new one."""
        self._roll_out(OLD_KEY_FILE)
        self._roll_out(NEW_KEY_FILE)
        self._site.restart()  # Otherwise the next rehearsal is ten minutes away.
        self._serve()
        self.lose_after_rehearsal()

    def fill_target(self, damages_snapshots: bool) -> None:
        """Change the key on a target that has no space for both the old and the new timelines."""
        site, clock, faults = self._site, self._world.clock, self._site.backups.faults
        files = self._storage.content_by_name
        window_seconds = FULL_TARGET_INTERVAL_SECONDS * site.machines[0].config.backup_keep
        site.is_writing = False  # The snapshots keep their size.
        site.set_backup_interval(FULL_TARGET_INTERVAL_SECONDS)
        site.restart()
        clock.advance(window_seconds)
        self._wait_for_new_snapshots()
        old_snapshots = self._snapshot_names()
        spare_bytes = SPARE_SNAPSHOTS_PER_MEMBER * max(len(files[name]) for name in old_snapshots)
        faults.capacity_bytes = sum(map(len, files.values())) + round(spare_bytes * len(site.machines))
        self._operator.key_file = ROTATION_KEY_FILES[-1]
        site.give_key_file(self._operator.key_file)
        site.restart()
        self._wait_for_new_snapshots()
        if damages_snapshots:
            faults.capacity_bytes = 0
            intact = old_snapshots & self._snapshot_names()
            files.update(dict.fromkeys(self._snapshot_names() - intact, b"damaged"))
            clock.advance(3 * window_seconds)
            if lost := intact - self._snapshot_names():
                raise _FailedError(f"deleted snapshots although no later one is intact: {sorted(lost)}")
            faults.capacity_bytes = None
            site.restart()  # Otherwise the next attempt is minutes away.
        else:
            clock.advance(window_seconds)
        self._wait_for_new_snapshots()
        self._counts["filled_target"] += faults.has_filled_up
        faults.capacity_bytes = None  # The timelines of the restored history need space too.
        site.restart()  # Otherwise the next rehearsal is ten minutes away.
        self._serve()
        self.lose_after_rehearsal()

    def _snapshot_names(self) -> set[str]:
        checksums = (name for name in self._storage.content_by_name if name.endswith(CHECKSUM_SUFFIX))
        return {name.removesuffix(CHECKSUM_SUFFIX) for name in checksums}

    def _wait_for_new_snapshots(self) -> None:
        earlier = self._snapshot_names()

        def is_done() -> bool:
            member_ids = {name.split("/")[1] for name in self._snapshot_names() - earlier}
            return len(member_ids) >= len(self._site.machines) and self._site.is_healthy()

        self._wait_until(is_done, "every member had saved another snapshot")


KEY_CHANGES: Mapping[str, Callable[[TotalLosses], None]] = {
    "lost_key": partial(TotalLosses.lose_key, substitute=""),
    "wrong_key": partial(TotalLosses.lose_key, substitute=WRONG_KEY_FILE),
    "rotated_key": TotalLosses.rotate_key,
    "replaced_key": TotalLosses.replace_key,
    "full_target": partial(TotalLosses.fill_target, damages_snapshots=False),
    "full_damaged_target": partial(TotalLosses.fill_target, damages_snapshots=True),
}
DISASTERS: Mapping[str, Callable[[TotalLosses], None]] = {
    "ordinary": TotalLosses.lose_after_rehearsal,
    **{f"again_{step}": partial(TotalLosses.lose_again, step=step) for step in RECOVERY_STEPS},
    "power_cuts": TotalLosses.cut_power,
    "broken_target": TotalLosses.break_target,
    "late_volumes": TotalLosses.return_volumes,
    "point": TotalLosses.request_point,
    "different_points": TotalLosses.request_different_points,
    "point_without_backup": TotalLosses.request_point_from_empty_target,
    "different_targets": TotalLosses.give_different_targets,
    "second_site": TotalLosses.start_second_site,
    "two_empty_sites": TotalLosses.start_two_sites,
    "split_sites": TotalLosses.split_sites,
}
"""A seed selects one by its remainder, so consecutive seeds run all of them."""
