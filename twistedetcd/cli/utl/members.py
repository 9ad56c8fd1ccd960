"""Writes the backend, WAL and snapshot of a new member."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from twisted.internet.defer import Deferred, execute
from twisted.python.failure import Failure

from twistedetcd.cli.progress import Progress
from twistedetcd.cli.utl.staging import staged
from twistedetcd.errors import MemberError
from twistedetcd.files.local import LocalFiles
from twistedetcd.interfaces import IBackend
from twistedetcd.raft.types import Entry, HardState, Snapshot
from twistedetcd.snap.bbolt.reading import ImageFile
from twistedetcd.snap.files import SnapshotFiles
from twistedetcd.snap.install import install
from twistedetcd.startup.backend_selection import open_backend
from twistedetcd.wal.log import SegmentedWAL
from twistedetcd.wal.opening import LogOptions
from twistedetcd.wire import Metadata, encode_metadata


class NewMember:
    """
    A data directory that is being written.

    Args:
        directory: The staging directory that will become ``member``.
        wal_directory: The directory to write the WAL to.
    """

    def __init__(self, directory: str, wal_directory: str) -> None:
        self.directory = directory
        self.snap_directory = os.path.join(directory, "snap")
        self._wal_directory = wal_directory
        self._files = LocalFiles()
        os.makedirs(self.snap_directory, mode=0o700)
        os.makedirs(os.path.dirname(wal_directory), mode=0o700, exist_ok=True)

    def fill(self, spec: str, image: ImageFile, progress: Progress) -> IBackend:
        """Create the backend that ``spec`` names and copy a snapshot into it.  The caller closes it."""
        backend = open_backend(spec, self.snap_directory)
        check_keeps(backend, spec)
        try:
            for _ in install(backend, image):
                progress(min(0.99, backend.size_bytes() / image.size_bytes))
        except BaseException:
            backend.close()
            raise
        return backend

    def write_log(
        self, identity: Metadata, state: HardState, snapshot: Snapshot, entries: Sequence[Entry]
    ) -> None:
        """
        Write the WAL and the raft snapshot from which the member will start.

        Args:
            identity: The member and cluster IDs.
            state: The hard state, whose commit index must cover the snapshot.
            snapshot: The raft snapshot; empty if there is none.
            entries: The raft entries.  Those covered by the snapshot are optional.
        """
        wal = SegmentedWAL.create(
            self._files,
            self._wal_directory,
            encode_metadata(identity),
            options=LogOptions(run_in_worker=execute),
        )
        try:
            covered = [entry for entry in entries if entry.index <= snapshot.index]
            _wait(wal.save(state, covered))
            if snapshot.index:
                SnapshotFiles(self._files, self.snap_directory).save(snapshot)
                _wait(wal.save_snapshot(snapshot.index, snapshot.term, snapshot.conf_state, state))
            _wait(wal.save(state, entries[len(covered) :]))
        finally:
            wal.close()


def check_keeps(backend: IBackend, spec: str) -> None:
    """Close the backend and raise `MemberError` if it is not durable."""
    if not backend.durable:
        backend.close()
        raise MemberError(f"the backend {spec} is not durable: the data would be lost")


@contextmanager
def new_member(data_dir: str, wal_dir: str = "") -> Iterator[NewMember]:
    """
    Stage a data directory, and commit it atomically and durably if the context ends without an error.

    Raises:
        MemberError: The directory is not empty.
        OSError: Disk I/O failed.
    """
    with staged(data_dir, wal_dir) as directories:
        yield NewMember(*directories)


def _wait(done: Deferred[None]) -> None:
    """Raise the failure, if any, of a Deferred that has already fired."""
    results: list[Any] = []
    done.addBoth(results.append)
    [result] = results
    if isinstance(result, Failure):
        result.raiseException()
