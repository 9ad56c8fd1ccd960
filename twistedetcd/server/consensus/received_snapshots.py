"""
The snapshots that a leader sends, from their arrival until they replace this member's log and store.

1. A snapshot resets raft's log, so it is postponed while entries are being saved or applied.
2. If raft accepts it, its file is made durable.
3. Its record and the hard state are saved to the WAL, then the following entries and their commit index.
4. The store is replaced. Until then, this member responds to peers and votes, but applies nothing.

After a crash at any point, a restart finds either the complete old state or the snapshot.
"""

from collections.abc import Callable
from typing import Protocol

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedetcd.interfaces import IWAL
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import Message, Ready, Snapshot
from twistedetcd.server.consensus.log_trimmer import LogTrimmer


class SnapshotStorage(Protocol):
    """Keeps the database snapshots that peers have sent."""

    def discard_snapshot(self, snapshot: Snapshot) -> None:
        """Free the disk space of a received snapshot that raft does not want."""

    def save_snapshot(self, snapshot: Snapshot) -> Deferred[None]:
        """Save a received snapshot; fires once it is durable."""

    def install(self, snapshot: Snapshot) -> Deferred[None]:
        """
        Replace the store with a received snapshot; no entry is applied until that is done.

        Then ``RaftNode.applied_to`` is called.  After a failure the member must stop.
        """


class ReceivedSnapshots:
    """
    Performs the steps of a received snapshot. ``RaftNode`` decides when.

    Attributes:
        postponed: The message of the snapshot that waits in step 1, if any. Read-only.
    """

    def __init__(
        self,
        raft: RawNode,
        storage: SnapshotStorage,
        memory_storage: MemoryStorage,
        wal: IWAL,
        log_trimmer: LogTrimmer,
    ) -> None:
        self._raft = raft
        self._storage = storage
        self._memory_storage = memory_storage
        self._wal = wal
        self._log_trimmer = log_trimmer
        self.postponed: Message | None = None

    def postpone(self, message: Message) -> None:
        """Keep a snapshot for later, in place of any earlier one: of several, the last is the newest."""
        earlier, self.postponed = self.postponed, message
        if earlier is not None:
            self.discard_if_unwanted(earlier)

    def take_postponed(self) -> Message:
        message, self.postponed = self.postponed, None
        assert message is not None, "no snapshot is postponed"
        return message

    def discard_if_unwanted(self, message: Message) -> None:
        """Discard a snapshot, unless raft has accepted it or a copy of it is postponed."""
        snapshot = _snapshot_of(message)
        is_postponed = self.postponed is not None and _snapshot_of(self.postponed).index == snapshot.index
        if not is_postponed and snapshot.index != self._raft.unsaved_snapshot_index:
            self._storage.discard_snapshot(snapshot)

    async def save(self, ready: Ready, snapshot: Snapshot) -> None:
        """Perform steps 2 and 3."""
        await self._storage.save_snapshot(snapshot)
        state = ready.hard_state
        if state is not None:
            # Entries after the snapshot may be committed too, but the WAL must not say so before it has them.
            state = state._replace(commit=min(state.commit, snapshot.index))
        await self._wal.save_snapshot(snapshot.index, snapshot.term, snapshot.conf_state, state)
        if ready.entries:
            await self._wal.save(ready.hard_state, ready.entries)

    def install(self, snapshot: Snapshot, on_failure: Callable[[Failure], None]) -> None:
        """Replace the log in memory, and begin step 4."""
        self._memory_storage.apply_snapshot(snapshot)
        self._log_trimmer.reset()
        self._storage.install(snapshot).addErrback(on_failure)


def _snapshot_of(message: Message) -> Snapshot:
    assert message.snapshot is not None, "a snapshot message comes with its snapshot"
    return message.snapshot
