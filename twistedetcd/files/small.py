"""Reading and atomically replacing files that fit in memory."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import closing
from typing import Any
from zlib import crc32

from twistedetcd.errors import DataDamagedError
from twistedetcd.files.directories import rename_durably
from twistedetcd.interfaces import IFiles


def read_file(files: IFiles, path: str) -> bytes:
    """Return a file's content, or empty bytes if it does not exist."""
    if not files.exists(path):
        return b""
    with closing(files.open(path)) as file:
        return bytes(file.read(0, file.size()))


def replace_file(files: IFiles, path: str, data: bytes) -> None:
    """Replace a file's content durably; a crash leaves either the old content or the new. Blocks."""
    temporary = f"{path}.tmp"
    files.remove(temporary)
    with closing(files.open(temporary, create=True)) as file:
        file.write(0, data)
        file.sync()
    rename_durably(files, temporary, path)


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
