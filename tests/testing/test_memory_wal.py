"""`MemoryWAL`, the WAL test double."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.raft.types import ConfState, Entry, HardState
from twistedetcd.testing.memory_wal import MemoryWAL
from twistedetcd.testing.wal import WALKit
from twistedetcd.wire import SnapshotRecord


class MemoryConformanceTests(WALKit, SynchronousTestCase):
    """`MemoryWAL` passes the conformance suite."""

    metadata = b""

    def make(self) -> MemoryWAL:
        return MemoryWAL()

    def open_again(self, wal: MemoryWAL, index: int, term: int) -> MemoryWAL:  # type: ignore[override]
        return wal.reopened(index, term)


class MemoryWALTests(SynchronousTestCase):
    """`MemoryWAL` records its calls."""

    def test_saves_are_recorded_and_count_towards_the_size(self) -> None:
        wal = MemoryWAL()
        first = [Entry(1, index, b"x") for index in (1, 2, 3)]
        self.successResultOf(wal.save(HardState(1, 1, 0), first))
        self.successResultOf(wal.save(None, [Entry(2, 2)]))
        self.assertEqual(
            [(HardState(1, 1, 0), tuple(first)), (None, (Entry(2, 2),))], wal.recorded_save_calls
        )
        self.assertEqual(3 * 9 + 6, wal.size_bytes)

    def test_snapshot_release_and_segment_rotation_calls_are_recorded(self) -> None:
        wal = MemoryWAL()
        self.successResultOf(wal.save_snapshot(5, 1, ConfState((1,))))
        wal.release_to(5)
        self.successResultOf(wal.cut())
        self.assertEqual([SnapshotRecord(5, 1, ConfState((1,)))], wal.snapshots)
        self.assertEqual((5, 1), (wal.last_released_index, wal.segment_cut_count))
