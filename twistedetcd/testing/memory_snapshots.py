"""A non-durable, in-memory snapshotter for tests."""

from collections.abc import Iterator

from zope.interface import implementer

from twistedetcd.interfaces import ISnapshotter
from twistedetcd.raft.types import Snapshot


@implementer(ISnapshotter)
class MemorySnapshotter:
    """
    An `ISnapshotter` that keeps snapshots in a dictionary.

    Attributes:
        snapshots: The saved snapshots, keyed by term and index.
    """

    def __init__(self) -> None:
        self.snapshots: dict[tuple[int, int], Snapshot] = {}

    def save(self, snapshot: Snapshot) -> None:
        """Store a Raft snapshot in memory."""
        self.snapshots[snapshot.term, snapshot.index] = snapshot

    def load(self) -> Iterator[Snapshot]:
        """Yield the stored Raft snapshots, newest first."""
        for name in sorted(self.snapshots, reverse=True):
            yield self.snapshots[name]

    def list(self) -> list[tuple[int, int]]:
        """Return the index and term of each stored Raft snapshot, newest first."""
        return [(index, term) for term, index in sorted(self.snapshots, reverse=True)]

    def purge(self, keep: int, index: int) -> int:
        """Keep the newest ``keep`` snapshots up to ``index`` (all if 0); return the number deleted."""
        counted = [name for name in sorted(self.snapshots, reverse=True) if name[1] <= index]
        surplus = counted[keep:] if keep else []
        for name in surplus:
            del self.snapshots[name]
        return len(surplus)
