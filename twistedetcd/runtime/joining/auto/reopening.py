"""What follows a member's fatal error: whether it opens again, and what its next start learns."""

from typing import NamedTuple

from twistedetcd.config import Config
from twistedetcd.errors import DataDamagedError, DataMissingError, MemberRemovedError
from twistedetcd.files.damage import describe_damage, read_damage, write_damage
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.interfaces import IFiles
from twistedetcd.member_data.volume import DirectoryChangedError
from twistedetcd.server.auto.messages import Status
from twistedetcd.util.logger import Logger

_log = Logger()


class LastFailure(NamedTuple):
    """The error that stopped a running member, and its status at that moment."""

    error: BaseException
    status: Status


def may_reopen(config: Config, error: BaseException | None) -> bool:
    """Return whether the start loop can deal with the error that has stopped a running member."""
    return (
        config.initial_cluster_state == "auto"
        and not config.force_new_cluster
        and isinstance(error, DataDamagedError | MemberRemovedError | DirectoryChangedError)
    )


def record_damage_for_next_start(config: Config, files: IFiles, error: BaseException | None) -> None:
    """If this fatal error proves that the data is damaged, have the next start in this mode replace it."""
    if error is not None and is_proven_damage(error) and may_reopen(config, error):
        try:
            record_damage(DataDirectory(config.data_dir, config.wal_dir, files), error)
        except OSError as failed:
            _log.warn("failed to record the damage; the next start checks again: {error}", error=str(failed))


def is_proven_damage(error: BaseException) -> bool:
    """Return whether the data is damaged; data that is only missing may come back."""
    return isinstance(error, DataDamagedError) and not isinstance(error, DataMissingError)


def record_damage(directory: DataDirectory, error: BaseException) -> None:
    """Log the damage, and record it in the data directory unless an earlier record exists."""
    _log.error("this member's data is damaged, so it must be replaced: {reason}", reason=str(error))
    if read_damage(directory) is None:
        write_damage(directory, describe_damage(directory, str(error)))
