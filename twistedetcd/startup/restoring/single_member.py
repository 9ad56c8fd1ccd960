"""``--restore-if-empty`` for a single member, which has no seeds to ask."""

from __future__ import annotations

from contextlib import closing

from twistedetcd.config import Config
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.identity import read_identity
from twistedetcd.server.auto.leader import MustWait
from twistedetcd.startup.auto.volume import DirectoryChangedError, DirectoryWatch, wait_until_settled
from twistedetcd.startup.auto.waiting import AutoEnvironment, WaitLog, lock_directory
from twistedetcd.startup.initial_cluster import compute_bootstrap_join_info
from twistedetcd.startup.nearby_data import check_nearby_data
from twistedetcd.startup.restoring.automatic import AutomaticRestore
from twistedetcd.startup.restoring.succession import wait_until_history_is_current
from twistedetcd.startup.wal_selection import select_configured_wal


async def restore_single_member(config: Config, environment: AutoEnvironment) -> None:
    """
    Return once the member may open: with its own data, restored, or empty because there is no backup at all.

    Raises:
        MemberError: The flags or the directories do not allow a start.
        OSError: Disk I/O failed.
    """
    directory = DataDirectory(config.data_dir, config.wal_dir, environment.files)
    wal = select_configured_wal(config, environment.files)
    while True:
        if not wal.exists() or directory.has_automatic_restore:
            directory.reject_unfinished_restore(has_wal=wal.exists(), is_resuming=True)
            lock, _ = await lock_directory(directory, environment)
            with closing(lock):
                directory.discard_automatic_restore()
                try:
                    if not wal.exists() and _is_unused(directory):
                        await _restore(config, environment, directory)
                except DirectoryChangedError:
                    await wait_until_settled(environment.clock, directory)
                    continue
        has_data = wal.exists()
        # If the operator moves replaced data aside meanwhile, the directory is empty again.
        if config.force_new_cluster or not has_data:
            return
        if not await wait_until_history_is_current(config, environment, directory):
            return


def _is_unused(directory: DataDirectory) -> bool:
    """Return whether no part of a member is left, which opening it reports instead."""
    record = read_identity(directory)
    return not directory.files.list(directory.store.path) and (record is None or record.owner is None)


async def _restore(config: Config, environment: AutoEnvironment, directory: DataDirectory) -> None:
    check_nearby_data(config, environment.files)
    membership, waits = compute_bootstrap_join_info(config), WaitLog(environment.clock)
    watch = DirectoryWatch(config, directory)
    restore = AutomaticRestore(config, environment, directory, watch)
    environment.on_waiting("backup")
    try:
        while True:
            try:
                if await restore.prepare(membership):
                    restore.commit()
                return
            except MustWait as wait:
                await waits.wait("restore a backup", str(wait))
                watch.require_unchanged()
    finally:
        restore.discard()
