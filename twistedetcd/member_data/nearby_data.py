"""Keeps a member from starting an empty store silently, when its data is in a directory close by."""

import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from itertools import product

from twistedetcd.backends.locking import LOCK_FILE
from twistedetcd.config import Config
from twistedetcd.errors import MemberError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.locks import lock_database
from twistedetcd.files.store_directory import DATABASE_FILE
from twistedetcd.interfaces import IFiles
from twistedetcd.member_data.store.detection import has_etcd_database
from twistedetcd.member_data.wal_selection import claiming_wals
from twistedetcd.util.logger import Logger

SYSTEMD_DATA_DIRECTORY = "/var/lib/etcd"
"""The data directory of ``docs/examples/etcd.service``."""
_DEBIAN_SUBDIRECTORY = "default"
_IMAGE_DATA_DIRECTORY = "/var/lib/etcd/data"
_log = Logger()


def with_default_data_directory(config: Config, candidates: str, files: IFiles) -> Config:
    """
    Unless ``--data-dir`` is set, choose the first candidate that holds data, or else the first.  Blocks.

    Args:
        candidates: Paths separated by colons, in which ``{name}`` stands for the member's name.
    """
    if "data-dir" in config.explicit_flags:
        return config
    paths = [path.replace("{name}", config.name) for path in candidates.split(":")]
    used = [path for path in paths if may_hold_data(DataDirectory(path, files=files))]
    chosen, *others = used or paths[:1]
    warnings = [
        f"both {chosen} and {other} hold a member's data; using {chosen}: pass --data-dir to choose, "
        "or move the other one out of the volume"
        for other in others
    ]
    return replace(config, data_dir=chosen, warnings=(*config.warnings, *warnings))


def may_hold_data(directory: DataDirectory) -> bool:
    """Return whether a data directory has a store or a WAL, or permission is denied.  Blocks."""
    try:
        return bool(directory.files.list(directory.store.path) or directory.files.list(directory.wal))
    except NotADirectoryError:
        return False
    except PermissionError:  # Opening it will report the error, which beats starting empty beside it.
        return True


def check_nearby_data(config: Config, files: IFiles) -> None:
    """
    Warn if a member without a WAL may have been meant to use another data directory.  Blocks.

    Raises:
        MemberError: The data directory is the parent of the one that Debian's etcd package uses.
        OSError: Disk I/O failed in that directory.
    """
    path = os.path.abspath(config.data_dir)
    found = list(_find_data_directories(files, path))
    debian = os.path.join(path, _DEBIAN_SUBDIRECTORY)
    if _holds_readable_data(DataDirectory(debian, files=files)) and (
        path == SYSTEMD_DATA_DIRECTORY or has_etcd_database(DataDirectory(debian, files=files).store)
    ):
        raise MemberError(
            f"the data directory {path} is empty, but {debian} holds a member's data, as with Debian's etcd "
            f"package: set ETCD_DATA_DIR={debian} (with systemd, in /etc/default/etcd) to use that data, "
            "or move it elsewhere to start empty"
        )
    if os.path.basename(path) == f"{config.name}.etcd" or path == _IMAGE_DATA_DIRECTORY:
        found += [
            directory
            for directory in _find_data_directories(files, os.path.dirname(path))
            if directory != path
        ]
    found = [
        directory
        for directory in found
        if not _is_named_after_another_member(config, directory)
        and not _is_in_use(DataDirectory(directory, files=files))
    ]
    if found:
        _log.warn(
            "starting with the empty data directory {path}, although there is a member's data in {found}; "
            "if that is this member's, stop it and pass that directory as --data-dir",
            path=path,
            found=", ".join(found),
        )


def _is_named_after_another_member(config: Config, path: str) -> bool:
    name = os.path.basename(path).removesuffix(".etcd")
    return name != config.name and name in config.initial_cluster


def _is_in_use(directory: DataDirectory) -> bool:
    """
    Return whether a process is known to hold a lock in a data directory.  This changes no file.

    The WAL may be elsewhere and the store may be in memory, so either lock can be the only one.
    """
    files, store = directory.files, directory.store

    def check_wal() -> None:
        if (wal := next(claiming_wals(files, directory.wal), None)) is not None:
            wal.factory.check_free(files, directory.wal)

    def check_store() -> None:
        for subdirectory, name in product(("", *store.subdirectories()), (DATABASE_FILE, LOCK_FILE)):
            if files.exists(path := os.path.join(store.path, subdirectory, name)):
                os.close(lock_database(path, path, shared=True))

    for check in (check_store, check_wal):
        try:
            check()
        except (OSError, MemberError) as error:  # Any other error, such as a lack of access, proves nothing.
            if isinstance(error.__cause__, BlockingIOError):
                return True
    return False


def _find_data_directories(files: IFiles, parent: str) -> Iterator[str]:
    """Yield the children of ``parent`` that hold a member's WAL or store."""
    for name in _list_if_readable(files, parent):
        if name != "lost+found" and not name.startswith(("member.damaged-", "member.replaced-")):
            child = DataDirectory(os.path.join(parent, name), files=files)
            if _list_if_readable(files, child.store.path) or _list_if_readable(files, child.wal):
                yield child.path


def _holds_readable_data(directory: DataDirectory) -> bool:
    """Return whether a store or a WAL can be listed.  An I/O error is raised, since it may hide either."""
    for path in filter(directory.files.exists, (directory.store.path, directory.wal)):
        with suppress(NotADirectoryError, PermissionError):
            if directory.files.list(path):
                return True
    return False


def _list_if_readable(files: IFiles, path: str) -> list[str]:
    with suppress(OSError):  # Unrelated files, and the directories of other users, must not stop a member.
        return files.list(path)
    return []
