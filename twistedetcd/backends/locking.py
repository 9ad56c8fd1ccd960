"""Locks that backends use between processes and between threads."""

from __future__ import annotations

import fcntl
import os
from threading import Lock

from twistedetcd.errors import BackendError

LOCK_FILE = "db.lock"


def locked(lock_path: str, path: str, shared: bool = False, create: bool = True) -> int:
    """
    Lock a database against any other opener, and return the descriptor that holds the lock until closed.

    Args:
        lock_path: The lock file, which is created if necessary and never deleted.
        path: The database path, for error messages.
        shared: Exclude only writers.  This needs no write access, but the file must exist.
        create: Whether a writer may create the file.

    Raises:
        BackendError: The database is in use, or the lock file cannot be opened.
    """
    try:
        descriptor = os.open(
            lock_path, os.O_RDONLY if shared else os.O_RDWR | (os.O_CREAT if create else 0), 0o600
        )
    except OSError as error:
        raise BackendError(f"cannot open {lock_path}: {error.strerror}") from error
    try:
        fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    except OSError as error:
        os.close(descriptor)
        if isinstance(error, BlockingIOError):
            raise BackendError(f"{path} is in use by another member; stop that member first") from error
        raise BackendError(f"cannot lock {lock_path}: {error.strerror}") from error
    return descriptor


class FairLock:
    """
    A mutex that a thread cannot take again ahead of another thread that is already waiting.

    With a plain lock, a writer that locks once per record would starve readers for a whole batch.
    """

    def __init__(self) -> None:
        self._turnstile = Lock()
        self._lock = Lock()

    def __enter__(self) -> None:
        with self._turnstile:
            self._lock.acquire()

    def __exit__(self, *exception: object) -> None:
        self._lock.release()
