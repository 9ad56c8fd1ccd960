"""Storage for backup files: a directory or an S3 bucket."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import cached_property
from importlib.util import find_spec
from pathlib import Path
from typing import IO, Any, Protocol

from twistedetcd.config.backup import parse_backup_location
from twistedetcd.errors import BackupError
from twistedetcd.files.directories import make_directory
from twistedetcd.files.local import LocalFiles, adding_path_to_errors
from twistedetcd.files.space import WAL_RESERVE_BYTES, require_free_space

CHUNK_BYTES = 1 << 20
PARTIAL_SUFFIX = ".part"


class Target(Protocol):
    """Files with ``/``-separated names.  All methods block, are thread-safe, and may raise `OSError`."""

    def write(self, name: str, content: IO[bytes]) -> None:
        """Create or replace a file, atomically and durably.  May close ``content``."""

    def read(self, name: str) -> Iterator[bytes]:
        """Yield a file's content, or raise `FileNotFoundError`."""

    def names(self, directory: str) -> Iterator[str]:
        """Yield the relative names of all files below ``directory``, which is empty or ends with ``/``."""

    def delete(self, name: str) -> None:
        """Delete a file if it exists."""


def open_target(location: str) -> Target:
    """Return the target at a location without connecting to it; raise ``MemberError`` if it is invalid."""
    bucket, path = parse_backup_location(location, "the backup location")
    if bucket:
        if find_spec("boto3") is None:
            raise BackupError("backups in S3 need boto3: pip install '.[s3]' in a checkout")
        return S3Target(bucket, path)
    root = Path(path).absolute()
    if any(os.path.exists(one) and not os.path.isdir(one) for one in (root, *root.parents)):
        raise BackupError(f"the backup location {path} is not a directory")
    return DirectoryTarget(root)


def create_private_file(path: str | Path) -> IO[bytes]:
    """Open a new file that only its owner can read."""
    return open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb")


class DirectoryTarget:
    """
    A `Target` in the file system, created on the first write.  Without space, a write raises ``MemberError``.

    Attributes:
        member_directories: Where a running member writes.  Space is left free on their file systems.
    """

    def __init__(self, root: Path) -> None:
        self.member_directories: tuple[str, ...] = ()
        self._root_directory = root
        self._files = LocalFiles()

    def write(self, name: str, content: IO[bytes]) -> None:
        path, partial = self._root_directory / name, self._root_directory / (name + PARTIAL_SUFFIX)
        if not path.parent.exists():
            make_directory(self._files, str(path.parent))
        self._require_free_space(str(path.parent), content)
        try:
            with adding_path_to_errors(str(path)), create_private_file(partial) as file:
                shutil.copyfileobj(content, file, CHUNK_BYTES)
                file.flush()
                os.fsync(file.fileno())
                if hasattr(os, "posix_fadvise"):  # so that verification reads the disk, not the page cache
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            partial.replace(path)
        finally:
            partial.unlink(missing_ok=True)
        self._files.sync_directory(str(path.parent))

    def _require_free_space(self, directory: str, content: IO[bytes]) -> None:
        start = content.tell()
        size = content.seek(0, os.SEEK_END) - start
        content.seek(start)
        is_shared = os.stat(directory).st_dev in {os.stat(one).st_dev for one in self.member_directories}
        reserve_bytes = WAL_RESERVE_BYTES if is_shared else 0
        require_free_space(self._files, directory, size, "write a backup file", reserve_bytes)

    def read(self, name: str) -> Iterator[bytes]:
        with (
            adding_path_to_errors(str(self._root_directory / name)),
            open(self._root_directory / name, "rb") as file,
        ):
            while chunk := file.read(CHUNK_BYTES):
                yield chunk

    def names(self, directory: str) -> Iterator[str]:
        try:
            entries = list(os.scandir(self._root_directory / directory))
        except FileNotFoundError:
            return
        for entry in entries:
            if not entry.is_dir():
                yield entry.name
            elif entry.name != "lost+found":
                yield from (f"{entry.name}/{name}" for name in self.names(f"{directory}{entry.name}/"))

    def delete(self, name: str) -> None:
        (self._root_directory / name).unlink(missing_ok=True)


class S3Target:
    """A `Target` in an existing bucket.  boto3 finds the credentials and the endpoint."""

    def __init__(self, bucket: str, prefix: str) -> None:
        self._bucket = bucket
        self._key_prefix = prefix

    @cached_property
    def _s3_client(self) -> Any:
        """Created on first use, because looking up credentials can block."""
        from boto3 import Session
        from botocore.config import Config

        retries = {"mode": "standard", "total_max_attempts": 3}
        config = Config(connect_timeout=5, read_timeout=30, retries=retries)
        return Session(region_name=os.environ.get("AWS_REGION") or None).client("s3", config=config)

    @contextmanager
    def _request_context(self, name: str) -> Iterator[str]:
        """Yield a file's key.  Errors keep only their code or type, since messages can quote credentials."""
        from botocore.exceptions import ClientError

        try:
            yield self._key_prefix + name
        except Exception as error:
            code = error.response.get("Error", {}).get("Code") if isinstance(error, ClientError) else None
            error_number = errno.ENOENT if code == "NoSuchKey" else errno.EIO
            url = f"s3://{self._bucket}/{self._key_prefix}{name}"
            raise OSError(
                error_number, f"S3 request failed with {code or type(error).__name__}", url
            ) from None

    def write(self, name: str, content: IO[bytes]) -> None:
        from boto3.s3.transfer import TransferConfig

        with self._request_context(name) as key:
            # boto3's own threads would keep the process from exiting during an outage.
            self._s3_client.upload_fileobj(
                content, self._bucket, key, Config=TransferConfig(use_threads=False)
            )

    def read(self, name: str) -> Iterator[bytes]:
        with self._request_context(name) as key:
            response = self._s3_client.get_object(Bucket=self._bucket, Key=key)
            with closing(response["Body"]) as body:
                yield from body.iter_chunks(CHUNK_BYTES)

    def names(self, directory: str) -> Iterator[str]:
        with self._request_context(directory) as prefix:
            paginator = self._s3_client.get_paginator("list_objects_v2")
            for page in paginator.paginate(Bucket=self._bucket, Prefix=prefix):
                yield from (one["Key"].removeprefix(prefix) for one in page.get("Contents", ()))

    def delete(self, name: str) -> None:
        with self._request_context(name) as key:
            self._s3_client.delete_object(Bucket=self._bucket, Key=key)
