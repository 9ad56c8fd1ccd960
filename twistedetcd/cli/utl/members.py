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
        wal_directory: Where its log is.
    """

    def __init__(self, directory: str, wal_directory: str) -> None:
        self.directory = directory
        self.snap_directory = os.path.join(directory, "snap")
        self._wal_directory = wal_directory
        self._files = LocalFiles()
        os.makedirs(self.snap_directory, mode=0o700)
        os.makedirs(os.path.dirname(wal_directory), mode=0o700, exist_ok=True)

    def fill(self, spec: str, image: ImageFile, progress: Progress) -> IBackend:
        """
        Make an engine that has what an image has; the caller closes it.

        Args:
            spec: As for `open_backend`.
            image: The store.
            progress: See `Progress`.
        """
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
        Write the log, and the snapshot that a start begins at.

        Args:
            identity: The ids of the member and its cluster.
            state: The hard state; it commits the snapshot.
            snapshot: An empty one for none.
            entries: Those up to the snapshot may be left out.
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
    """
    Check that an engine still has tomorrow what is written to it; close it if not.

    Raises:
        MemberError: It has not.
    """
    if not backend.durable:
        backend.close()
        raise MemberError(f"the backend {spec} keeps nothing when its process ends: the store would be lost")


@contextmanager
def new_member(data_dir: str, wal_dir: str = "") -> Iterator[NewMember]:
    """
    Write a data directory; it is there, whole and durable, once the context ends without an error.

    Raises:
        MemberError: Something is in its place already.
        OSError: The disk refused.
    """
    with staged(data_dir, wal_dir) as directories:
        yield NewMember(*directories)


def _wait(done: Deferred[None]) -> None:
    """Return, or raise, what a Deferred has that fires at once: nothing here runs in threads."""
    results: list[Any] = []
    done.addBoth(results.append)
    [result] = results
    if isinstance(result, Failure):
        result.raiseException()
