"""The resources that backups use: real in `twistedetcd.service`, simulated in `twistedetcd.testing`."""

import operator
import os
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass
from io import BufferedRandom
from tempfile import TemporaryFile, gettempdir
from typing import TYPE_CHECKING, Any

from twistedetcd.backup.targets import Target
from twistedetcd.files.local import LOCAL_FILES
from twistedetcd.files.space import require_free_space
from twistedetcd.interfaces import IFiles, RunInThread

if TYPE_CHECKING:
    from twistedetcd.backup.encryption.keys import BackupKeys

RESERVED_DISK_BYTES = 128 * 1024 * 1024  # disk space that a staged snapshot must leave for the WAL


def create_staging_file(data_dir: str, size_bytes: int) -> BufferedRandom:
    """Return an unnamed file in the data directory, or in the temporary directory if that is gone."""
    # An I/O error counts as "gone" here: a failing data directory must not stop its backup.
    directory = data_dir if os.path.isdir(data_dir) else gettempdir()
    require_free_space(LOCAL_FILES, directory, size_bytes, "stage a backup snapshot", RESERVED_DISK_BYTES)
    return TemporaryFile(dir=directory)


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupEnvironment:
    """The storage, threads, clock and randomness of a member's backups."""

    target: Target
    keys: BackupKeys | None = None
    """The encryption keys, if any.  The backup service wraps ``target`` in a layer that uses them."""
    run_in_thread: RunInThread
    """Runs blocking work concurrently.  Cancelling the result must abandon the work."""
    call_in_child_process: Callable[[Callable[[], Any]], Any] = operator.call
    """Calls a picklable, CPU-bound function, and waits for its result.  The default uses no child process."""
    files: IFiles = LOCAL_FILES
    """The file system of the data directory and the WAL."""
    wall_clock: Callable[[], float] = time.time
    randrange: Callable[[int], int] = secrets.randbelow
    create_staging_file: Callable[[str, int], BufferedRandom] = create_staging_file
    """Given the data directory and a snapshot's size, returns a local file for it.  May block."""
