"""`MemoryStorage`, the in-memory copy of the Raft log."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.raft.errors import (
    InvariantError,
    LogCompactedError,
    LogUnavailableError,
    SnapshotOutOfDateError,
)
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import NO_LIMIT, ConfState, Entry, HardState, Snapshot


class MemoryStorageTests(SynchronousTestCase):
    """`MemoryStorage` implements the `Storage` contract."""

    def setUp(self) -> None:
        self.storage = MemoryStorage()
        self.entries = [Entry(1 + index // 3, index, b"%d" % index) for index in range(1, 7)]
        self.storage.append(self.entries)

    def all_entries(self) -> list[Entry]:
        first, last = self.storage.first_index(), self.storage.last_index()
        return list(self.storage.entries(first, last + 1, NO_LIMIT))

    def test_new_storage_is_empty_and_starts_at_index_one(self) -> None:
        storage = MemoryStorage()
        self.assertEqual((HardState(), ConfState()), storage.initial_state())
        self.assertEqual((1, 0, 0), (storage.first_index(), storage.last_index(), storage.term(0)))
        self.assertRaises(LogUnavailableError, storage.entries, 1, 2, NO_LIMIT)

    def test_entries_are_returned_without_copying(self) -> None:
        self.assertTrue(all(a is b for a, b in zip(self.entries, self.all_entries(), strict=True)))

    def test_append_replaces_entry_at_its_index_and_all_later_ones(self) -> None:
        self.storage.append([Entry(9, 4)])
        self.assertEqual([*self.entries[:3], Entry(9, 4)], self.all_entries())

    def test_append_that_leaves_a_gap_raises_invariant_error(self) -> None:
        self.assertRaises(InvariantError, self.storage.append, [Entry(9, 8)])

    def test_compaction_drops_entries_but_keeps_the_last_term(self) -> None:
        self.storage.compact(4)
        self.assertEqual((5, 6), (self.storage.first_index(), self.storage.last_index()))
        self.assertEqual(self.entries[4:], self.all_entries())
        self.assertEqual(2, self.storage.term(4))
        self.assertRaises(LogCompactedError, self.storage.term, 3)
        self.assertRaises(LogCompactedError, self.storage.entries, 4, 6, NO_LIMIT)
        self.assertRaises(LogCompactedError, self.storage.compact, 4)
        self.assertRaises(InvariantError, self.storage.compact, 7)

    def test_fully_compacted_log_continues_at_the_next_index(self) -> None:
        self.storage.compact(6)
        self.assertEqual((7, 6), (self.storage.first_index(), self.storage.last_index()))
        self.storage.append([Entry(3, 6), Entry(3, 7)])
        self.assertEqual([Entry(3, 7)], self.all_entries())

    def test_append_skips_entries_that_are_already_compacted(self) -> None:
        self.storage.compact(4)
        self.storage.append(self.entries[:2])
        self.storage.append(self.entries)
        self.assertEqual(self.entries[4:], self.all_entries())

    def test_read_returns_entries_within_size_limit_but_at_least_one(self) -> None:
        for bytes_max, count in ((0, 1), (12, 1), (23, 2), (24, 2), (NO_LIMIT, 6)):
            self.assertEqual(self.entries[:count], list(self.storage.entries(1, 7, bytes_max)))

    def test_newer_snapshot_replaces_the_log_and_stale_one_is_rejected(self) -> None:
        self.storage.apply_snapshot(Snapshot(9, 4, ConfState((1,))))
        self.assertEqual(
            (10, 9, 4), (self.storage.first_index(), self.storage.last_index(), self.storage.term(9))
        )
        self.assertEqual(ConfState((1,)), self.storage.initial_state()[1])
        self.assertRaises(SnapshotOutOfDateError, self.storage.apply_snapshot, Snapshot(9, 4))

    def test_creating_a_snapshot_keeps_the_log_entries(self) -> None:
        self.assertEqual(
            Snapshot(4, 2, ConfState((1,)), b"x"), self.storage.create_snapshot(4, ConfState((1,)), b"x")
        )
        self.assertEqual(self.entries, self.all_entries())
        self.assertRaises(SnapshotOutOfDateError, self.storage.create_snapshot, 4, ConfState((1,)))
