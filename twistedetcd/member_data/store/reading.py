"""Opens the store of a stopped member without write access to its directory."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Any

from twistedetcd.backends.locking import LOCK_FILE
from twistedetcd.config.plugins import select_plugin
from twistedetcd.errors import BackendError, StoreDamagedError
from twistedetcd.files import paths
from twistedetcd.files.copies import is_tree_writable, temporary_copy
from twistedetcd.files.locks import lock_database
from twistedetcd.files.store_directory import (
    DATABASE_FILE,
    StoreDirectory,
    StoreLocation,
    subdirectory_number,
)
from twistedetcd.interfaces import IBackend
from twistedetcd.member_data.store.detection import database_is_lmdb, store_path
from twistedetcd.member_data.store.presence import check_store_present


@contextmanager
def open_backend_for_reading(directory: StoreDirectory, location: StoreLocation) -> Iterator[IBackend]:
    """
    Open the store of a stopped member for reading.  This needs no write access to the directory.

    A backend may have to write in order to open a store, for example to recover from a crash.  If the files
    are not writable, it is then given a copy in the system's temporary directory.

    Raises:
        ConfigError: The backend is not installed.
        MemberError: The store is missing.
        BackendError: The store is in use, or cannot be opened.
    """
    factory, _ = select_plugin("--backend", location.name)
    check_store_present(directory, location)
    path = store_path(directory, location)
    with ExitStack() as stack:
        try:
            backend = _try_open_backend_read_only(factory, path)
            if backend is None:
                if not is_tree_writable(path):
                    path = stack.enter_context(_temporary_store_copy(path))
                backend = IBackend(factory.open(path))
        except OSError as error:
            raise BackendError(
                f"cannot open the {location.name} backend in {directory.path}: {error}"
            ) from error
        yield stack.enter_context(closing(backend))


def _try_open_backend_read_only(factory: Any, path: str) -> IBackend | None:
    if not hasattr(factory, "open_read_only"):
        return None
    try:
        return IBackend(factory.open_read_only(path))
    except StoreDamagedError:
        raise
    except BackendError:
        return None  # An ordinary open either recovers the store or reports the error again.


@contextmanager
def _temporary_store_copy(path: str) -> Iterator[str]:
    """Copy a store, without the raft snapshots and other stores next to it, and without its permissions."""
    with ExitStack() as stack:
        if paths.exists(
            lock := os.path.join(path, DATABASE_FILE if database_is_lmdb(StoreDirectory(path)) else LOCK_FILE)
        ):
            stack.callback(os.close, lock_database(lock, path, shared=True))
        names = [
            name
            for name in os.listdir(path)
            if not (subdirectory_number(name) or name.endswith((".snap", ".snap.db", "lost+found")))
        ]
        yield stack.enter_context(temporary_copy(path, names, "store", BackendError))
