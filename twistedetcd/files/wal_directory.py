"""
The files of a WAL of any type: all entries of its directory, except hidden ones and ``lost+found``.

That directory may be a mount point, so a WAL is replaced inside it.  The name of the new WAL's subdirectory
records the step:

1. ``.new-wal-partial`` is being written.  The old WAL is still the member's.
2. ``.new-wal-complete``: this rename commits the replacement.  The old files move to `OLD_WAL_NAME`.
3. ``.new-wal-moving``: all old files are gone, and the new ones move up.

After a crash in steps 2 or 3, the next process that looks for the WAL continues.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress

from twistedetcd.errors import MemberError
from twistedetcd.files.directories import make_directory, rename_durably, sync_directory_tree, unused_path
from twistedetcd.files.locks import holding_path_lock
from twistedetcd.interfaces import IFiles

OLD_WAL_NAME = ".wal-before-conversion"
"""
Keeps the last replaced WAL; earlier ones get a number.  etcd would try to purge a name that ends in ``wal``.

Only the operator deletes them, because a plugin's files cannot be told from others in the same directory.
"""
WAL_BEFORE_RESTORE_NAME = ".wal-before-restore"
"""Keeps the old WAL that would have undone a restore, once the operator has moved it aside."""
CREATION_LOCK_FILE_NAME = ".creating.tmp"
"""
Locked while a member creates a WAL in a separate directory.

The dot tells a plugin to ignore it.  The suffix tells a waiting member that no data has arrived.
"""
_PARTIAL, _COMPLETE, _MOVING = ".new-wal-partial", ".new-wal-complete", ".new-wal-moving"


def list_wal_files(files: IFiles, directory: str) -> list[str]:
    """Return the names in a WAL directory that belong to its WAL."""
    return [name for name in files.list(directory) if is_wal_file(name)]


def is_wal_file(name: str) -> bool:
    """Return whether a name in a WAL directory belongs to its WAL."""
    return not name.startswith(".") and name != "lost+found"


def is_kept_old_wal(name: str) -> bool:
    """Return whether a name in a WAL directory is that of an earlier WAL, which no member reads."""
    return name.startswith((OLD_WAL_NAME, WAL_BEFORE_RESTORE_NAME))


def remove_wal_file(files: IFiles, path: str) -> None:
    """Remove a file or a subdirectory of a WAL."""
    try:
        files.remove(path)
    except IsADirectoryError, PermissionError:  # macOS raises the second for a directory
        files.remove_directory(path)


@contextmanager
def holding_creation_lock(files: IFiles, directory: str, has_wal: Callable[[], bool]) -> Iterator[None]:
    """
    Keep other members from creating a WAL in a directory, or raise `MemberError` if another came first.

    The lock is on a file, because a WAL plugin may lock the directory itself.  The file is removed only once
    a WAL exists.  So a member that locks a removed file, or a second file of that name, finds that WAL.
    """
    path = os.path.join(directory, CREATION_LOCK_FILE_NAME)
    taken = f"another member is using the WAL directory {directory}; give each member its own --wal-dir"
    make_directory(files, directory)
    with suppress(FileExistsError):
        files.open(path, create=True).close()
    with ExitStack() as stack:
        try:
            stack.enter_context(closing(files.open(path))).lock()
        except BlockingIOError, FileNotFoundError:
            raise MemberError(taken) from None  # A start would take that cause for a reason to wait.
        is_taken = has_wal()
        if not is_taken:
            yield
    files.remove(path)
    if is_taken:
        raise MemberError(taken)


@contextmanager
def staging_wal_replacement(files: IFiles, directory: str) -> Iterator[str]:
    """
    Yield an empty directory for a new WAL, and commit it if the context ends without an error.

    The caller holds the old WAL's lock.  It then closes that WAL and calls `finish_wal_replacement`.
    """
    staging = os.path.join(directory, _PARTIAL)
    with _holding_replacement_lock(directory):
        files.remove_directory(staging)
        if files.exists(old := os.path.join(directory, OLD_WAL_NAME)):
            rename_durably(files, old, unused_path(files, old))
        make_directory(files, staging)
        try:
            yield staging
            sync_directory_tree(files, staging)
            rename_durably(files, staging, os.path.join(directory, _COMPLETE))
        finally:
            files.remove_directory(staging)


def finish_wal_replacement(files: IFiles, directory: str) -> None:
    """Put a committed replacement, if there is one, in the place of the directory's WAL."""
    complete, moving = os.path.join(directory, _COMPLETE), os.path.join(directory, _MOVING)
    if not (files.exists(complete) or files.exists(moving)):
        return
    with _holding_replacement_lock(directory):
        files.sync_directory(directory)  # A killed process may not have synced its last rename.
        if files.exists(complete):
            old = os.path.join(directory, OLD_WAL_NAME)
            make_directory(files, old)
            _move_files(files, list_wal_files(files, directory), directory, old)
            rename_durably(files, complete, moving)
        if files.exists(moving):
            _move_files(files, files.list(moving), moving, directory)
            files.remove_directory(moving)
            files.sync_directory(directory)


def _move_files(files: IFiles, names: list[str], source: str, target: str) -> None:
    for name in names:
        remove_wal_file(files, os.path.join(target, name))  # A crash may have left it under both names.
        files.rename(os.path.join(source, name), os.path.join(target, name))
    files.sync_directory(target)
    files.sync_directory(source)


def _holding_replacement_lock(directory: str) -> AbstractContextManager[None]:
    return holding_path_lock(directory, f"the WAL in {directory} is being converted by another process")
