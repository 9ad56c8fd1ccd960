"""The start loop: a member starts on its data, replaces it, enrolls, or restores a backup."""

from collections.abc import Awaitable, Callable
from contextlib import closing

from twistedetcd.config import Config
from twistedetcd.config.plugins import select_plugin
from twistedetcd.errors import DataDamagedError, MemberRemovedError
from twistedetcd.files.damage import discard_damage
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.member_data.applier_plugins import ApplierPlugins
from twistedetcd.member_data.initial_cluster import JoinInfo, check_seeds
from twistedetcd.member_data.nearby_data import check_nearby_data
from twistedetcd.member_data.volume import DirectoryChangedError, DirectoryWatch, wait_until_settled
from twistedetcd.member_data.wal_selection import select_configured_wal
from twistedetcd.runtime.joining.auto.enrollment import Enrollment
from twistedetcd.runtime.joining.auto.inspection import DirectoryInspection
from twistedetcd.runtime.joining.auto.reopening import LastFailure, is_proven_damage, record_damage
from twistedetcd.runtime.joining.auto.replacement import Replacement
from twistedetcd.runtime.joining.awaited_step import AwaitedStep
from twistedetcd.runtime.joining.restoring.automatic import restore_single_member
from twistedetcd.runtime.joining.restoring.succession import HistoryCheck
from twistedetcd.runtime.joining.waiting import AutoEnvironment, WaitLog, lock_enrollment
from twistedetcd.server.auto.leader import MustWait
from twistedetcd.util.logger import Logger

HISTORY_RETRY_SECONDS = 3.0
_log = Logger()


async def open_when_ready(
    config: Config,
    environment: AutoEnvironment,
    open_member: Callable[[JoinInfo | None], Awaitable[None]],
    last_failure: LastFailure | None = None,
) -> None:
    """
    Open a self-managing member, or a single one with ``--restore-if-empty``, once it has usable data.

    Args:
        config: The member's configuration.
        environment: The machine.
        open_member: Opens the data directory.  A member that has just enrolled is given its ID and its peers.
        last_failure: How the member has just stopped in this process, if it may reopen after that.

    Raises:
        ConfigError: ``--initial-cluster`` is invalid.
        MemberRemovedError: An operator has removed this member.
        MemberError: The member cannot start.
        OSError: Disk I/O failed.
    """
    files = environment.files
    directory = DataDirectory(config.data_dir, config.wal_dir, files)
    wal = select_configured_wal(config, files)
    inspection = DirectoryInspection(directory, wal)
    is_auto = config.initial_cluster_state == "auto"
    if config.force_new_cluster and wal.exists() and (is_auto or not directory.has_automatic_restore):
        await open_member(None)
        discard_damage(directory)
        return
    if is_auto and not wal.exists() and not files.exists(directory.identity_path):
        check_nearby_data(config, files)
    error, status = last_failure or (None, None)
    history, waits = HistoryCheck(config, environment, directory), WaitLog(environment.clock)
    has_data = inspection.may_be_usable if is_auto else wal.exists
    while True:
        if isinstance(error, DirectoryChangedError):
            await wait_until_settled(environment.clock, directory)
            error = status = None
        # Lock again: after a late mount or a move, the path leads to a directory that is not yet locked.
        if await environment.lock_data_directory():
            error = status = None  # The other program may have changed the data.
        if error is None and not directory.has_automatic_restore and has_data():
            try:
                if not config.force_new_cluster:
                    await history.require_current()
                await open_member(None)
                return
            except MustWait as wait:
                if not waits.has_waited:
                    environment.on_waiting(AwaitedStep.BACKUP)
                await waits.wait("serve its data", wait, HISTORY_RETRY_SECONDS)
                continue  # The operator may have moved the data aside.
            except (DataDamagedError, MemberRemovedError) as raised:
                if not is_auto or (
                    isinstance(raised, MemberRemovedError) and not inspection.knows_of_replacement()
                ):
                    raise
                error = raised
                if is_proven_damage(error):
                    record_damage(directory, error)
        if is_auto:
            check_seeds(config)
        _check_plugins(config)
        directory.reject_unfinished_restore(has_wal=wal.exists(), is_resuming=bool(config.restore_if_empty))
        lock, has_waited = await lock_enrollment(directory, environment)
        with closing(lock):
            directory.discard_automatic_restore()
            try:
                watch = DirectoryWatch(config, directory)
                # Another process may have finished these steps meanwhile.
                unusable = is_auto and inspection.find_unusable_data(None if has_waited else error, status)
                if unusable:
                    await Replacement(config, environment, directory, watch, unusable).run()
                elif is_auto and not wal.exists():
                    place = await Enrollment(config, environment, directory, watch).run()
                    if place is not None:
                        await open_member(place)
                        return
                elif not wal.exists():
                    wal.check_wal_plugin()
                    is_unused = inspection.is_unused()  # Otherwise opening it reports what is missing.
                    if not (is_unused and await restore_single_member(config, environment, directory, watch)):
                        await open_member(None)
                        return
            except DirectoryChangedError as changed:
                _log.warn("looking at the data directory again: {reason}", reason=str(changed))
                error = changed
            else:
                error = status = None


def _check_plugins(config: Config) -> None:
    """Raise `ConfigError` for a mistyped plugin now, not after the cluster has made room for this member."""
    select_plugin("--backend", config.backend)
    select_plugin("--peer-transport", config.peer_transport)
    ApplierPlugins(config.applier)
