"""
The record of which plugin wrote a WAL, for files that more than one plugin would accept.  All of this blocks.

Release 0.9.0 and earlier do not maintain the record, so its place and name make them drop it before it can
become wrong:

- It is one of the WAL's files, so it moves with them when a WAL is converted or set aside.
- It ends in ``.tmp``, so those releases delete it when they open segments, which they may then write to
  through another plugin.  etcd ignores such a file, without a warning.
"""

import os

from twistedetcd.files.local import LocalFiles, ReadOnlyFiles
from twistedetcd.files.small import read_file, replace_file
from twistedetcd.interfaces import IFiles

WAL_TYPE_FILE_NAME = "wal-type.tmp"


def wal_type_path(directory: str) -> str:
    """Return the path of the record in a WAL directory."""
    return os.path.join(directory, WAL_TYPE_FILE_NAME)


def read_wal_type(files: IFiles, directory: str) -> str:
    """Return the recorded name of the plugin, or an empty string."""
    if isinstance(files, LocalFiles):  # An operator may have written the record as root.
        files = ReadOnlyFiles()
    return read_file(files, wal_type_path(directory)).decode(errors="replace").strip()


def write_wal_type(files: IFiles, directory: str, name: str) -> None:
    """Durably record the name of the plugin."""
    replace_file(files, wal_type_path(directory), f"{name}\n".encode())


def discard_wal_type(files: IFiles, directory: str) -> None:
    """Durably remove the record, if there is one."""
    if files.exists(path := wal_type_path(directory)):
        files.remove(path)
        files.sync_directory(directory)
