"""The last step of each command that writes a snapshot to a directory of the user's choice."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable

from twistedetcd.files.local import LocalFiles

_CANNOT_SYNC_ERRNOS = {errno.EACCES, errno.EPERM, errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS}
"""The directory may not be opened, or its file system cannot sync directories.  No write has failed."""


def sync_snapshot_directory(path: str, print_notice: Callable[[str], None]) -> None:
    """Make the name of the complete snapshot at ``path`` durable, or warn if that is not possible there."""
    directory = os.path.dirname(os.path.abspath(path))
    try:
        LocalFiles().sync_directory(directory)
    except OSError as error:
        if error.errno not in _CANNOT_SYNC_ERRNOS:
            raise
        print_notice(
            f"Warning: could not sync the directory {directory}: {error.strerror}. "
            "The snapshot is complete, but a power failure could still lose it."
        )
