"""Removal of large files without stalling the WAL's fsyncs."""

import fcntl
import os
import signal
import sys
import time

from twistedetcd.files import paths

TRUNCATE_STEP_BYTES = 8 << 20
TRUNCATE_PAUSE_SECONDS = 0.01


def remove_path_gradually(path: str) -> None:
    """
    Remove a file or a directory tree, without following symbolic links.

    Freeing a gigabyte at once blocks every fsync on that disk for about 300 ms.  A large file is therefore
    truncated in steps, unless a hard link or an open descriptor still refers to it.
    """
    if paths.is_link(path):
        os.remove(path)
    elif paths.is_directory(path):
        for name in os.listdir(path):
            remove_path_gradually(os.path.join(path, name))
        os.rmdir(path)
    elif (size := os.path.getsize(path)) <= TRUNCATE_STEP_BYTES or not os.access(path, os.W_OK):
        os.remove(path)
    else:
        with open(path, "r+b", buffering=0) as file:
            os.remove(path)  # First, so that the file cannot be opened or linked after the check.
            if _is_last_file_reference(file.fileno()):
                for length in range(size - TRUNCATE_STEP_BYTES, 0, -TRUNCATE_STEP_BYTES):
                    file.truncate(length)
                    time.sleep(TRUNCATE_PAUSE_SECONDS)


def _is_last_file_reference(descriptor: int) -> bool:
    """Return whether it is certain that a file has no name and is not open anywhere else."""
    if sys.platform != "linux" or os.fstat(descriptor).st_nlink:
        return False
    try:
        # A write lease is granted only on a file without other descriptors; see fcntl(2).  Breaking a lease
        # sends SIGIO, which would terminate the process, whereas SIGURG is ignored.
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except OSError:
        return False
    return True
