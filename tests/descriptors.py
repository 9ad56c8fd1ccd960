"""The descriptors and files that this process has open, on systems with and without ``/proc``."""

import os
import resource
from contextlib import suppress
from pathlib import Path

PROC_DIRECTORY = "/proc/self/fd"
HAS_PROC = os.path.isdir(PROC_DIRECTORY)
SEARCHED_DESCRIPTORS_MAX = 4096
"""Without ``/proc``, each number is tried.  A new descriptor gets the lowest that is free."""


def open_descriptors() -> dict[int, os.stat_result]:
    """Return the status of each open descriptor."""
    limit = min(resource.getrlimit(resource.RLIMIT_NOFILE)[0], SEARCHED_DESCRIPTORS_MAX)
    found = {}
    for descriptor in map(int, os.listdir(PROC_DIRECTORY)) if HAS_PROC else range(limit):
        with suppress(OSError):  # It is not open.
            found[descriptor] = os.fstat(descriptor)
    return found


def open_files(directory: str) -> list[str]:
    """Return the open files below a directory.  Only ``/proc`` also shows those that have been deleted."""
    root, descriptors = Path(directory).resolve(), open_descriptors()
    found: list[str] = []
    if HAS_PROC:
        for descriptor in descriptors:
            with suppress(FileNotFoundError):  # Another thread has closed it.
                found.append(os.readlink(f"{PROC_DIRECTORY}/{descriptor}"))
        return [path for path in found if path.startswith(str(root))]
    for parent, _, names in os.walk(root):
        for path in (parent, *(os.path.join(parent, name) for name in names)):
            with suppress(FileNotFoundError):  # Another thread has removed it.
                status = os.stat(path)
                found += [path for other in descriptors.values() if os.path.samestat(status, other)]
    return found
