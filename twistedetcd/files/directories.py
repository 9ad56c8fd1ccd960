"""Directory changes that are durable when the call returns.  All functions block."""

import os
from contextlib import suppress
from itertools import chain, count

from twistedetcd.interfaces import IFiles


def make_directory(files: IFiles, path: str) -> None:
    """
    Create a directory and its parents durably, since losing any of them would lose what it holds.

    The deepest existing directory is also synced, because its creator may have crashed before syncing it.
    """
    parent = os.path.dirname(os.path.normpath(path)) or "."
    existed = files.exists(path)
    if not existed:
        make_directory(files, parent)
        files.make_directory(path)
    try:
        files.sync_directory(parent)
    except PermissionError:
        if not existed:
            raise  # An existing directory may have been created by a more privileged user.


def unused_path(files: IFiles, path: str) -> str:
    """Return ``path``, with a number appended if it exists."""
    candidates = chain([path], (f"{path}-{number}" for number in count(2)))
    return next(candidate for candidate in candidates if not files.exists(candidate))


def rename_durably(files: IFiles, source: str, target: str) -> None:
    """Atomically rename a file or directory whose content is already durable, and sync the new name."""
    files.rename(source, target)
    files.sync_directory(os.path.dirname(target))


def sync_directory_tree(files: IFiles, directory: str) -> None:
    """Make all names below a directory durable.  The content of a file is its writer's responsibility."""
    for name in files.list(directory):
        # The entry may be a file, a dangling link, or something that an open backend has just removed.
        with suppress(NotADirectoryError, FileNotFoundError):
            sync_directory_tree(files, os.path.join(directory, name))
    files.sync_directory(directory)
