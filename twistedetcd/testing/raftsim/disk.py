"""
Simulated Raft storage that may lose unsynced writes in a crash.

The WAL is a sequence of records (each write's entries, then its hard state), so a crash loses a suffix of the
unsynced records.  A write that includes a snapshot is atomic, because recovery ignores a snapshot newer than
the stored commit index.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import NamedTuple

from twistedetcd.raft.errors import (
    InvariantError,
    LogCompactedError,
    LogUnavailableError,
    SnapshotTemporarilyUnavailableError,
)
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import NO_LIMIT, ConfState, Entry, HardState, Snapshot


class StorageWrite(NamedTuple):
    """The snapshot, entries and hard state of one storage write."""

    snapshot: Snapshot | None
    entries: Sequence[Entry]
    state: HardState | None

    def apply_to_storage(self, storage: MemoryStorage) -> None:
        """Apply this write to ``storage``."""
        if self.snapshot is not None:
            storage.apply_snapshot(self.snapshot)
        storage.append(self.entries)
        if self.state is not None:
            storage.set_hard_state(self.state)


class RaftVisibleStorage(MemoryStorage):
    """The storage that Raft reads: a copy of the durable state plus all later writes, synced or not."""

    def __init__(
        self, durable: MemoryStorage, configuration: ConfState, snapshot_ready: Callable[[], bool]
    ) -> None:
        """
        Args:
            durable: The durable state to copy.
            configuration: The configuration at the member's applied index.
            snapshot_ready: Returns whether a snapshot is available for Raft; may first create a newer one.
        """
        super().__init__()
        first, last, snapshot = durable.first_index(), durable.last_index(), durable.snapshot()
        if first > 1:
            self.apply_snapshot(Snapshot(first - 1, durable.term(first - 1)))
        self.append(durable.entries(first, last + 1, NO_LIMIT))
        if snapshot.index >= first:
            self.create_snapshot(snapshot.index, snapshot.conf_state, snapshot.data)
        elif snapshot.index:
            self._snapshot = snapshot
        self.set_hard_state(durable.initial_state()[0])
        self._configuration, self._is_snapshot_available = configuration, snapshot_ready

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Return the saved hard state and the cluster configuration as of the applied index."""
        return super().initial_state()[0], self._configuration

    def snapshot(self) -> Snapshot:
        """Return the latest Raft snapshot, or raise if it is temporarily unavailable."""
        if not self._is_snapshot_available():
            raise SnapshotTemporarilyUnavailableError
        return super().snapshot()


class Disk:
    """One member's disk.  It outlives the member's crashes."""

    def __init__(self, random: Random) -> None:
        """
        Args:
            random: Source of randomness for which writes a crash loses.
        """
        self._random = random
        self.durable_storage = MemoryStorage()
        """The synced state, which survives any crash."""
        self._unsynced_writes: list[StorageWrite] = []
        self.raft_visible_storage = self.open_raft_storage(ConfState(), lambda: True)

    @property
    def durable_hard_state(self) -> HardState:
        """The durable hard state."""
        return self.durable_storage.initial_state()[0]

    def open_raft_storage(
        self, configuration: ConfState, snapshot_ready: Callable[[], bool]
    ) -> RaftVisibleStorage:
        """Return a new `RaftVisibleStorage` for a starting member; there must be no unsynced writes."""
        self.raft_visible_storage = RaftVisibleStorage(self.durable_storage, configuration, snapshot_ready)
        return self.raft_visible_storage

    def has_durable_entry(self, index: int, term: int) -> bool:
        """Return whether the log entry with this index and term, or a snapshot covering it, is durable."""
        try:
            return self.durable_storage.term(index) == term
        except LogCompactedError:
            return True
        except LogUnavailableError:
            return False

    def write(self, write: StorageWrite) -> None:
        """Make a write visible to Raft; it is not durable until `sync`."""
        self._unsynced_writes.append(write)
        write.apply_to_storage(self.raft_visible_storage)

    def sync(self) -> None:
        """Make all pending writes durable."""
        for write in self._unsynced_writes:
            write.apply_to_storage(self.durable_storage)
        self._unsynced_writes = []

    def crash(self) -> bool:
        """
        Simulate a crash, keeping a random prefix of the unsynced writes.

        Returns:
            Whether anything was lost.
        """
        pending, self._unsynced_writes = self._unsynced_writes, []
        surviving_count = self._random.randint(0, len(pending))
        for write in pending[:surviving_count]:
            write.apply_to_storage(self.durable_storage)
        if surviving_count < len(pending) and pending[surviving_count].snapshot is None:
            entries = pending[surviving_count].entries
            self.durable_storage.append(entries[: self._random.randint(0, len(entries))])
        return surviving_count < len(pending)

    def compact(self, index: int, configuration: ConfState, retained: int) -> bool:
        """
        Record a snapshot at ``index`` and compact the log.

        Args:
            index: A committed and applied index.
            configuration: The configuration at that index.
            retained: Number of entries up to that index to retain for slow followers.

        Returns:
            ``False`` if an equally recent snapshot already exists, otherwise ``True``.

        Raises:
            InvariantError: There are unsynced writes, or ``index`` is above the durable commit index.
        """
        durable = self.durable_storage
        if index <= durable.snapshot().index:
            return False
        if self._unsynced_writes or index > self.durable_hard_state.commit:
            raise InvariantError("cannot snapshot state that is not durable; sync first")
        for storage in (durable, self.raft_visible_storage):
            storage.create_snapshot(index, configuration, placeholder_snapshot_data(index))
            if index - retained >= storage.first_index():
                storage.compact(index - retained)
        return True


def placeholder_snapshot_data(index: int) -> bytes:
    """Return the placeholder payload of the snapshot at ``index``."""
    return b"state at %d" % index
