"""The Raft log: its unstable tail and its commit rules."""

from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.properties import given, settings
from tests.tiers import extended
from twistedetcd.raft.errors import InvariantError, LogCompactedError, LogUnavailableError
from twistedetcd.raft.log import RaftLog
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import Entry, Snapshot
from twistedetcd.raft.unstable import Unstable


def entries(first: int, *terms: int) -> list[Entry]:
    """Entries from ``first`` on, one for each term."""
    return [Entry(term, index) for index, term in enumerate(terms, first)]


def unstable(first: int, *terms: int) -> Unstable:
    """Return an unstable log with entries of these terms, from index ``first`` on."""
    tail = Unstable(first)
    tail.append(entries(first, *terms))
    return tail


class UnstableTests(SynchronousTestCase):
    """Entries stay until their save is acknowledged."""

    def test_contiguous_append_does_not_resave_entries_already_being_persisted(self) -> None:
        tail = unstable(5, 1)
        tail.mark_persist_in_progress()
        tail.append(entries(6, 1))
        self.assertEqual(entries(5, 1, 1), tail.entries)
        self.assertEqual(entries(6, 1), tail.next_entries())

    def test_append_below_offset_replaces_all_unstable_entries(self) -> None:
        tail = unstable(5, 1, 1)
        tail.mark_persist_in_progress()
        tail.append(entries(4, 2, 2))
        self.assertEqual((4, 4), (tail.offset, tail.offset_in_progress))
        self.assertEqual(entries(4, 2, 2), tail.next_entries())

    def test_overlapping_append_truncates_and_resaves_only_the_suffix(self) -> None:
        tail = unstable(5, 1, 1, 1)
        tail.mark_persist_in_progress()
        tail.append(entries(6, 2))
        self.assertEqual(entries(5, 1) + entries(6, 2), tail.entries)
        self.assertEqual((5, 6), (tail.offset, tail.offset_in_progress))

    def test_returned_entries_are_unaffected_by_later_log_changes(self) -> None:
        tail = unstable(5, 1, 1)
        returned = tail.next_entries()
        tail.append(entries(7, 1))
        tail.append(entries(6, 2))
        tail.stable_to(1, 5)
        self.assertEqual(entries(5, 1, 1), returned)

    def test_acknowledged_entries_are_dropped_from_unstable_log(self) -> None:
        tail = unstable(5, 1, 1, 2)
        tail.mark_persist_in_progress()
        tail.stable_to(1, 6)
        self.assertEqual((7, entries(7, 2)), (tail.offset, tail.entries))
        self.assertEqual([], tail.next_entries())

    def test_late_acknowledgement_of_replaced_entries_is_ignored(self) -> None:
        tail = unstable(5, 1, 1)
        tail.mark_persist_in_progress()
        tail.append(entries(5, 2, 2))
        for index in (4, 5, 6, 7):
            tail.stable_to(1, index)
        self.assertEqual((5, entries(5, 2, 2)), (tail.offset, tail.entries))

    def test_snapshot_replaces_unstable_entries_and_stays_until_persisted(self) -> None:
        tail = unstable(5, 1)
        snapshot = Snapshot(9, 3)
        tail.restore(snapshot)
        self.assertEqual((10, 3, None), (tail.offset, tail.term(9), tail.term(8)))
        self.assertIs(snapshot, tail.next_snapshot())
        tail.mark_persist_in_progress()
        self.assertIsNone(tail.next_snapshot())
        tail.stable_snapshot_to(8)
        self.assertIs(snapshot, tail.snapshot)
        tail.stable_snapshot_to(9)
        self.assertIsNone(tail.snapshot)

    @extended
    @settings(max_examples=200)
    @given(st.data())
    def test_log_matches_model_under_any_interleaving_of_appends_and_saves(self, data: st.DataObject) -> None:
        storage, model, term = MemoryStorage(), list[Entry](), 0
        log = RaftLog(storage)
        writing: list[list[Entry]] = []
        acknowledging: list[tuple[int, int]] = []
        for _ in range(data.draw(st.integers(1, 20))):
            action = data.draw(st.sampled_from(["append", "ready", "saved"]))
            if action == "append":
                first = data.draw(st.integers(1, len(model) + 1))
                # Only a later term may replace entries.
                term += first <= len(model) or not term
                new = entries(first, *[term] * data.draw(st.integers(1, 3)))
                model[first - 1 :] = new
                log.append(new)
            elif action == "ready" and log.unstable.next_entries():
                writing.append(log.unstable.next_entries())
                acknowledging.append((log.last_term(), log.last_index()))
                log.unstable.mark_persist_in_progress()
            elif action == "saved" and writing:
                storage.append(writing.pop(0))
                saved_term, index = acknowledging.pop(0)
                if saved_term == term:
                    log.unstable.stable_to(saved_term, index)
            self.assertEqual(model, list(log.slice(1, len(model) + 1)))

    def test_restored_snapshot_hides_all_entries_still_in_storage(self) -> None:
        storage = MemoryStorage()
        storage.append(entries(1, *[1] * 12))
        log = RaftLog(storage)
        log.restore(Snapshot(9, 3))
        self.assertEqual((10, 9, 3), (log.first_index(), log.last_index(), log.term(9)))
        self.assertRaises(LogCompactedError, log.term, 8)
        self.assertRaises(LogUnavailableError, log.term, 10)


class CommitTests(SynchronousTestCase):
    """The commit index only rises, and what is committed stays (raft paper, 5.3 and 5.4)."""

    def log(self, *terms: int) -> RaftLog:
        log = RaftLog(MemoryStorage())
        log.append(entries(1, *terms))
        return log

    def test_commit_index_never_decreases(self) -> None:
        log = self.log(1, 1, 1)
        log.commit_to(3)
        log.commit_to(1)
        self.assertEqual(3, log.committed)

    def test_commit_past_the_last_index_raises_invariant_error(self) -> None:
        """Such a commit index means that entries were lost."""
        self.assertRaises(InvariantError, self.log(1).commit_to, 2)

    def test_replacing_a_committed_entry_raises_invariant_error(self) -> None:
        log = self.log(1, 1)
        log.commit_to(1)
        self.assertRaises(InvariantError, log.append, entries(1, 2))

    def test_earlier_term_entry_commits_only_with_a_current_term_entry(self) -> None:
        """Raft paper, 5.4.2."""
        log = self.log(1, 2)
        self.assertFalse(log.maybe_commit(1, 2))
        self.assertTrue(log.maybe_commit(2, 2))
        self.assertEqual(2, log.committed)

    def test_logs_are_compared_by_last_term_then_by_length(self) -> None:
        """Raft paper, 5.4.1."""
        log = self.log(1, 2)
        verdicts = [log.is_up_to_date(*end) for end in ((3, 1), (2, 2), (2, 1), (1, 9))]
        self.assertEqual([True, True, False, False], verdicts)

    def test_delayed_duplicate_append_does_not_truncate_newer_entries(self) -> None:
        """Raft paper, 5.3."""
        log = self.log(1, 1, 1)
        self.assertEqual(2, log.maybe_append(0, 0, 3, entries(1, 1, 1)))
        self.assertEqual((3, 2), (log.last_index(), log.committed))

    def test_append_replaces_conflicting_entry_and_its_successors(self) -> None:
        """Raft paper, 5.3."""
        log = self.log(1, 1, 1)
        self.assertEqual(3, log.maybe_append(1, 1, 0, entries(2, 1, 2)))
        self.assertEqual(entries(1, 1, 1, 2), list(log.slice(1, 4)))
        self.assertIsNone(log.maybe_append(3, 1, 0, ()))

    def test_conflict_search_skips_whole_terms(self) -> None:
        """Raft paper, end of 5.3."""
        log = self.log(1, 1, 4, 4, 6)
        self.assertEqual((2, 1), log.find_conflict_by_term(5, 3))
        self.assertEqual((4, 4), log.find_conflict_by_term(5, 5))
        self.assertEqual((0, 0), log.find_conflict_by_term(2, 0))

    def test_reading_below_first_index_raises_log_compacted(self) -> None:
        storage = MemoryStorage()
        storage.append(entries(1, 1, 1, 1))
        storage.compact(2)
        log = RaftLog(storage)
        self.assertRaises(LogCompactedError, log.slice, 2, 3)
        self.assertEqual((1, 0), (log.term(2), log.term_or_zero(1)))
