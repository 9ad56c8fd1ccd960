"""Finds out that a store is gone before a backend is asked to open it, which would create an empty one."""

import os

from twistedetcd.backends.berkeleydb import BERKELEYDB_FILE_NAME
from twistedetcd.backends.damage import store_damaged_error
from twistedetcd.backends.lmdb import LMDB_FILE_NAME, has_lmdb_magic, is_lmdb_file
from twistedetcd.backends.locking import LOCK_FILE
from twistedetcd.config.plugins import installed_plugins, is_durable, select_plugin
from twistedetcd.errors import BackendError, DataMissingError, MemberError
from twistedetcd.files import paths
from twistedetcd.files.local import LocalFiles
from twistedetcd.files.store_directory import DATABASE_FILE, StoreDirectory, StoreLocation
from twistedetcd.interfaces import IBackendFactory
from twistedetcd.member_data.store.detection import (
    database_is_lmdb,
    has_etcd_database,
    read_active_store_marker,
)

_DATA_FILE_NAMES = {"lmdb": (DATABASE_FILE, LMDB_FILE_NAME), "berkeleydb": (BERKELEYDB_FILE_NAME,)}


def is_store_absent(spec: str, directory: StoreDirectory) -> bool:
    """
    Return whether opening the backend that ``spec`` names would find no store, and create one.

    This is false where opening has a better error to report, such as a wrong ``--backend``.
    """
    if not isinstance(directory.files, LocalFiles):
        return False  # Simulated backends have no files.
    factory, _ = select_plugin("--backend", spec)
    location = read_active_store_marker(directory)
    if location is None:
        if directory.subdirectories() or has_etcd_database(directory):
            return False
        location = StoreLocation(factory.name)
    elif location.subdirectory and not is_absent(directory, StoreLocation("lmdb")):
        return False  # The first release's store may take precedence.
    return is_durable(factory) and location.name == factory.name and is_absent(directory, location)


def absent_store_error(directory: StoreDirectory) -> MemberError:
    """Return the error for an absent store: a `DataMissingError`, unless some other store is there."""
    for subdirectory in ("", *directory.subdirectories()):
        for name, factory in installed_plugins(IBackendFactory).items():
            location = StoreLocation(name, subdirectory)
            if _data_file_names(name) and is_durable(factory) and not is_absent(directory, location):
                return MemberError(
                    f"the active store in {directory.path} is missing, but {directory.child(subdirectory)} "
                    f"has one of the backend {name}; check --backend and {directory.backend_marker_path}"
                )
    return DataMissingError(
        f"the store in {directory.path} is missing or empty; "
        "put it back or mount its volume, or else replace this member or restore a backup"
    )


def check_store_present(directory: StoreDirectory, location: StoreLocation) -> None:
    """Raise `MemberError` unless a tool can open this store without creating it."""
    if is_absent(directory, location):
        raise absent_store_error(directory)
    check_database_header(directory, location)


def check_database_header(directory: StoreDirectory, location: StoreLocation | None) -> None:
    """Raise `BackendError` if ``db`` is the active store, but its header is lost or in another format."""
    path = directory.database
    if location == StoreLocation("lmdb") and database_is_lmdb(directory) and not is_lmdb_file(path):
        if has_lmdb_magic(path):
            raise BackendError(f"cannot open {path}: it is in the format of another LMDB version or machine")
        raise store_damaged_error(path, "its header is missing or overwritten")


def is_absent(directory: StoreDirectory, location: StoreLocation) -> bool:
    """Return whether it is certain that a store has no data file.  Any other failure raises `OSError`."""
    names = _data_file_names(location.name)
    for name in names:
        try:
            size = os.stat(os.path.join(directory.child(location.subdirectory), name)).st_size
        except FileNotFoundError:
            continue
        # LMDB fills an empty file with a new store, and a crash during the first start can leave one.
        if size or name != LMDB_FILE_NAME:
            return False
    return bool(names) or not paths.exists(directory.child(location.subdirectory))


def data_file_path(store_path: str) -> str:
    """Return the file with the records, given a backend's ``path``, which for Berkeley DB is a directory."""
    parent, name = os.path.split(store_path)
    is_berkeleydb = name == os.path.dirname(BERKELEYDB_FILE_NAME)
    return os.path.join(parent, BERKELEYDB_FILE_NAME) if is_berkeleydb else store_path


def _data_file_names(backend: str) -> tuple[str, ...]:
    """Return the files of which a backend's store has at least one; none if the plugin does not tell."""
    if backend in _DATA_FILE_NAMES:
        return _DATA_FILE_NAMES[backend]
    listed = getattr(installed_plugins(IBackendFactory).get(backend), "files", ())
    return tuple(name for name in listed if name != LOCK_FILE)
