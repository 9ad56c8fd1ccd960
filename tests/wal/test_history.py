"""Reading entries from before the newest Raft snapshot."""

from random import Random

from twisted.internet.defer import execute
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.raft.types import ConfState, Entry, HardState
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.wal.history import read_committed_entries
from twistedetcd.wal.log import SegmentedWAL
from twistedetcd.wal.opening import LogOptions


def entries(term, first, last):
    return [Entry(term, index, b"data") for index in range(first, last + 1)]


class CommittedEntryTests(SynchronousTestCase):
    def setUp(self):
        self.files = SimulatedFiles(Random(0))
        options = LogOptions(run_in_worker=execute, segment_bytes=512)
        self.wal = SegmentedWAL.create(self.files, "/wal", b"metadata", options=options)
        self.wal.save(HardState(1, 0, 2), entries(1, 1, 4))

    def read(self, first, last, bytes_max=1000):
        return read_committed_entries(self.files, "/wal", first, last, bytes_max)

    def test_overwritten_entries_are_replaced_across_segments(self):
        self.wal.cut()
        self.wal.save(HardState(2, 0, 6), entries(2, 4, 6))
        self.assertEqual(entries(1, 2, 3) + entries(2, 4, 5), self.read(2, (5, 2)))

    def test_uncommitted_entries_that_a_leader_snapshot_replaced_are_not_returned(self):
        self.wal.save_snapshot(4, 2, ConfState((1,)))
        self.wal.save(HardState(2, 0, 6), entries(2, 5, 6))
        self.assertEqual([], self.read(2, (6, 2)))

    def test_incomplete_or_oversized_range_is_not_returned(self):
        self.assertEqual([[], []], [self.read(2, (5, 1)), self.read(1, (4, 1), bytes_max=15)])
        self.assertEqual([], read_committed_entries(self.files, "/", 1, (4, 1), 1000))
