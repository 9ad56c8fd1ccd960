"""Finds the store at a path: a snapshot, an etcd's file, or a directory of ours with whatever engine."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

from zope.interface import implementer

from twistedetcd.errors import BackendError, MemberError
from twistedetcd.interfaces import Batch, IBackend, IFile, IReadTransaction
from twistedetcd.schema import IMAGE_BUCKETS
from twistedetcd.snap.bbolt.reading import ImageFile
from twistedetcd.startup.backend_selection import engine_of, read_backend

DIGEST_BYTES = 32
"""A SHA-256 follows the pages of a snapshot's file; a file's own length is a multiple of 512."""


class Found(NamedTuple):
    """A store."""

    backend: IBackend
    buckets: list[bytes]
    """All that it has, ascending, empty ones included."""
    size_bytes: int


@implementer(IFile)
class SourceFile:
    """A file that is only read; see `IFile`."""

    def __init__(self, path: str) -> None:
        self.name = path
        self._file = open(path, "rb", buffering=0)  # noqa: SIM115

    def read(self, offset: int, length: int) -> bytes:
        return os.pread(self._file.fileno(), length, offset)

    def size(self) -> int:
        return os.fstat(self._file.fileno()).st_size

    def close(self) -> None:
        self._file.close()

    def write(self, offset: int, data: bytes) -> None:
        raise OSError(f"{self.name} is only read")

    def truncate(self, size: int) -> None:
        raise OSError(f"{self.name} is only read")

    def sync(self) -> None:
        """Nothing was written."""

    def lock(self) -> None:
        """It does not change."""


@implementer(IReadTransaction)
class _ImageView:
    def __init__(self, image: ImageFile) -> None:
        self._image = image

    def get(self, bucket: bytes, key: bytes) -> bytes | None:
        return next((value for _, value in self.range(bucket, key, key + b"\0")), None)

    def get_many(self, bucket: bytes, keys: Sequence[bytes]) -> list[bytes]:
        found = [self.get(bucket, key) for key in keys]
        return [value for value in found if value is not None]

    def range(self, bucket: bytes, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        if bucket in self._image.buckets:
            for key, value in self._image.pairs(bucket):
                if end is not None and key >= end:
                    return
                if key >= start:
                    yield key, value

    def buckets(self) -> list[bytes]:
        return self._image.buckets

    def renew(self) -> None:
        """It does not change."""

    def close(self) -> None:
        """Nothing is kept."""


@implementer(IBackend)
class ImageBackend:
    """The image of a store as an engine that takes no writes."""

    durable = True

    def __init__(self, image: ImageFile) -> None:
        self._image = image

    def read(self) -> _ImageView:
        return _ImageView(self._image)

    def write(self, batch: Batch) -> None:
        raise BackendError("an image is not written to")

    def size_bytes(self) -> int:
        return self._image.size_bytes

    size_in_use_bytes = size_bytes

    def close(self) -> None:
        """The file is closed by its owner."""


def check_there(path: str) -> None:
    """
    Check that something is at a path.

    Raises:
        MemberError: Nothing is, in the words of ``etcdutl``.
    """
    try:
        os.stat(path)
    except OSError as error:
        raise MemberError(f"stat {path}: {(error.strerror or str(error)).lower()}") from error


def snap_directory(data_dir: str) -> str:
    """
    Return where a member's store is.

    Raises:
        MemberError: There is none; the path that is named is that of an etcd's.
    """
    directory = os.path.join(data_dir, "member", "snap")
    if engine_of(directory) is None:
        check_there(os.path.join(directory, "db"))
    return directory


@contextmanager
def store_at(path: str) -> Iterator[Found]:
    """
    Open the store at a path.

    Args:
        path: A file in etcd's format, a member's data directory, or its ``member/snap/db``, which is a file
            with etcd alone.

    Raises:
        MemberError: There is none, or it cannot be read, or a member uses it.
        OSError: The disk refused.
    """
    directory = (
        os.path.dirname(path) if os.path.basename(path) == "db" else os.path.join(path, "member", "snap")
    )
    if not os.path.isfile(path) and (used := engine_of(directory)) is not None:
        with read_backend(directory, used) as backend:
            view = backend.read()
            buckets = sorted({*IMAGE_BUCKETS, *view.buckets()})
            view.close()
            yield Found(backend, buckets, backend.size_bytes())
        return
    check_there(path)
    with image_at(path) as image:
        try:
            yield Found(ImageBackend(image), image.buckets, image.size_bytes)
        except BackendError as error:
            raise BackendError(f"{path}: {error}") from error


@contextmanager
def image_at(path: str) -> Iterator[ImageFile]:
    """
    Open a file in etcd's format.

    Raises:
        SnapshotImageError: It is none.
        OSError: The disk refused.
    """
    file = SourceFile(path)
    try:
        yield ImageFile(file)
    finally:
        file.close()
