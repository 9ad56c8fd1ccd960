"""
Fills a data directory atomically.

The directory itself is never replaced: it may be a mount point or a symbolic link, have a prepared owner and
mode, or be in a read-only parent.  The member is built in a staging directory inside it, and one rename
commits the result.  After a crash, the server refuses to start there and the next attempt cleans up.
"""

from __future__ import annotations

import fcntl
import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from twistedetcd.errors import MemberError
from twistedetcd.files.local import DIRECTORY_MODE, LocalFiles
from twistedetcd.startup.disk import STAGING_DIRECTORY, STAGING_MARKER
from twistedetcd.wal.opening import make_directory

_files = LocalFiles()


@contextmanager
def locked(path: str | Path, mode: int, refusal: str) -> Iterator[None]:
    """
    Hold a ``flock`` on a file or directory, which needs no write access.

    Raises:
        MemberError: Another process holds a conflicting lock; ``refusal`` is the message.
    """
    descriptor = os.open(path, os.O_RDONLY)
    try:
        try:
            fcntl.flock(descriptor, mode | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise MemberError(refusal) from error
        yield
    finally:
        os.close(descriptor)


@contextmanager
def staged(data_dir: str, wal_dir: str) -> Iterator[tuple[str, str]]:
    """
    Stage a member, and commit it durably if the context ends without an error.

    Args:
        data_dir: The data directory; empty or missing.
        wal_dir: A separate WAL directory, likewise; ``""`` for the default.

    Yields:
        The directory that will become ``member``, and the directory to write the WAL to.

    Raises:
        MemberError: A directory is not empty, or another restore or import is writing to it.
        OSError: A file operation failed.
    """
    data = Path(os.path.realpath(data_dir))
    member, staging = data / "member", data / STAGING_DIRECTORY
    wal = Path(os.path.realpath(wal_dir)) if wal_dir else member / "wal"
    if data.is_relative_to(wal):
        raise MemberError(f'wal-dir "{wal_dir}" must not contain the data directory')
    separate = not wal.is_relative_to(member)
    if not separate:
        wal = staging / wal.relative_to(member)

    def discard() -> None:
        # The staging directory goes last: it proves that the WAL was never committed.
        if staging.exists():
            _discard_wal(wal)
            shutil.rmtree(staging)

    with ExitStack() as stack:
        stack.enter_context(_reserved(data, "data-dir", data_dir))
        if _contents(data) - {staging, wal, *wal.parents}:
            raise _not_empty("data-dir", data_dir)
        if separate:
            stack.enter_context(_reserved(wal, "wal-dir", wal_dir))
        discard()
        if separate and _contents(wal):
            raise _not_empty("wal-dir", wal_dir)
        stack.callback(discard)
        staging.mkdir(DIRECTORY_MODE)
        _files.sync_directory(str(data))
        if separate:
            (wal / STAGING_MARKER).touch()
            _files.sync_directory(str(wal))
        yield str(staging), str(wal)
        for directory, _, _ in os.walk(staging):
            _files.sync_directory(directory)
        staging.rename(member)
        _files.sync_directory(str(data))
        (wal / STAGING_MARKER).unlink(missing_ok=True)


@contextmanager
def _reserved(directory: Path, flag: str, given: str) -> Iterator[None]:
    """Create and lock a directory; remove it at the end if it is new and still empty."""
    is_new = not directory.exists()
    if is_new:
        make_directory(_files, str(directory))
    elif not directory.is_dir():
        raise _not_empty(flag, given)
    with locked(directory, fcntl.LOCK_EX, f'{flag} "{given}" is in use by another restore or import'):
        try:
            yield
        finally:
            if is_new and not os.listdir(directory):
                directory.rmdir()


def _contents(directory: Path) -> set[Path]:
    """Return the entries of a directory, except what a newly formatted volume contains."""
    return set(directory.iterdir()) - {directory / "lost+found"}


def _not_empty(flag: str, given: str) -> MemberError:
    return MemberError(f'{flag} "{given}" not empty or could not be read')


def _discard_wal(directory: Path) -> None:
    """Remove the WAL of an unfinished restore, if its staging marker shows that no member has opened it."""
    marker = directory / STAGING_MARKER
    if marker.exists():
        for path in {*directory.glob("*.wal"), *directory.glob("*.tmp")} - {marker}:
            path.unlink()
        _files.sync_directory(str(directory))
        marker.unlink()
