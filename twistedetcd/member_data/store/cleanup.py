"""
Removes the stores that are no longer active.

A store is removed only once its replacement is durable, or the active store is known to match the WAL.
"""

import os
from collections.abc import Iterable

from twistedetcd.config.plugins import installed_plugins
from twistedetcd.files import paths
from twistedetcd.files.removal import remove_path_gradually
from twistedetcd.files.store_directory import (
    BACKEND_MARKER_FILE_NAME,
    DATABASE_FILE,
    StoreDirectory,
    StoreLocation,
)
from twistedetcd.interfaces import IBackendFactory
from twistedetcd.member_data.store.detection import (
    check_store_marker_not_missing,
    database_is_lmdb,
    has_etcd_database,
    read_active_store_marker,
)
from twistedetcd.util.log_events import log_event
from twistedetcd.util.logger import Logger

_log = Logger()


def remove_inactive_stores(directory: StoreDirectory) -> None:
    """
    Remove inactive stores. Call only once the active store is open and known to match the WAL.

    Raises:
        OSError: The marker file could not be made durable.
    """
    location = read_active_store_marker(directory)
    if location is None:
        return
    move_stray_bbolt_aside(directory)
    if others := _inactive_stores(directory, location):
        directory.write_backend_marker(location)  # rewritten because its last fsync may have failed
        remove_paths_logging_errors(others)


def remove_leftover_twistedetcd_stores(directory: StoreDirectory) -> None:
    """Remove what is left of this server's stores from a directory whose database is etcd's."""
    if not paths.exists(directory.backend_marker_path):
        check_store_marker_not_missing(directory)
    elif read_active_store_marker(directory) is None:
        for path in [*map(directory.child, directory.subdirectories()), *backend_file_paths(directory, "")]:
            remove_path_gradually(path)
        directory.files.remove(directory.child(f"{DATABASE_FILE}-lock"))
        directory.sync()
        directory.write_backend_marker(None)


def move_stray_bbolt_aside(directory: StoreDirectory) -> None:
    """Move aside a bbolt database that Go etcd left when started on a twistedetcd data directory."""
    if has_etcd_database(directory):
        log_event(
            _log.warn,
            "ignored an etcd database beside this member's store",
            path=directory.move_etcd_database_aside(),
        )


def _inactive_stores(directory: StoreDirectory, location: StoreLocation) -> list[str]:
    """Return the paths of all stores except the active one, ignoring unrelated files."""
    owns_backend_files = not location.subdirectory and not (
        location.name == "lmdb" and database_is_lmdb(directory)
    )
    others = [directory.child(name) for name in directory.subdirectories() if name != location.subdirectory]
    return others + ([] if owns_backend_files else backend_file_paths(directory, location.subdirectory))


def backend_file_paths(directory: StoreDirectory, subdirectory: str) -> list[str]:
    """
    Return the paths of the backend files that are directly in ``directory``.

    A file counts if a backend plugin lists its name, or ``subdirectory`` has a file of that name.
    """
    names = (
        set(os.listdir(directory.child(subdirectory))) - {BACKEND_MARKER_FILE_NAME} if subdirectory else set()
    )
    if subdirectory and database_is_lmdb(directory):
        names.update((DATABASE_FILE, f"{DATABASE_FILE}-lock"))
    for factory in installed_plugins(IBackendFactory).values():
        names.update(getattr(factory, "files", ()))
    return [directory.child(name) for name in sorted(names.intersection(os.listdir(directory.path)))]


def remove_paths_logging_errors(unused: Iterable[str]) -> None:
    """Remove files and directories; what cannot be removed is logged."""
    for path in unused:
        try:
            remove_path_gradually(path)
        except OSError as error:
            _log.warn("failed to remove an unused store: {error}", error=error)
