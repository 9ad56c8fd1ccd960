"""
The system calls that make files and directories durable.  No other module makes them.

On macOS, ``fsync`` leaves the data in the drive's cache, which only ``F_FULLFSYNC`` flushes; see fsync(2).
"""

import errno
import os
import sys

F_FULLFSYNC: int | None = None
if sys.platform != "win32":  # The client imports this module.
    import fcntl

    F_FULLFSYNC = getattr(fcntl, "F_FULLFSYNC", None)

UNSUPPORTED_ERRNOS = frozenset({errno.EINVAL, errno.ENOSYS, errno.ENOTSUP, errno.ENOTTY, errno.EOPNOTSUPP})
"""The file system does not offer this kind of sync; each kind says so differently.  No write has failed."""

_NEED = "this directory must be synced for its files to survive a power failure"


def sync_file(descriptor: int) -> None:
    """Flush a file or directory to stable storage, with all of its metadata."""
    if F_FULLFSYNC is not None:
        try:
            fcntl.fcntl(descriptor, F_FULLFSYNC)
        except OSError as error:
            # After any other error, a second sync could succeed although the data is lost.
            if error.errno not in UNSUPPORTED_ERRNOS:
                raise
        else:
            return
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Flush a file's content and size to stable storage.  Skipping its timestamps can save a write."""
    if F_FULLFSYNC is None and hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
    else:
        sync_file(descriptor)


def sync_directory(path: str | os.PathLike[str]) -> None:
    """
    Make the names in a directory durable.

    Args:
        path: The directory; empty for the current one, as from `os.path.dirname` of a relative name.

    Raises:
        OSError: With the system's error number and the absolute path.
    """
    try:
        descriptor = os.open(path or os.curdir, os.O_RDONLY | getattr(os, "O_DIRECTORY", 0))
        try:
            sync_file(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:
        error.filename = os.path.abspath(path)
        if error.errno in UNSUPPORTED_ERRNOS:
            error.strerror = f"{error.strerror}; {_NEED}, but its file system refuses, so use a local disk"
        elif error.errno == errno.EACCES:
            error.strerror = f"{error.strerror}; {_NEED}, which needs permission to read it"
        raise
