"""
Keeps Berkeley DB from trusting a sync that follows a failed one.

1. When a sync fails, Linux marks the unwritten pages clean.  The next sync therefore succeeds.
2. Berkeley DB repeats a sync: at once after ``EIO``, and otherwise at the next checkpoint, eviction or close.
3. It then writes pages whose log records are lost, or deletes the log of lost pages.  Both ruin the store.

`disable_sync_retries` prevents the immediate repetition.  The backend prevents the others: after an error, it
puts the environment into its panic state, and the next start recovers from what is on the disk.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import cache

from twistedetcd.util.fsync import UNSUPPORTED_ERRNOS, sync_directory

_FAILED_SYNC_TEXT = "BDB0092 Unknown error: -1"
"""Berkeley DB takes the result of the replacement function for an error number."""


@cache
def disable_sync_retries() -> None:
    """
    Have Berkeley DB call ``fdatasync`` as a replacement function, which it never repeats.

    The setting applies to the whole process.  The Python binding does not offer it, so ``ctypes`` finds it in
    the library that the binding has loaded.  A build that hides the function keeps its retries.
    """
    if sys.platform != "linux":  # On macOS, the replacement would skip the drive's cache.
        return
    with suppress(ImportError, OSError, AttributeError):
        import ctypes

        from berkeleydb import _berkeleydb

        ctypes.CDLL(_berkeleydb.__file__).db_env_set_func_fsync(ctypes.CDLL(None).fdatasync)


def is_failed_sync(error: Exception) -> bool:
    """Return whether a Berkeley DB error reports a failed sync.  Its error number is unknown."""
    return _FAILED_SYNC_TEXT in str(error)


def sync_log_file_names(home: str) -> None:
    """Sync an environment's directory, if its file system can."""
    try:
        sync_directory(home)
    except OSError as error:
        # A member refuses such a file system elsewhere, but the tools may read a copy on one.
        if error.errno not in UNSUPPORTED_ERRNOS:
            raise
