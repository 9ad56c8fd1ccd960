"""Observes and disables the locks on directories, without the product's own code."""

import errno
import fcntl
import os


def is_locked(directory):
    """Return whether anything, in this process or another, holds a ``flock`` on a directory."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(descriptor)
    return False


def refuse_directory_locks(case):
    """Imitate a file system that can lock only files, until the test ends."""
    flock = fcntl.flock

    def lock_only_files(descriptor, operation):
        if os.path.isdir(descriptor):
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        flock(descriptor, operation)

    case.patch(fcntl, "flock", lock_only_files)
