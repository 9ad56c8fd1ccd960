"""
The database snapshots that a member sends to and receives from its peers.

A received file is the only copy of its data until the backend has stored all of it durably.
"""

from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

from zope.interface import implementer

from twistedetcd.errors import MemberError
from twistedetcd.interfaces import Batch, IBackend, IFiles, IImage, IReadTransaction, Work
from twistedetcd.raft.types import Snapshot
from twistedetcd.record_checksum import RecordChecksum
from twistedetcd.schema import AUTH, AUTH_REVISION, FIRST_AUTH_REVISION
from twistedetcd.snap.bbolt.reading import DBSnapshotReader
from twistedetcd.snap.bbolt.writing import DBSnapshotWriter, prepare_db_snapshot
from twistedetcd.snap.builder import StoreBuilder
from twistedetcd.snap.images import DBSnapshotFiles, IncomingSnapshot
from twistedetcd.snap.install import copy_records, install, partially_installed_index
from twistedetcd.snap.record_stream import OutgoingRecordStream, RecordStreamLoader
from twistedetcd.util.work import run_to_completion

_INFINITE_RAFT_INDEX = 1 << 64  # an index above all others


def extra_records_for_etcd(view: IReadTransaction) -> dict[bytes, dict[bytes, bytes]]:
    """
    Return the extra records that Go etcd needs in a database snapshot of ``view``.

    If no auth revision is stored, revision 1 is added, because etcd would read a missing one as 0.
    """
    return {} if view.get(AUTH, AUTH_REVISION) else {AUTH: {AUTH_REVISION: FIRST_AUTH_REVISION}}


class DBSnapshotStore:
    """
    Creates, receives and installs a member's database snapshots.

    Args:
        sync: Whether to fsync.
        build_corrections: Returns the records to write over those of a database snapshot, given its raft
            snapshot, or ``None`` if that was saved.
        get_store_path: Returns the store's file, for error messages.
    """

    def __init__(
        self,
        files: IFiles,
        directory: str,
        sync: bool,
        build_corrections: Callable[[DBSnapshotReader, Snapshot | None], Batch],
        get_store_path: Callable[[], str] = lambda: "",
    ) -> None:
        self._get_store_path = get_store_path
        self._directory = directory
        self._snapshot_files = DBSnapshotFiles(files, directory, sync)
        self._build_corrections = build_corrections

    def recover(self, backend: IBackend, snapshot_index: int, applied_index: int) -> None:
        """
        At startup, redo a snapshot installation that was interrupted or lost; delete obsolete files.  Blocks.

        Args:
            backend: The backend, not yet in use.
            snapshot_index: The index at which WAL replay starts.
            applied_index: The last entry applied to the backend.

        Raises:
            MemberError: The required snapshot is missing or unusable.
        """
        self._snapshot_files.clear()
        with closing(backend.read()) as view:
            index = partially_installed_index(view)
        if index is None and snapshot_index > applied_index and snapshot_index in self._snapshot_files.list():
            index = snapshot_index
        if index is not None:
            self._install_in_place(backend, index)
        self._snapshot_files.purge(_INFINITE_RAFT_INDEX if backend.durable or index is None else index)

    # See `twistedetcd.server.storage.snapshot_transfer.DBSnapshotStore`.

    def prepare_snapshot(self, view: IReadTransaction) -> Work[IImage]:
        """Prepare a database snapshot of ``view``.  Closing the snapshot closes the view."""
        path = self._get_store_path() or self._directory
        changes = extra_records_for_etcd(view)
        db_snapshot = yield from prepare_db_snapshot(view, changes, path, excuses_compaction=False)
        return OutgoingSnapshot(db_snapshot, view)

    def receive(self, index: int, bytes_max: int) -> IncomingSnapshot:
        """Start receiving the database snapshot at ``index``."""
        return self._snapshot_files.receive(index, bytes_max)

    def stream_records(self, view: IReadTransaction, size_bytes: int) -> IImage:
        """Return a record stream of ``view``, of about ``size_bytes``.  Closing it closes the view."""
        return OutgoingRecordStream(view, size_bytes, self._get_store_path() or self._directory)

    def load_records(
        self, backend: IBackend, index: int, require_space: Callable[[int], None]
    ) -> RecordStreamLoader:
        """Return what writes the record stream at ``index`` to an empty backend."""
        return RecordStreamLoader(StoreBuilder(backend, require_space), index)

    def copy_into(
        self, backend: IBackend, file: Any, snapshot: Snapshot, require_space: Callable[[int], None]
    ) -> Work[RecordChecksum]:
        """
        Fill an empty backend from a file that `receive` returned; return its checksum.  Each slice blocks.

        Raises:
            MemberError: The snapshot is unusable.
            BackendError: A write failed.
        """
        builder, db_snapshot = StoreBuilder(backend, require_space), file.open_reader()
        yield from copy_records(builder, db_snapshot, self._build_corrections(db_snapshot, snapshot))
        return builder.checksum

    def _install_in_place(self, backend: IBackend, index: int) -> None:
        if index not in self._snapshot_files.list():
            raise MemberError(
                f"cannot finish installing the database snapshot at index {index}: its file is missing from "
                f"{self._directory}; replace this member or restore a backup"
            )
        with closing(self._snapshot_files.open(index)) as file:
            db_snapshot = DBSnapshotReader(file)
            corrections = self._build_corrections(db_snapshot, None)
            run_to_completion(install(backend, db_snapshot, corrections=corrections))

    def remove_obsolete_snapshots(self, index: int) -> None:
        """Delete the files that a volatile backend has kept of snapshots before ``index``."""
        self._snapshot_files.purge(index)


@implementer(IImage)
class OutgoingSnapshot:
    """An outgoing database snapshot, which keeps a read transaction open until it is closed."""

    def __init__(self, db_snapshot: DBSnapshotWriter, view: IReadTransaction) -> None:
        self._db_snapshot_writer = db_snapshot
        self._backend_view = view
        self.size_bytes = db_snapshot.size_bytes

    def chunks(self) -> Iterator[bytes]:
        return self._db_snapshot_writer.chunks()

    def close(self) -> None:
        self._backend_view.close()
