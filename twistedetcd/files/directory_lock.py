"""
The lock that a program takes on a data directory before it looks inside, and releases last.

Stores and WALs are renamed into place, so two programs can each lock a different file of the same name.
The directory itself is never replaced by a member or a command, and a ``flock`` on it adds no file.

etcd and the releases up to 0.15.0 know only the locks on stores and WALs, so those locks remain.  They also
protect the commands that only read.
"""

import fcntl
import os
from contextlib import suppress
from pathlib import Path

from twistedetcd.errors import MemberError
from twistedetcd.files.directories import make_directory
from twistedetcd.files.local import LOCAL_FILES, unlock_and_close
from twistedetcd.files.paths import is_same_file
from twistedetcd.interfaces import IFiles


class DirectoryInUseError(MemberError):
    """Another member or a command holds the lock.  As with every lock, the cause is a `BlockingIOError`."""


class DirectoryNotLockableError(MemberError):
    """The file system cannot lock a directory, or this user may enter the directory but not open it."""


class DirectoryLock:
    """
    An exclusive lock on the directory at a path.  The methods block on the disk, but never wait for the lock.

    Args:
        path: The directory, which need not exist yet.
        files: Creates the directory.  The lock itself always uses the local file system.
    """

    def __init__(self, path: str, files: IFiles = LOCAL_FILES) -> None:
        self._path = str(Path(path))  # This drops a final "/.", with which no directory can be created.
        self._files = files
        self._status: os.stat_result | None = None
        """Identifies the directory that `acquire` has locked, or has found to be not lockable."""
        self._descriptor: int | None = None
        self._locking_pid = 0
        self._has_created_directory = False

    @property
    def is_current(self) -> bool:
        """Whether `acquire` has nothing to do.  A directory can be moved, deleted, or hidden by a mount."""
        return self._status is not None and is_same_file(self._path, self._status)

    def acquire(self, create: bool = False) -> None:
        """
        Lock the directory that is at the path now, and unlock any that was there before.

        Args:
            create: Create a missing directory, which `close` removes again if it is still empty.

        Raises:
            DirectoryInUseError: Another member or a command holds the lock.
            DirectoryNotLockableError: The directory cannot be locked.  A second call does not repeat this.
            OSError: The directory is missing, or a file operation failed.
        """
        # The previous holder may remove an empty directory between any two of these steps.
        while not self.is_current:
            self.close()
            self._has_created_directory = create and not self._files.exists(self._path)
            if self._has_created_directory:
                make_directory(self._files, self._path)
            try:
                self._open_and_lock()
            except FileNotFoundError:
                if not create:
                    raise

    def _open_and_lock(self) -> None:
        try:
            self._descriptor = os.open(self._path, os.O_RDONLY | os.O_DIRECTORY)
        except PermissionError as error:
            self._status = os.stat(self._path)
            raise DirectoryNotLockableError(f"cannot lock {self._path}: {error.strerror}") from error
        self._status = os.fstat(self._descriptor)
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            self.keep_directory()  # Even a new directory is now the holder's.
            self.close()
            raise DirectoryInUseError(
                f"{self._path} is in use by another member or a command; stop that first"
            ) from error
        except OSError as error:  # File systems do not agree on an error number for "not supported".
            raise DirectoryNotLockableError(f"cannot lock {self._path}: {error.strerror}") from error
        self._locking_pid = os.getpid()

    def keep_directory(self) -> None:
        """Keep `close` from removing a directory that has been used, even if the operator empties it."""
        self._has_created_directory = False

    def close(self) -> None:
        """Unlock the directory, if it is locked."""
        # Start scripts take an existing data directory for a member's.  This fails if it is not empty.
        with suppress(OSError):
            if self._has_created_directory and self.is_current:
                os.rmdir(self._path)
        descriptor, self._descriptor = self._descriptor, None
        locking_pid, self._locking_pid = self._locking_pid, 0
        self._status = None
        if descriptor is not None:
            unlock_and_close(descriptor, locking_pid)
