"""
``--restore-if-empty``: restores an unused data directory from the backup target.

1. A thread builds the store in ``member.restoring``.  A crash leaves that, and the next start discards it.
2. The caller confirms again that no cluster exists, and the target that it has nothing newer.
3. One rename makes it the member.  A marker says that the target has no record of it yet.
4. `twistedetcd.startup.restoring.succession` writes that record before the member opens.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import closing
from functools import partial
from threading import Event
from typing import NamedTuple, TypeVar

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedetcd.backup.coverage import Coverage, format_time
from twistedetcd.backup.names import SnapshotFile
from twistedetcd.backup.planning import RestorePlan
from twistedetcd.backup.replay import Replay
from twistedetcd.config import Config
from twistedetcd.conventions.history import Beginning, new_history
from twistedetcd.errors import BackupError, MemberError, StoppedError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.directories import sync_directory_tree
from twistedetcd.files.history import write_history
from twistedetcd.files.identity import read_identity, write_identity
from twistedetcd.files.space import require_free_space
from twistedetcd.server.auto.leader import MustWait
from twistedetcd.snap.bbolt.reading import DBSnapshotReader
from twistedetcd.startup.applier_plugins import ApplierPlugins
from twistedetcd.startup.auto.volume import DirectoryWatch
from twistedetcd.startup.auto.waiting import AutoEnvironment
from twistedetcd.startup.initial_cluster import JoinInfo
from twistedetcd.startup.restoring.new_cluster import RewrittenStore, rewrite_for_new_cluster, write_first_wal
from twistedetcd.startup.restoring.selection import (
    REVISION_BUMP,
    Selection,
    describe_manual_restore,
    select_backup,
)
from twistedetcd.startup.restoring.succession import mark_unrecorded

RETRY_SECONDS_MIN, RETRY_SECONDS_MAX = 3.0, 300.0
LOOK_SECONDS = 0.5
BUILDS_MAX = 2
"""One more upload of the lost cluster may arrive during a restore.  Further ones are a running cluster's."""
_ResultT = TypeVar("_ResultT")


class _Prepared(NamedTuple):
    """A store that is complete in the staging directory."""

    selection: Selection
    membership: JoinInfo
    store: RewrittenStore
    description: str


class AutomaticRestore:
    """
    The restore of an unused directory, whose lock the caller holds.

    Attributes:
        is_target_empty: Whether the last look at the target found no backup at all.
    """

    _log = Logger()

    def __init__(
        self, config: Config, environment: AutoEnvironment, directory: DataDirectory, watch: DirectoryWatch
    ) -> None:
        assert environment.backups is not None, "the flag requires a backup target"
        self._config, self._environment, self._backups = config, environment, environment.backups
        self._directory, self._watch = directory, watch
        self._staged = directory.automatic_restore_staging
        self._prepared: _Prepared | None = None
        self._obstacle, self._retry_at = "", 0.0
        self._is_abandoned = Event()
        self.is_target_empty = False

    async def prepare(self, membership: JoinInfo) -> bool:
        """
        Build the store of a new cluster from the newest backup; return false if the target has none at all.

        Raises:
            MustWait: The target is unusable, or it is not certain what to restore.
            DirectoryChangedError: The data directory is no longer empty, or is another one.
        """
        clock = self._environment.clock
        started_at = clock.seconds()
        if self._obstacle and started_at < self._retry_at:
            raise MustWait(self._obstacle)
        build_count = 0
        try:
            while (selection := await self._run(self._select)) is not None:
                prepared, self.is_target_empty = self._prepared, False
                if prepared and (prepared.selection.fingerprint, prepared.membership) == (
                    selection.fingerprint,
                    membership,
                ):
                    return True
                if (build_count := build_count + 1) > BUILDS_MAX:
                    raise BackupError(
                        f"a member is still writing to this cluster's backup in {self._config.backup_to}; "
                        "stop it, or for a drill, use a copy of the target"
                    )
                self._prepared = None
                self._log.warn(
                    "the cluster is empty; restoring it from {target}", target=self._config.backup_to
                )
                self._prepared = await self._run(partial(self._build_store, selection, membership))
        except BackupError as error:
            self._obstacle = str(error)
        except OSError as error:
            self._obstacle = f"cannot restore from {self._config.backup_to}: {error}"
        else:
            self.is_target_empty = True
            return False
        self.is_target_empty = False
        # Downloading a damaged backup again and again must not keep the target busy.
        pause_seconds = max(RETRY_SECONDS_MIN, min(3 * (clock.seconds() - started_at), RETRY_SECONDS_MAX))
        self._retry_at = clock.seconds() + pause_seconds
        raise MustWait(self._obstacle)

    def commit(self) -> None:
        """Make the prepared store this directory's member.  Blocks, briefly."""
        assert self._prepared is not None, "call prepare first"
        selection, membership, store, description = self._prepared
        history = new_history(
            membership.cluster_id, Beginning.RESTORED, self._environment.randrange
        )._replace(
            ancestor_ids=selection.ancestor_ids,
            first_revision=store.bumped_revision,
        )
        self._watch.require_unchanged()
        if (identity := read_identity(self._directory)) is not None:
            write_identity(self._staged, identity._replace(reserved_by="", initial_members=()))
        write_history(self._staged, history)
        # With a clock that is behind, the restored history would seem to have continued after its restore.
        time_ms = max(round(1000 * self._backups.wall_clock()), selection.history.end_ms)
        mark_unrecorded(self._staged, membership.cluster_id, time_ms)
        with self._directory.replacing_unused_member(self._watch.require_no_store):
            write_first_wal(self._staged, self._backups.wal_options, membership, store.cluster_version)
        self._prepared = None
        self._environment.actions.record(
            "restore_backup",
            f"{description}; the new history is {history.id}, from revision {store.bumped_revision}",
        )

    def discard(self) -> None:
        """Stop the work in progress, and remove what is not committed."""
        self._is_abandoned.set()
        self._directory.discard_automatic_restore()

    async def _run(self, work: Callable[[], _ResultT]) -> _ResultT:
        """Run blocking work, and meanwhile keep looking for a volume that arrives late."""
        outcome: Deferred[_ResultT] = self._backups.run_in_thread(work)
        try:
            while not outcome.called:
                pause = deferLater(self._environment.clock, LOOK_SECONDS, lambda: None)
                await pause
                self._watch.require_unchanged()
        except BaseException:
            outcome.addErrback(lambda failure: None).cancel()  # The error that is being raised has priority.
            raise
        return await outcome

    def _select(self) -> Selection | None:
        self._backups.require_target()
        return select_backup(self._config, self._backups.target, self._warn)

    def _warn(self, text: str) -> None:
        self._log.warn("restoring a backup: {reason}", reason=text)

    def _check_progress(self, fraction: float = 0.0) -> None:
        if self._is_abandoned.is_set():
            raise StoppedError

    def _build_store(self, selection: Selection, membership: JoinInfo) -> _Prepared:
        """Try each snapshot of each plan, until one gives the point."""
        errors = []
        for coverage, plan in selection.plans:
            for snapshot in plan.snapshots:
                try:
                    return self._replay(selection, membership, (coverage, plan), snapshot)
                except MemberError as error:
                    self._warn(str(error))
                    errors.append(str(error))
        self._check_progress()
        self._staged.files.remove_directory(self._staged.member)
        manual_restore = describe_manual_restore(self._config, selection.highest_revision)
        raise BackupError(f"the backup cannot be restored: {errors[0]}; {manual_restore}")

    def _replay(
        self,
        selection: Selection,
        membership: JoinInfo,
        way: tuple[Coverage, RestorePlan],
        start: SnapshotFile,
    ) -> _Prepared:
        (coverage, plan), staged, files = way, self._staged, self._staged.files
        self._check_progress()
        files.remove_directory(staged.member)
        files.make_directory(staged.store.path)
        path, offset = os.path.join(staged.member, "snapshot.db"), 0
        with closing(files.open(path, create=True)) as file:
            for chunk in coverage.timeline.read_snapshot(start):
                self._check_progress()
                require_free_space(files, staged.member, len(chunk), "download the backup")
                file.write(offset, chunk)
                offset += len(chunk)
            backend = self._backups.load_snapshot(
                DBSnapshotReader(file), staged.store.path, self._check_progress
            )
        with closing(backend):
            files.remove(path)
            replay = Replay(
                coverage.timeline, start, plan.goal, ApplierPlugins(self._config.applier).applier_wrappers
            )
            replay.run(backend, self._check_progress)
            bump = max(0, selection.highest_revision - replay.revision) + REVISION_BUMP
            store = rewrite_for_new_cluster(backend, membership, bump)
        sync_directory_tree(files, staged.member)
        return _Prepared(selection, membership, store, self._describe(selection, replay, plan.time_ms))

    def _describe(self, selection: Selection, replay: Replay, time_ms: int) -> str:
        """Say which point is restored, and what may have been lost."""
        complete_until = format_time(selection.history.end_ms)
        point = f"revision {replay.revision}" + (f" as of {format_time(time_ms)}" if time_ms else "")
        last_revision = max(one.highest_revision for one in selection.history.timelines)
        if replay.revision < last_revision:
            loss = f"later revisions, up to {last_revision} at {complete_until}, are left out as requested"
        else:
            loss = f"any write after {complete_until} is lost"
        return (
            f"restored {point} of history {selection.ancestor_ids[0]} from {self._config.backup_to}; {loss}"
        )
