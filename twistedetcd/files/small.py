"""Atomically replacing files, and reading those that fit in memory."""

import json
import os
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from typing import Any
from zlib import crc32

from twistedetcd.errors import DataDamagedError
from twistedetcd.interfaces import IFile, IFiles


def read_file(files: IFiles, path: str) -> bytes:
    """Return a file's content, or empty bytes if it does not exist."""
    if not files.exists(path):
        return b""
    with closing(files.open(path)) as file:
        return bytes(file.read(0, file.size()))


@contextmanager
def replacing_file(files: IFiles, path: str, temporary: str) -> Iterator[IFile]:
    """
    Yield a new file that only its owner may read, then sync it and rename it to ``path``.  Blocks.

    After a failure, ``path`` is unchanged.  After success, the caller must sync the directory.

    Args:
        files: The file system.
        path: The final name.
        temporary: The name until then, in the same directory.  A file of that name is removed first.
    """
    files.remove(temporary)
    file = files.open(temporary, create=True)
    try:
        with closing(file):
            yield file
            file.sync()
        files.rename(temporary, path)
    except BaseException:
        with suppress(OSError):  # The first error names the cause, and a leftover file harms nothing.
            files.remove(temporary)
        raise


def replace_file(files: IFiles, path: str, data: bytes) -> None:
    """Replace a file's content durably; a crash leaves either the old content or the new. Blocks."""
    with replacing_file(files, path, f"{path}.tmp") as file:
        file.write(0, data)
    files.sync_directory(os.path.dirname(path))


def replace_checked_json(files: IFiles, path: str, fields: Mapping[str, Any]) -> None:
    """Durably replace a file with a line of JSON and a line with its CRC-32.  Blocks."""
    line = json.dumps(fields).encode()
    replace_file(files, path, b"%s\n%08x\n" % (line, crc32(line)))


def read_checked_json(files: IFiles, path: str) -> dict[str, Any] | None:
    """
    Return what `replace_checked_json` wrote, or ``None`` if the file does not exist.

    Raises:
        DataDamagedError: The file has changed since.
    """
    if not files.exists(path):
        return None
    line, _, checksum = read_file(files, path).partition(b"\n")
    if checksum != b"%08x\n" % crc32(line):
        raise DataDamagedError(f"{path} is damaged: its checksum does not match; replace this member")
    return dict(json.loads(line))
