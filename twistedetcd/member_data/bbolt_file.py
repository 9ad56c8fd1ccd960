"""Recognizes and opens a file in etcd's bbolt format: a snapshot, or etcd's own database."""

from collections.abc import Iterator
from contextlib import closing, contextmanager

from twistedetcd.files.local import ReadOnlyFiles, adding_path_to_errors
from twistedetcd.snap.bbolt.pages import MAGIC as BBOLT_MAGIC
from twistedetcd.snap.bbolt.reading import DBSnapshotReader


def has_bbolt_magic(path: str) -> bool:
    """Return whether a file begins as a bbolt database does."""
    with open(path, "rb") as file:
        return file.read(20)[16:] == BBOLT_MAGIC.to_bytes(4, "little")


@contextmanager
def open_bbolt_file(path: str, lenient: bool = False) -> Iterator[DBSnapshotReader]:
    """
    Open a database file in etcd's bbolt format; see `DBSnapshotReader`.

    Raises:
        SnapshotImageError: The file is not a valid database.
        OSError: Disk I/O failed.
    """
    with closing(ReadOnlyFiles().open(path)) as file:
        with adding_path_to_errors(path):
            image = DBSnapshotReader(file, lenient)
        yield image
