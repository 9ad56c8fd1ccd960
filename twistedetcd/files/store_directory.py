"""The names in ``member/snap``, and the atomic steps from which a change of store is built."""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from typing import NamedTuple

from twistedetcd.files.directories import rename_durably, sync_directory_tree
from twistedetcd.files.local import LOCAL_FILES
from twistedetcd.files.locks import lock_database
from twistedetcd.files.small import replace_file
from twistedetcd.interfaces import IFiles

DATABASE_FILE = "db"
"""The name of etcd's database file, and of the LMDB store."""
BACKEND_MARKER_FILE_NAME = "backend"
"""The name of the file that records the `StoreLocation` of the active store."""
_SUBDIRECTORY_PATTERN = re.compile(r"store-([1-9][0-9]*)")


class StoreLocation(NamedTuple):
    """A store's backend name and subdirectory, which is empty for ``member/snap`` itself."""

    name: str
    subdirectory: str = ""


def subdirectory_name(number: int) -> str:
    """Return the name of the store subdirectory with a positive number."""
    return f"store-{number}"


def subdirectory_number(name: str) -> int:
    """Return the number of a store subdirectory, or 0 for any other name."""
    match = _SUBDIRECTORY_PATTERN.fullmatch(name)
    return int(match[1]) if match else 0


class StoreDirectory:
    """
    The part of a `twistedetcd.files.data_directory.DataDirectory` that holds the store.  Its methods block.

    A backend opens its own files by path, so only the default ``files`` can hold a real store.

    Attributes:
        database: The path of the LMDB store, or of etcd's bbolt file.
        staged_database_path: Where a bbolt file is written before it replaces ``database``.
        staged_store_path: The directory in which the store converted from etcd's database is built.
        backend_marker_path: The path of the `BACKEND_MARKER_FILE_NAME` file.
    """

    def __init__(self, path: str, files: IFiles = LOCAL_FILES) -> None:
        self.path = path
        self.files = files
        self.database = self.child(DATABASE_FILE)
        self.staged_database_path = self.child(f"{DATABASE_FILE}.tmp")
        self.staged_store_path = self.child("conversion.tmp")
        self.backend_marker_path = self.child(BACKEND_MARKER_FILE_NAME)

    def child(self, name: str) -> str:
        """Return the path of an entry."""
        return os.path.join(self.path, name)

    def subdirectories(self) -> list[str]:
        """Return the names of the store subdirectories."""
        return [name for name in self.files.list(self.path) if subdirectory_number(name)]

    def snapshot_index_path(self, subdirectory: str) -> str:
        """Return the path of the file that says which received snapshot a store subdirectory holds."""
        return os.path.join(self.path, subdirectory, "snapshot-index")

    def write_backend_marker(self, location: StoreLocation | None) -> None:
        """Durably record the active store, or remove the marker file if ``location`` is `None`."""
        if location is None:
            self.files.remove(self.backend_marker_path)
            self.sync()
        else:
            replace_file(self.files, self.backend_marker_path, f"{' '.join(location).strip()}\n".encode())

    def sync(self) -> None:
        """Make the entries of this directory durable."""
        self.files.sync_directory(self.path)

    def sync_subdirectory(self, path: str) -> None:
        """Make the name of a subdirectory durable, and all names below it."""
        sync_directory_tree(self.files, path)
        self.sync()

    def rename_into_directory(self, source: str, name: str) -> None:
        """Durably rename a path in or below this directory to the entry ``name``, replacing any file."""
        rename_durably(self.files, source, self.child(name))

    def move_etcd_database_aside(self) -> str:
        """Durably rename etcd's database to an unused name, and return its new path."""
        existing_names = self.files.list(self.path)
        names = (f"{DATABASE_FILE}.etcd-{number}" for number in count(1))
        name = next(new_name for new_name in names if new_name not in existing_names)
        self.rename_into_directory(self.database, name)
        return self.child(name)

    @contextmanager
    def holding_database_lock(self) -> Iterator[None]:
        """Hold the lock that etcd and a member take on ``database``, or raise `BackendError`."""
        descriptor = lock_database(self.database, self.database, create=False)
        try:
            yield
        finally:
            os.close(descriptor)

    @contextmanager
    def staging_store_directory(self) -> Iterator[str]:
        """Yield an empty ``staged_store_path``.  Its names are made durable, or on an error it is removed."""
        self.files.remove_directory(self.staged_store_path)
        try:
            self.files.make_directory(self.staged_store_path)
            yield self.staged_store_path
            self.sync_subdirectory(self.staged_store_path)
        except BaseException:
            self.discard(self.staged_store_path)  # On a full disk, etcd needs the space back.
            raise

    def discard(self, directory: str) -> None:
        """Try to remove an unfinished store.  The next start removes whatever is left of it."""
        with suppress(OSError):
            self.files.remove_directory(directory)
