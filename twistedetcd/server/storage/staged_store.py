"""A new store that is filled beside the active one, by defragmentation or from a snapshot, to replace it."""

from collections.abc import Callable
from typing import Protocol

from twistedetcd.errors import EtcdError
from twistedetcd.interfaces import Batch, IBackend, IReadTransaction, RunInThread
from twistedetcd.plugin_features import close_for_deletion
from twistedetcd.record_checksum import RecordChecksum
from twistedetcd.util.logger import Logger


class EndableView(Protocol):
    """A read transaction that the member may end; see `twistedetcd.backends.replaceable.ReplaceableView`."""

    on_ended: list[Callable[[EtcdError], None]]


class SwappableBackend(Protocol):
    """A member's backend; see `twistedetcd.backends.checksummed.ChecksummedBackend`."""

    target: IBackend
    durable: bool
    batch_operations_max: int

    def read(self) -> IReadTransaction:
        """Open a read transaction on the current target."""

    def size_in_use_bytes(self) -> int:
        """Return the size of the current target, without free pages."""

    def repeat_writes(self, repeat: Callable[[Batch], None] | None) -> None:
        """Pass each committed batch to ``repeat``, until the target is replaced or `None` is given."""

    def replace(self, target: IBackend, on_unused: Callable[[], None]) -> None:
        """Switch to another backend; call ``on_unused`` once the old one has no open views."""

    def adopt_checksum(self, checksum: RecordChecksum) -> None:
        """Continue from the checksum of a new target that is not a copy of the old one."""


class ReplacementStore(Protocol):
    """The files of a new backend. All methods block."""

    def require_space(self, store_bytes: int, part_bytes: int | None = None) -> None:
        """Raise ``MemberError`` unless a store, or its next part, fits without endangering the WAL."""

    def open(self) -> IBackend:
        """Open the backend, which is empty unless it was found by the index given to `keep_for_snapshot`."""

    def keep_for_snapshot(self, index: int) -> None:
        """Durably record that the new backend holds the snapshot at ``index``, so that a restart finds it."""

    def make_active(self) -> None:
        """
        Make the new backend the one that a restart opens.

        Raises:
            OSError: The switch failed; a restart opens the old backend.
            StoreInDoubtError: A restart may open either backend.
        """

    def remove_old_store(self) -> None:
        """Remove the old backend's files."""

    def discard(self) -> None:
        """Remove the new backend's files."""


class StagedStore:
    """A replacement store and its open backend."""

    _log = Logger()

    def __init__(self, files: ReplacementStore) -> None:
        self.files = files
        self._checksum: RecordChecksum | None = None
        self._backend: IBackend | None = None

    @property
    def backend(self) -> IBackend:
        """The backend, from `open` until the store is closed or in use."""
        assert self._backend is not None, "the staged store is not open"
        return self._backend

    def open(self) -> IBackend:
        """Open and return the backend. Blocks."""
        self._backend = self.files.open()
        return self._backend

    def on_filled(self, checksum: RecordChecksum | None) -> None:
        """Record that the store holds a whole snapshot, whose records have this checksum."""
        self._checksum = checksum

    def close(self) -> None:
        """Close the backend and keep its files, unless it is in use. Blocks."""
        backend, self._backend = self._backend, None
        if backend is not None:
            backend.close()

    def discard(self) -> None:
        """Close the backend and remove its files; it must not have been made active. Blocks."""
        backend, self._backend = self._backend, None
        if backend is not None:
            close_for_deletion(backend)
        self.files.discard()

    def put_in_use(self, active: SwappableBackend, run_in_worker: RunInThread) -> None:
        """Switch to this store, whose files are active now, and remove the old one once it has no readers."""
        old, new, self._backend = active.target, self.backend, None

        def remove_old_store() -> None:
            close_for_deletion(old)
            self.files.remove_old_store()

        def on_unused() -> None:
            run_in_worker(remove_old_store).addErrback(
                lambda failure: self._log.warn(
                    "failed to remove the old backend's files: {reason}", reason=failure.getErrorMessage()
                )
            )

        active.replace(new, on_unused)
        if self._checksum is not None:
            active.adopt_checksum(self._checksum)
