"""
Works out from the marker file and the files present which store a directory holds.

A backend starts in ``member/snap/store-1``, or in ``member/snap`` itself before 0.6.0. Defragmentation moves
it to the next subdirectory; the marker file names the plugin and that subdirectory. LMDB is the exception,
unless an earlier release created the directory: its file is always ``member/snap/db``, where tools expect
etcd's database.
"""

import re
from contextlib import suppress

from twistedetcd.backends.lmdb import LMDB_FILE_NAME, is_lmdb_file
from twistedetcd.errors import DataDamagedError, MemberError
from twistedetcd.files import paths
from twistedetcd.files.store_directory import (
    BACKEND_MARKER_FILE_NAME,
    StoreDirectory,
    StoreLocation,
)
from twistedetcd.member_data.bbolt_file import has_bbolt_magic

ETCD_STORE_NAME = "etcd"
"""The value in the backend marker file meaning that ``db`` is Go etcd's and all other stores are obsolete."""
_NON_STORE_NAME_PATTERN = re.compile(r".*\.(snap|snap\.db|tmp|broken)|db\.etcd-\d+|store-\d+|lost\+found")


def read_active_store_marker(directory: StoreDirectory) -> StoreLocation | None:
    """Return the store that the marker file names or implies; `None` if there is none, or only etcd's."""
    try:
        with open(directory.backend_marker_path, errors="replace") as file:
            name, _, subdirectory = file.read().strip().partition(" ")
    except FileNotFoundError:
        return StoreLocation("lmdb") if has_top_level_lmdb_store(directory) else None
    if not name or not name.isprintable():
        raise DataDamagedError(
            f"{directory.backend_marker_path} is damaged: it names no backend; "
            "write the backend's name and any store subdirectory to it, or replace this member"
        )
    if (
        name == "lmdb"
        and not subdirectory
        and not has_top_level_lmdb_store(directory)
        and has_etcd_database(directory)
    ):
        return None  # etcd's database has replaced the store
    return None if name == ETCD_STORE_NAME else StoreLocation(name, subdirectory)


def store_path(directory: StoreDirectory, location: StoreLocation) -> str:
    """Return the directory of a store, or raise `MemberError` if it is missing."""
    path = directory.child(location.subdirectory)
    if not paths.is_directory(path):
        raise MemberError(
            f"{directory.backend_marker_path} names the store in {path}, which is missing; "
            "put the store back, or replace this member"
        )
    return path


def check_store_marker_not_missing(directory: StoreDirectory) -> None:
    """
    Raise ``MemberError`` if a store subdirectory exists although the ``backend`` marker file is missing.

    Creating a new store would cause the existing one to be removed.
    """
    for name in directory.subdirectories():
        if not directory.files.list(directory.child(name)):
            continue  # The first start was interrupted before it wrote the marker.
        raise MemberError(
            f"{directory.path} has a store in {name}, but no file {BACKEND_MARKER_FILE_NAME} "
            "naming its backend; create it "
            f"with a line such as: lmdb {name}"
        )


def has_unmarked_store(directory: StoreDirectory) -> bool:
    """Return whether a directory without a marker has files that may be an earlier release's first store."""
    return not all(map(_NON_STORE_NAME_PATTERN.fullmatch, directory.files.list(directory.path)))


def has_top_level_lmdb_store(directory: StoreDirectory) -> bool:
    """Return whether an LMDB store is directly in the directory, under either of its names."""
    return database_is_lmdb(directory) or paths.exists(directory.child(LMDB_FILE_NAME))


def database_is_lmdb(directory: StoreDirectory) -> bool:
    """Return whether ``db`` is an LMDB store, even one that has lost its header."""
    if is_lmdb_file(directory.database):
        return True
    if not paths.is_file(directory.database) or paths.exists(directory.child(LMDB_FILE_NAME)):
        return False
    with suppress(FileNotFoundError), open(directory.backend_marker_path, "rb") as marker:
        # Where the marker names ``db``, only a complete bbolt file ever replaces it.
        return marker.read().strip() == b"lmdb" and not has_bbolt_magic(directory.database)
    return False


def has_etcd_database(directory: StoreDirectory) -> bool:
    """Return whether ``member/snap`` has a ``db`` file that is not an LMDB store."""
    return paths.is_file(directory.database) and not database_is_lmdb(directory)
