"""What a member needs to read its backup target before it has opened: real, or simulated."""

import errno
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import execute

from twistedetcd.backup.encryption.loading import load_keys
from twistedetcd.backup.targets import RetryingTarget, Target, open_target
from twistedetcd.config import Config
from twistedetcd.config.backup import parse_backup_location
from twistedetcd.files import paths
from twistedetcd.interfaces import IBackend, LogOptions, RunInThread
from twistedetcd.member_data.conversion.etcd_data import check_database_version, copy_bbolt_to_backend
from twistedetcd.snap.bbolt.reading import DBSnapshotReader
from twistedetcd.util.daemon_thread import run_in_daemon_thread

if TYPE_CHECKING:
    from twistedetcd.backup.encryption.keys import BackupKeys

SnapshotLoader = Callable[[DBSnapshotReader, str, Callable[[float], None]], IBackend]
"""Creates a backend from a snapshot in a directory, and reports the completed fraction.  Blocks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreEnvironment:
    """The backup target, and the means to turn one of its snapshots into a member."""

    target: Target
    keys: BackupKeys | None = None
    run_in_thread: RunInThread
    """Runs blocking work concurrently.  Cancelling the result must abandon the work."""
    load_snapshot: SnapshotLoader
    require_target: Callable[[], None] = lambda: None
    """Raises `OSError` if the target's directory is missing, which a listing would show as empty.  Blocks."""
    with_retries: Callable[[Target], Target] = lambda target: target
    """Makes a target repeat its reads after an error."""
    wall_clock: Callable[[], float] = time.time
    wal_options: LogOptions = field(default_factory=lambda: LogOptions(run_in_worker=execute))
    hung_calls: list[Callable[[], bool]] = field(default_factory=list)
    """For each abandoned call to the target, returns whether it still blocks its thread."""


def open_restore_environment(config: Config, reactor: Any) -> RestoreEnvironment | None:
    """Return the real environment, if the member has a backup target."""
    if not config.backup_to:
        return None
    bucket, path = parse_backup_location(config.backup_to, "--backup-to")

    def require_directory() -> None:
        if not bucket and not paths.is_directory(path):
            reason = "the directory does not exist; mount its volume, or for a new cluster, create it"
            raise FileNotFoundError(errno.ENOENT, reason, path)

    def load_snapshot(image: DBSnapshotReader, directory: str, progress: Callable[[float], None]) -> IBackend:
        check_database_version(image.pairs, "the backup")
        return copy_bbolt_to_backend(image, config.backend, directory, progress)

    return RestoreEnvironment(
        target=open_target(config.backup_to),
        keys=load_keys(config.backup_key_file),
        with_retries=RetryingTarget,
        run_in_thread=partial(run_in_daemon_thread, reactor),
        load_snapshot=load_snapshot,
        require_target=require_directory,
    )
