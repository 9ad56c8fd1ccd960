"""
Reads a WAL of any type that this process has not opened.  All of this blocks.

A plugin that provides `IReadOnlyWALFactory` takes no lock and changes no file.  Any other WAL is opened, as
at a start, so its member must be stopped.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial

from twisted.internet.defer import execute

from twistedetcd.errors import WALCorruptError, WALSnapshotError
from twistedetcd.files.copies import is_tree_writable, temporary_copy
from twistedetcd.files.local import LocalFiles, ReadOnlyFiles
from twistedetcd.files.wal_directory import list_wal_files
from twistedetcd.interfaces import IReadOnlyWALFactory, LogOptions, Recovered
from twistedetcd.member_data.wal_selection import SelectedWAL
from twistedetcd.raft.types import Entry

_SYNCHRONOUS = LogOptions(run_in_worker=execute)
_NO_SNAPSHOT = (0, 0)


def read_snapshots(wal: SelectedWAL) -> set[tuple[int, int]]:
    """Return the index and term of the snapshots that a WAL has recorded and committed."""
    with _readable(wal) as readable:
        return readable.snapshots()


def read_from_index(wal: SelectedWAL, start: int) -> Recovered:
    """
    Read a WAL from index ``start``, or from the oldest snapshot after which it is complete.

    Raises:
        WALError: The WAL is corrupt or in use.
        OSError: Disk I/O failed.
    """
    with _readable(wal) as readable:
        return read_from_first_usable_snapshot(readable, start, partial(_read, readable))[1]


def read_from_first_usable_snapshot(
    wal: SelectedWAL, start: int, read: Callable[[int, int], Recovered]
) -> tuple[tuple[int, int], Recovered]:
    """Choose a snapshot as `read_from_index` does; return its index and term, and what ``read`` returned."""

    def read_unbroken(index: int, term: int) -> tuple[tuple[int, int], Recovered]:
        recovered = read(index, term)
        # A snapshot from the leader leaves a gap, which a plugin may not report.
        if recovered.entries and recovered.entries[-1].index != index + len(recovered.entries):
            raise WALSnapshotError(f"the WAL in {wal.directory} lacks entries after index {index}")
        return (index, term), recovered

    snapshots = sorted({_NO_SNAPSHOT, *wal.snapshots()})
    before = [snapshot for snapshot in snapshots if snapshot[0] < start]
    for snapshot in [*before[-1:], *snapshots[:-1]]:
        try:
            return read_unbroken(*snapshot)
        except WALCorruptError, WALSnapshotError:
            continue  # older entries may have been purged; only the newest snapshot must be readable
    return read_unbroken(*snapshots[-1])


def read_metadata(wal: SelectedWAL) -> bytes | None:
    """Return a WAL's metadata, if it has any; raise `WALError` if it is corrupt or in use."""
    if (factory := IReadOnlyWALFactory(wal.factory, None)) is not None:
        return factory.read_metadata(wal.files, wal.directory)
    with _readable(wal) as readable:
        return _read(readable, *max(readable.snapshots(), default=_NO_SNAPSHOT)).metadata


def read_committed_entries(
    wal: SelectedWAL, first_index: int, last: tuple[int, int], bytes_max: int
) -> list[Entry]:
    """Return a range of entries of any WAL, as `IReadOnlyWALFactory.read_committed_entries` does."""
    if (factory := IReadOnlyWALFactory(wal.factory, None)) is not None:
        return factory.read_committed_entries(wal.files, wal.directory, first_index, last, bytes_max)
    start = max((snapshot for snapshot in wal.snapshots() if snapshot[0] < first_index), default=_NO_SNAPSHOT)
    try:
        recovered = _read(wal, *start)
    except WALSnapshotError:
        return []  # purged
    entries = [entry for entry in recovered.entries if first_index <= entry.index <= last[0]]
    # A snapshot from the leader replaces uncommitted entries without overwriting them.  Their terms differ.
    terms = dict([*(snapshot[:2] for snapshot in recovered.snapshots), last])
    is_usable = (
        len(entries) == last[0] - first_index + 1
        and all(terms.get(entry.index, entry.term) == entry.term for entry in entries)
        and sum(len(entry.data) for entry in entries) <= bytes_max
    )
    return entries if is_usable else []


def _read(wal: SelectedWAL, index: int, term: int) -> Recovered:
    if (factory := IReadOnlyWALFactory(wal.factory, None)) is not None:
        return factory.read(wal.files, wal.directory, index, term)
    with closing(wal.open(index, term, _SYNCHRONOUS)) as log:
        return log.read_all()


@contextmanager
def _readable(wal: SelectedWAL) -> Iterator[SelectedWAL]:
    """Yield the WAL with write access if its plugin needs that: a copy, if the files are write-protected."""
    with ExitStack() as stack:
        if not IReadOnlyWALFactory.providedBy(wal.factory):
            if isinstance(wal.files, ReadOnlyFiles):
                wal = wal._replace(files=LocalFiles())
                if not is_tree_writable(wal.directory):
                    names = list_wal_files(wal.files, wal.directory)
                    wal = wal._replace(
                        directory=stack.enter_context(temporary_copy(wal.directory, names, "WAL"))
                    )
            wal.factory.check_free(wal.files, wal.directory)
        yield wal
