"""Keeps members and other commands out of the data directories that a command is about to change."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress

from twistedetcd.cli.utl.stores import require_path_exists
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.directory_lock import DirectoryLock, DirectoryNotLockableError


@contextmanager
def holding_data_directories(*data_dirs: str) -> Iterator[None]:
    """
    Lock the data directories of stopped members.  Enter this before reading anything in them.

    Raises:
        MemberError: A directory is missing, or a member or another command uses it.
        OSError: Disk I/O failed.
    """
    with ExitStack() as locks:
        # A second lock on the same directory would conflict with the first.
        for data_dir in {os.path.realpath(path): path for path in data_dirs}.values():
            lock = locks.enter_context(closing(DirectoryLock(data_dir)))
            try:
                with suppress(DirectoryNotLockableError):  # The locks on the store and the WAL remain.
                    lock.acquire()
            except OSError:
                require_path_exists(DataDirectory(data_dir).store.database)  # for etcdutl's message
                raise
        yield
