"""Snapshots in memory."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.interfaces import ISnapshotter
from twistedetcd.testing.memory_snapshots import MemorySnapshotter
from twistedetcd.testing.snapshotter import SnapshotterKit


class MemoryConformanceTests(SnapshotterKit, SynchronousTestCase):
    """`MemorySnapshotter` passes the conformance suite."""

    def make(self) -> MemorySnapshotter:
        return MemorySnapshotter()

    def open_again(self, snapshotter: ISnapshotter) -> ISnapshotter:
        return snapshotter
