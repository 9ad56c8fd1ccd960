"""Decides from the data directory whether a member starts on its data, replaces it, or enrolls."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from typing import TypeVar

from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedetcd.config import Config
from twistedetcd.config.plugins import select_plugin
from twistedetcd.errors import DataDamagedError, MemberError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.directories import make_directory
from twistedetcd.files.identity import read_identity
from twistedetcd.interfaces import IFile, IFiles
from twistedetcd.startup.auto.damage import (
    Damage,
    DamagedMember,
    describe_damage,
    discard_damage,
    read_damage,
    write_damage,
)
from twistedetcd.startup.auto.enrollment import Enrollment
from twistedetcd.startup.auto.waiting import RETRY_SECONDS, AutoEnvironment
from twistedetcd.startup.initial_cluster import JoinInfo, check_seeds
from twistedetcd.startup.wal_selection import select_configured_wal

_OpenedT = TypeVar("_OpenedT")
_log = Logger()


async def open_in_auto_mode(
    config: Config,
    environment: AutoEnvironment,
    open_member: Callable[[JoinInfo | None], Awaitable[_OpenedT]],
) -> _OpenedT:
    """
    Open a member, first finding it a place in the cluster if it has no usable data.

    Args:
        config: The member's configuration.
        environment: The machine.
        open_member: Opens the data directory, given the new member's place if it has no WAL.

    Returns:
        The result of ``open_member``.

    Raises:
        ConfigError: ``--initial-cluster`` is invalid.
        MemberRemovedError: An operator has removed this member.
        MemberError: The member cannot start.
        OSError: Disk I/O failed.
    """
    directory = DataDirectory(config.data_dir, config.wal_dir, environment.files)
    wal = select_configured_wal(config, environment.files)

    def has_usable_data() -> bool:
        if config.force_new_cluster:
            return wal.exists()
        return wal.exists() and read_damage(directory) is None and not _has_only_a_wal(directory)

    while True:
        if has_usable_data():
            try:
                opened = await open_member(None)
            except DataDamagedError as error:
                if config.force_new_cluster:
                    raise
                _record_damage(directory, error)
            else:
                if config.force_new_cluster:
                    discard_damage(directory)
                return opened
        check_seeds(config)
        _check_plugins(config)
        directory.reject_unfinished_restore(has_wal=wal.exists())
        with closing(await _lock(directory, environment)):
            if has_usable_data():
                continue  # another process has finished this step meanwhile
            damage = read_damage(directory)
            if damage is None and wal.exists():
                damage = Damage(f"{directory.wal} holds a WAL, but {directory.path} holds no member")
            elif damage is None:
                wal.check_wal_plugin()
                damage = _find_lost_wal(directory)
            if damage is None:
                return await open_member(await Enrollment(config, environment, directory).run())
            await DamagedMember(config, environment, directory, damage).run()


def record_damage_for_next_start(config: Config, files: IFiles, error: BaseException | None) -> None:
    """If this fatal error shows that the data is damaged, have the next start in this mode replace it."""
    if (
        isinstance(error, DataDamagedError)
        and config.initial_cluster_state == "auto"
        and not config.force_new_cluster
    ):
        try:
            _record_damage(DataDirectory(config.data_dir, config.wal_dir, files), error)
        except OSError as failed:
            _log.warn("failed to record the damage; the next start checks again: {error}", error=str(failed))


def _record_damage(directory: DataDirectory, error: DataDamagedError) -> None:
    _log.error("this member's data is damaged, so it must be replaced: {reason}", reason=str(error))
    if read_damage(directory) is None:
        write_damage(directory, describe_damage(directory, str(error)))


def _check_plugins(config: Config) -> None:
    """Raise `ConfigError` for a mistyped plugin now, not after the cluster has made room for this member."""
    select_plugin("--backend", config.backend)
    select_plugin("--peer-transport", config.peer_transport)


def _has_only_a_wal(directory: DataDirectory) -> bool:
    """Return whether everything beside the WAL is lost, as when only a separate WAL volume survives."""
    return not directory.files.exists(directory.identity_path) and not directory.files.list(
        directory.store.path
    )


def _find_lost_wal(directory: DataDirectory) -> Damage | None:
    """
    Return the damage of a directory that has had a WAL, or ``None`` if it is unused.

    This is not recorded until the member asks for its removal, so mounting a missing volume still helps.
    """
    files, reason = directory.files, f"{directory.wal} holds no WAL"
    default_wal = DataDirectory(directory.path).wal
    if any(name.endswith(".wal") for name in files.list(default_wal)):
        raise MemberError(f"{reason}, but {default_wal} does; check --wal-dir")
    try:
        record = read_identity(directory)
    except DataDamagedError as error:
        return Damage(str(error))
    if record is None and files.list(directory.store.path):
        raise MemberError(
            f"{directory.store.path} holds a store, but {reason}; check --wal-dir, or empty {directory.path}"
        )
    return None if record is None or record.owner is None else describe_damage(directory, reason)


async def _lock(directory: DataDirectory, environment: AutoEnvironment) -> IFile:
    """Wait for the lock that protects a directory while it has no open WAL."""
    files, has_logged = directory.files, False
    while True:
        make_directory(files, directory.member)
        with suppress(FileExistsError):
            files.open(directory.enrollment_lock_path, create=True).close()
        file = files.open(directory.enrollment_lock_path)
        try:
            file.lock()
        except BlockingIOError:
            file.close()
        else:
            return file
        if not has_logged:
            has_logged = True
            _log.warn("data directory {path} is in use by another process; waiting", path=directory.path)
            environment.on_waiting("lock")
        await deferLater(environment.clock, RETRY_SECONDS)
