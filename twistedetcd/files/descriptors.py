"""The process's file descriptor usage."""

import errno
import os
import resource

_DESCRIPTOR_DIRECTORY = "/proc/self/fd"


def open_descriptor_count() -> int | None:
    """Return the number of open file descriptors, or ``None`` if it is unavailable."""
    try:
        return len(os.listdir(_DESCRIPTOR_DIRECTORY))
    except OSError as error:
        return descriptor_soft_limit() if error.errno == errno.EMFILE else None


def descriptor_soft_limit() -> int:
    """Return the soft limit on open file descriptors."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]
