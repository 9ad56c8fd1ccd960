"""
Builds the member that an automatic restore has decided on.

1. A thread builds the store in ``member.restoring``.  After a crash, the next start discards that directory.
2. The caller checks with a later listing of the target that this is still the right backup to restore.
3. One rename makes that directory the member's data.  A marker says that the target has no record of it yet.
4. `twistedetcd.runtime.joining.restoring.succession` writes that record before the member opens.
"""

import os
from contextlib import closing
from typing import NamedTuple

from twisted.internet.defer import Deferred

from twistedetcd.backup.catalog import Timeline
from twistedetcd.backup.coverage import format_time
from twistedetcd.backup.names import SnapshotFile
from twistedetcd.backup.planning import RestorePlan
from twistedetcd.backup.replay import Replay
from twistedetcd.backup.restore_advice import describe_manual_restore
from twistedetcd.backup.restore_decision import LATEST, REVISION_BUMP, Situation
from twistedetcd.backup.survey import Plans
from twistedetcd.config import Config
from twistedetcd.conventions.history import Beginning, new_history
from twistedetcd.errors import BackupError, MemberError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.directories import sync_directory_tree
from twistedetcd.files.history import write_history
from twistedetcd.files.identity import read_identity, write_identity
from twistedetcd.files.space import require_free_space
from twistedetcd.member_data.applier_plugins import ApplierPlugins
from twistedetcd.member_data.initial_cluster import JoinInfo
from twistedetcd.member_data.new_cluster import (
    NewWAL,
    RewrittenStore,
    rewrite_for_new_cluster,
    write_first_wal,
)
from twistedetcd.member_data.volume import DirectoryWatch
from twistedetcd.plugin_features import close_for_deletion
from twistedetcd.runtime.joining.restoring.succession import mark_unrecorded
from twistedetcd.runtime.joining.restoring.target_work import TargetWork
from twistedetcd.runtime.joining.waiting import AutoEnvironment
from twistedetcd.snap.bbolt.reading import DBSnapshotReader
from twistedetcd.util.logger import Logger


class Order(NamedTuple):
    """What to restore: the history that ``situation`` has chosen, and the members of the new cluster."""

    situation: Situation
    plans: Plans
    membership: JoinInfo

    @property
    def key(self) -> object:
        """A built store is reused while this value is unchanged.  An uploaded new revision changes it."""
        situation, (_, plan) = self.situation, self.plans.ways[0]
        return situation.ancestor_ids, situation.target.our_revision, plan.goal, self.membership


class BuiltStore(NamedTuple):
    """A store that is complete in the staging directory, with the revision and time of its state."""

    key: object
    store: RewrittenStore
    revision: int
    time_ms: int


class StagedRestore:
    """
    Rebuilds a store from a backup in a staging directory, and then commits or discards that store.

    The data directory must be unused, and the caller must hold the data directory's lock.
    """

    _log = Logger()

    def __init__(
        self, config: Config, environment: AutoEnvironment, directory: DataDirectory, watch: DirectoryWatch
    ) -> None:
        assert environment.backups is not None, "the flag requires a backup target"
        self._config, self._environment, self._backups = config, environment, environment.backups
        self._directory, self._watch = directory, watch
        self._staged = directory.automatic_restore_staging
        self._work: TargetWork | None = None

    def build(self, order: Order) -> Deferred[BuiltStore]:
        """Build a store.  The result can be cancelled, and fails with `BackupError` or `OSError`."""
        work = self._work = TargetWork(self._environment.clock, self._backups)
        return work.run(lambda: self._try_each_snapshot(order, work))

    def commit(self, order: Order, staged: BuiltStore) -> None:
        """Turn the staged store into the member's data, with a new history and WAL.  Blocks briefly."""
        situation, membership, store = order.situation, order.membership, staged.store
        history = new_history(membership.cluster_id, Beginning.RESTORED, self._environment.randrange)
        history = history._replace(ancestor_ids=situation.ancestor_ids, first_revision=store.bumped_revision)
        self._watch.require_unchanged()
        if (identity := read_identity(self._directory)) is not None:
            write_identity(self._staged, identity._replace(reserved_by="", initial_members=()))
        write_history(self._staged, history)
        # Release 0.4.0 compares this time with the backup's end, so a slow clock must not make it earlier.
        time_ms = max(round(1000 * self._backups.wall_clock()), situation.chosen.end_ms)
        ancestors = (other for other in situation.target.histories if other.ids & {*history.ancestor_ids})
        counts = {name: count for ancestor in ancestors for name, count in ancestor.upload_counts.items()}
        mark_unrecorded(self._staged, membership.cluster_id, time_ms, counts)
        with self._directory.replacing_unused_member(self._watch.require_no_store):
            wal = NewWAL(self._staged, self._config.wal, self._backups.wal_options)
            write_first_wal(wal, membership, store)
        for text in order.plans.warnings:
            self._warn(text)
        self._environment.actions.record(
            "restore_backup",
            f"{self._describe(situation, staged)}; the new history is {history.id}, "
            f"from revision {store.bumped_revision}",
        )

    def discard(self) -> None:
        """Delete the staging directory.  Cancel any build first: this waits until it stops writing."""
        if self._work is not None:
            self._work.wait_for_local_work()
        self._directory.discard_automatic_restore()

    def _warn(self, text: str) -> None:
        self._log.warn("restoring a backup: {reason}", reason=text)

    def _try_each_snapshot(self, order: Order, work: TargetWork) -> BuiltStore:
        errors = []
        for coverage, plan in order.plans.ways:
            timeline = coverage.timeline.read_through(work.target)
            for snapshot in plan.snapshots:
                try:
                    return self._replay(order, work, timeline, (plan, snapshot))
                except MemberError as error:
                    self._warn(str(error))
                    errors.append(str(error))
        work.watched.check()
        self._staged.files.remove_directory(self._staged.member)
        manual_restore = describe_manual_restore(self._config)
        raise BackupError(f"the backup cannot be restored: {errors[0]}; {manual_restore}")

    def _replay(
        self, order: Order, work: TargetWork, timeline: Timeline, way: tuple[RestorePlan, SnapshotFile]
    ) -> BuiltStore:
        (plan, start), staged, files, check = way, self._staged, self._staged.files, work.watched.check
        check()
        files.remove_directory(staged.member)
        files.make_directory(staged.store.path)
        path, offset = os.path.join(staged.member, "snapshot.db"), 0
        with closing(files.open(path, create=True)) as file:
            for chunk in timeline.read_snapshot(start):
                require_free_space(files, staged.member, len(chunk), "download the backup")
                file.write(offset, chunk)
                offset += len(chunk)
            backend = self._backups.load_snapshot(DBSnapshotReader(file), staged.store.path, check)
        try:
            files.remove(path)
            replay = Replay(timeline, start, plan.goal, ApplierPlugins(self._config.applier).applier_wrappers)
            replay.run(backend, check)
            bumped_revision = max(order.situation.target.highest_revision, replay.revision) + REVISION_BUMP
            store = rewrite_for_new_cluster(backend, order.membership, bumped_revision)
        except BaseException:
            close_for_deletion(backend)
            raise
        backend.close()
        sync_directory_tree(files, staged.member)
        return BuiltStore(order.key, store, replay.revision, plan.time_ms)

    def _describe(self, situation: Situation, staged: BuiltStore) -> str:
        """Say which point is restored, and what may have been lost."""
        last_revision, complete_until = (
            situation.chosen.highest_revision,
            format_time(situation.chosen.end_ms),
        )
        point = f"revision {staged.revision}" + (
            f" as of {format_time(staged.time_ms)}" if staged.time_ms else ""
        )
        if staged.revision < last_revision:
            fate = "cannot be restored" if situation.point == LATEST else "are left out as requested"
            loss = f"later revisions, up to {last_revision} at {complete_until}, {fate}"
        else:
            loss = f"any write after {complete_until} is lost"
        return (
            f"restored {point} of history {situation.ancestor_ids[0]} from {self._config.backup_to}; {loss}"
        )
