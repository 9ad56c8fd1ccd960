"""The operating system's files, for `IFiles`."""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager

from zope.interface import implementer

from twistedetcd.interfaces import IFile, IFiles

DIRECTORY_MODE = 0o700
FILE_MODE = 0o600


@contextmanager
def naming(path: str) -> Iterator[None]:
    """Have the system's errors name a file; those about a descriptor do not."""
    try:
        yield
    except OSError as error:
        error.filename = error.filename or path
        raise


@implementer(IFile)
class LocalFile:
    """
    One open descriptor.

    It stays with its file when the file, or a directory above it, is renamed; ``name`` does not change.
    The system's errors about a descriptor do not name the file, so the name is added.
    """

    def __init__(self, name: str, descriptor: int) -> None:
        self.name = name
        self._descriptor = descriptor

    def read(self, offset: int, length: int) -> bytes:
        """See `IFile.read`."""
        data = os.pread(self._descriptor, length, offset)
        if len(data) == length or not data:
            return data
        # One call may return less than is there (a signal, or the kernel's limit of about 2 GiB).
        parts = [data]
        missing = length - len(data)
        while missing:
            part = os.pread(self._descriptor, missing, offset + length - missing)
            if not part:
                break
            parts.append(part)
            missing -= len(part)
        return b"".join(parts)

    def write(self, offset: int, data: bytes) -> None:
        """See `IFile.write`."""
        try:
            written = os.pwrite(self._descriptor, data, offset)
            if written == len(data):
                return
            rest = memoryview(data)
            while written < len(data):
                written += os.pwrite(self._descriptor, rest[written:], offset + written)
        except OSError as error:
            error.filename = self.name
            raise

    def truncate(self, size: int) -> None:
        """See `IFile.truncate`."""
        try:
            os.ftruncate(self._descriptor, size)
        except OSError as error:
            error.filename = self.name
            raise

    def size(self) -> int:
        """See `IFile.size`."""
        return os.fstat(self._descriptor).st_size

    def sync(self) -> None:
        """See `IFile.sync`."""
        try:
            _sync(self._descriptor)
        except OSError as error:
            error.filename = self.name
            raise

    def lock(self) -> None:
        """See `IFile.lock`.  It belongs to this open: a second one in this process is refused it, too."""
        fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def close(self) -> None:
        """See `IFile.close`."""
        # Forgotten first: the kernel may give the number to another file, even when close() fails.
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)


def _sync(descriptor: int) -> None:
    """
    Have the disk keep what was written.

    ``fdatasync`` covers the length, which a reader needs, and skips the times.  macOS has none; its ``fsync``
    leaves data in the disk's cache, and ``F_FULLFSYNC`` does not (fsync(2) there).
    """
    if hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
    elif hasattr(fcntl, "F_FULLFSYNC"):
        fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
    else:
        os.fsync(descriptor)


@implementer(IFiles)
class LocalFiles:
    """Files of the operating system.  Every call may block; all of them may be made on any thread."""

    _access = os.O_RDWR

    def open(self, path: str, create: bool = False) -> LocalFile:
        """See `IFiles.open`."""
        flags = self._access | os.O_CLOEXEC
        if create:
            flags |= os.O_CREAT | os.O_EXCL
        return LocalFile(path, os.open(path, flags, FILE_MODE))

    def exists(self, path: str) -> bool:
        """See `IFiles.exists`."""
        return os.path.exists(path)

    def list(self, directory: str) -> list[str]:
        """See `IFiles.list`."""
        try:
            return sorted(os.listdir(directory))
        except FileNotFoundError:
            return []

    def make_directory(self, path: str) -> None:
        """See `IFiles.make_directory`."""
        # os.makedirs() gives its mode to the last directory only, so the parents are made one by one.
        parent = os.path.dirname(os.path.abspath(path))
        if not os.path.isdir(parent):
            self.make_directory(parent)
        try:
            os.mkdir(path, DIRECTORY_MODE)
        except FileExistsError:
            if os.path.islink(path) and not os.path.exists(path):
                raise FileNotFoundError(errno.ENOENT, "This link leads to nothing", path) from None
            if not os.path.isdir(path):
                raise

    def rename(self, source: str, target: str) -> None:
        """See `IFiles.rename`."""
        os.replace(source, target)

    def remove(self, path: str) -> None:
        """See `IFiles.remove`."""
        try:
            os.remove(path)
        except FileNotFoundError:
            return

    def remove_directory(self, path: str) -> None:
        """See `IFiles.remove_directory`."""
        try:
            shutil.rmtree(path)
        except FileNotFoundError:
            return

    def sync_directory(self, path: str) -> None:
        """See `IFiles.sync_directory`."""
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            with naming(path):
                os.fsync(descriptor)
        finally:
            os.close(descriptor)


class ReadOnlyFiles(LocalFiles):
    """Opens files without write access, so that they can be on a read-only file system."""

    _access = os.O_RDONLY
