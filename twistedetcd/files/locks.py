"""Locks on paths of the local file system that exclude other processes.  None of them waits."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager

from twistedetcd.errors import BackendError, MemberError


def lock_database(lock_path: str, path: str, shared: bool = False, create: bool = True) -> int:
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


@contextmanager
def holding_path_lock(path: str, error_message: str, shared: bool = False) -> Iterator[None]:
    """
    Hold a ``flock`` on a file or directory, which needs no write access.

    Raises:
        MemberError: Another process holds a conflicting lock; ``error_message`` is the message.
    """
    descriptor = os.open(path, os.O_RDONLY)
    try:
        try:
            fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise MemberError(error_message) from error
        yield
    finally:
        os.close(descriptor)
