"""The last step of each command that writes a file to a directory of the user's choice."""

import errno
import os
from collections.abc import Callable

from twistedetcd.util.fsync import UNSUPPORTED_ERRNOS, sync_directory

_CANNOT_SYNC_ERRNOS = UNSUPPORTED_ERRNOS | {errno.EACCES, errno.EPERM}
"""The directory may not be opened, or its file system cannot sync directories.  No write has failed."""


def sync_parent_directory(path: str, print_notice: Callable[[str], None], kind: str = "snapshot") -> None:
    """Make the name of the complete file at ``path`` durable, or warn if that is not possible there."""
    directory = os.path.dirname(os.path.abspath(path))
    try:
        sync_directory(directory)
    except OSError as error:
        if error.errno is None or error.errno not in _CANNOT_SYNC_ERRNOS:
            raise
        print_notice(
            f"Warning: could not sync the directory {directory}: {os.strerror(error.errno)}. "
            f"The {kind} is complete, but a power failure could still lose it."
        )
