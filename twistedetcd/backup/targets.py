"""Storage for backup files: a directory or an S3 bucket."""

import errno
import os
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from hashlib import sha256
from importlib import import_module
from importlib.util import find_spec
from io import BufferedReader, RawIOBase
from pathlib import Path
from typing import IO, Protocol, runtime_checkable

from twistedetcd.backup.s3 import S3Target
from twistedetcd.config.backup import parse_backup_location
from twistedetcd.errors import BackupError
from twistedetcd.files.directories import make_directory
from twistedetcd.files.local import LocalFiles, adding_path_to_errors
from twistedetcd.files.space import WAL_RESERVE_BYTES, require_free_space
from twistedetcd.util.fsync import sync_file

CHUNK_BYTES = 1 << 20
PARTIAL_SUFFIX = ".part"
RETRY_DELAYS_SECONDS = (0.2, 1.0, 3.0)


class Target(Protocol):
    """Files with ``/``-separated names.  All methods block, are thread-safe, and may raise `OSError`."""

    def write(self, name: str, content: IO[bytes]) -> None:
        """Create or replace a file atomically and durably.  May close ``content``; see `SizedStream`."""

    def read(self, name: str, offset: int = 0) -> Iterator[bytes]:
        """Yield a file's content from ``offset``, or raise `FileNotFoundError`."""

    def names(self, directory: str, after: str = "", prefix: str = "") -> Iterator[str]:
        """
        Yield the relative names of the files below a directory, in any order.

        Args:
            directory: Empty, or ends with ``/``.
            after: Only names that sort after this one are yielded.
            prefix: Only names that begin with this are yielded.  Both keep a listing short.
        """

    def delete(self, name: str) -> None:
        """Delete a file if it exists."""


@runtime_checkable
class EncryptingLayer(Protocol):
    """What a `Target` that encrypts also provides.  It must be outermost, as a wrapper would hide these."""

    key_ids: Sequence[str]

    def write_verified(self, name: str, content: IO[bytes], digest: bytes) -> bool:
        """Encrypt and write a file; return whether its content had ``digest`` and was stored intact."""


class SizedStream(BufferedReader):
    """Content for `Target.write` that cannot seek, and so states its maximum size.  All other content can."""

    def __init__(self, raw: RawIOBase, size_bytes: int) -> None:
        super().__init__(raw)
        self.size_bytes = size_bytes


def remaining_bytes(content: IO[bytes]) -> int:
    """Return how many bytes `Target.write` will get from ``content`` at most, without reading them."""
    if isinstance(content, SizedStream):
        return content.size_bytes
    start = content.tell()
    end = content.seek(0, os.SEEK_END)
    content.seek(start)
    return end - start


def key_ids_of(target: Target) -> Sequence[str]:
    """Return the IDs of a target's encryption keys, of which the first encrypts; empty for a plain target."""
    return target.key_ids if isinstance(target, EncryptingLayer) else ()


def write_verified(target: Target, name: str, content: IO[bytes], digest: bytes) -> bool:
    """Write a snapshot, read it back, and return whether its content has the SHA-256 ``digest``."""
    if isinstance(target, EncryptingLayer):
        return target.write_verified(name, content, digest)
    target.write(name, content)
    stored = sha256()
    for chunk in target.read(name):
        stored.update(chunk)
    return stored.digest() == digest


def open_target(location: str, must_exist: bool = False) -> Target:
    """
    Return the target at a location; raise ``MemberError`` if it is malformed, or if a module is missing.

    This does not access the target, since a mount can hang.  See `DirectoryTarget` for ``must_exist``.
    """
    bucket, path = parse_backup_location(location, "the backup location")
    try:
        import_module("compression.zstd")
    except ImportError as error:
        raise BackupError(
            "backups need compression.zstd, which this Python was built without: "
            "use another build, or install libzstd-dev (or libzstd-devel) and rebuild Python"
        ) from error
    if bucket:
        if find_spec("boto3") is None:
            raise BackupError("backups in S3 need boto3: pip install '.[s3]' in a checkout")
        return S3Target(bucket, path)
    return DirectoryTarget(Path(path).absolute(), must_exist)


class RetryingTarget:
    """A `Target` whose reads and listings are repeated after an error.  A download resumes where it broke."""

    def __init__(self, target: Target, sleep: Callable[[float], None] = time.sleep) -> None:
        self._target, self._sleep = target, sleep
        self.write, self.delete = target.write, target.delete

    def read(self, name: str, offset: int = 0) -> Iterator[bytes]:
        delays = iter(RETRY_DELAYS_SECONDS)
        while True:
            try:
                for chunk in self._target.read(name, offset):
                    offset += len(chunk)
                    delays = iter(RETRY_DELAYS_SECONDS)  # only failures without progress count
                    yield chunk
                return
            except OSError as error:
                self._wait_or_raise(error, delays)

    def names(self, directory: str, after: str = "", prefix: str = "") -> Iterator[str]:
        delays = iter(RETRY_DELAYS_SECONDS)
        while True:
            try:
                # A listing has no order and cannot be resumed, so it must be complete before the caller sees
                # it.
                return iter(list(self._target.names(directory, after, prefix)))
            except OSError as error:
                self._wait_or_raise(error, delays)

    def _wait_or_raise(self, error: OSError, delays: Iterator[float]) -> None:
        is_permanent = isinstance(error, FileNotFoundError | PermissionError)
        if is_permanent or (delay := next(delays, None)) is None:
            raise error
        self._sleep(delay)


def create_private_file(path: str | Path) -> IO[bytes]:
    """Open a new file that only its owner can read."""
    return open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb")


class DirectoryTarget:
    """
    A `Target` in the file system.  Without space, a write raises ``MemberError``.

    Args:
        root: The directory.
        must_exist: Whether a write, and a listing of the whole target, fail if ``root`` is missing.  Only the
            absence of ``root`` tells a volume that is not mounted from a target without backups.

    Attributes:
        member_directories: The member's data and WAL directories.  A write leaves space free on their disks.
    """

    def __init__(self, root: Path, must_exist: bool = False) -> None:
        self._must_exist = must_exist
        self.member_directories: tuple[str, ...] = ()
        self._root_directory = root
        self._files = LocalFiles()
        self._unfinished_directories: set[Path] = set()
        """The directories whose creation has failed.  They may exist, but without a durable name."""

    def write(self, name: str, content: IO[bytes]) -> None:
        path, partial = self._root_directory / name, self._root_directory / (name + PARTIAL_SUFFIX)
        if path.parent in self._unfinished_directories or not self._files.exists(str(path.parent)):
            if self._must_exist:
                self._require_root_directory()
            self._make_directory(path.parent)
        self._require_free_space(str(path.parent), content)
        # The file gets its name only once its content is durable, so a crash leaves at most a partial file.
        try:
            with adding_path_to_errors(str(path)), create_private_file(partial) as file:
                shutil.copyfileobj(content, file, CHUNK_BYTES)
                file.flush()
                sync_file(file.fileno())
                if hasattr(os, "posix_fadvise"):  # so that verification reads the disk, not the page cache
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            partial.replace(path)
        finally:
            partial.unlink(missing_ok=True)
        self._files.sync_directory(str(path.parent))

    def _make_directory(self, directory: Path) -> None:
        self._unfinished_directories.add(directory)
        make_directory(self._files, str(directory))
        self._unfinished_directories.discard(directory)

    def _require_root_directory(self) -> None:
        try:
            os.stat(self._root_directory)
        except FileNotFoundError, NotADirectoryError:
            reason = "the backup directory does not exist; mount its volume, or create it"
            raise FileNotFoundError(errno.ENOENT, reason, str(self._root_directory)) from None

    def _require_free_space(self, directory: str, content: IO[bytes]) -> None:
        """Raise ``MemberError`` unless the content fits, with space left for a WAL on the same disk."""
        size = remaining_bytes(content)
        member_devices = set()
        for member_directory in self.member_directories:
            with suppress(OSError):  # A data directory that is gone or failing must not stop its backup.
                member_devices.add(os.stat(member_directory).st_dev)
        is_shared = os.stat(directory).st_dev in member_devices
        reserve_bytes = WAL_RESERVE_BYTES if is_shared else 0
        require_free_space(self._files, directory, size, "write a backup file", reserve_bytes)

    def read(self, name: str, offset: int = 0) -> Iterator[bytes]:
        with (
            adding_path_to_errors(str(self._root_directory / name)),
            open(self._root_directory / name, "rb") as file,
        ):
            file.seek(offset)
            while chunk := file.read(CHUNK_BYTES):
                yield chunk

    def names(self, directory: str, after: str = "", prefix: str = "") -> Iterator[str]:
        try:
            entries = list(os.scandir(self._root_directory / directory))
        except FileNotFoundError:
            if self._must_exist and not directory:
                self._require_root_directory()
            return
        for entry in entries:
            if not entry.is_dir():
                if entry.name > after and entry.name.startswith(prefix):
                    yield entry.name
            elif entry.name != "lost+found":  # At the top of a volume, only root may read it.
                nested = (f"{entry.name}/{name}" for name in self.names(f"{directory}{entry.name}/"))
                yield from (name for name in nested if name > after and name.startswith(prefix))

    def delete(self, name: str) -> None:
        (self._root_directory / name).unlink(missing_ok=True)
        with suppress(OSError):  # The directory has other files, so it stays.
            for directory in Path(name).parents[:-1]:
                (self._root_directory / directory).rmdir()
