"""Compaction: which records are removed, and how it resumes after a restart."""

import itertools
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.mvcc.stores import Stack, run, write_random_history
from tests.tiers import extended
from twistedetcd.errors import BackendError, CompactedError, FutureRevisionError
from twistedetcd.mvcc import index, write_buffer
from twistedetcd.mvcc.revision import parse_record_key
from twistedetcd.schema import FINISHED_COMPACTION_KEY, KEY, META, SCHEDULED_COMPACTION_KEY

RECORDS_PER_SLICE = 3
FILLED_KEYS = (b"a", b"b", b"c", b"d", b"e")


class CompactionCase(SynchronousTestCase):
    """A store that compacts `RECORDS_PER_SLICE` records at a time."""

    def setUp(self) -> None:
        self.stack = Stack(compaction_batch=RECORDS_PER_SLICE)

    def revisions(self) -> list[tuple[int, int, bool]]:
        """Return (main, sub, tombstone) for each stored record."""
        return [parse_record_key(key) for key in self.stack.stored()]

    def fill(self, rounds: int = 3) -> None:
        """Put the `FILLED_KEYS`, ``rounds`` times."""
        for number in range(rounds):
            for key in FILLED_KEYS:
                self.stack.store.put(key, b"%d" % number)


class ValidationTests(CompactionCase):
    """Which compactions are accepted, and their immediate effect."""

    def test_reads_below_compact_revision_fail_before_records_are_removed(self) -> None:
        self.fill()
        before = self.stack.values(8)
        self.stack.store.compact(8)
        self.assertEqual(8, self.stack.store.compact_revision)
        for revision in (1, 7):
            self.assertRaises(CompactedError, self.stack.store.range, b"a", None, revision)
            self.assertRaises(CompactedError, self.stack.store.count, b"a", b"", revision)
        self.assertEqual(before, self.stack.values(8))
        self.assertEqual(16, self.stack.store.revision)

    def test_compaction_at_compacted_or_future_revision_is_rejected(self) -> None:
        self.fill()
        self.assertRaises(FutureRevisionError, self.stack.store.compact, 17)
        self.stack.compact(9)
        for revision in (9, 8, 0, -1):
            self.assertRaises(CompactedError, self.stack.store.compact, revision)
        self.stack.compact(16)
        self.assertRaises(FutureRevisionError, self.stack.store.compact, 17)
        self.assertEqual(16, self.stack.store.compact_revision)

    def test_new_store_accepts_compaction_at_zero_once(self) -> None:
        self.assertRaises(CompactedError, self.stack.store.compact, -1)
        self.stack.compact(0)
        self.assertRaises(CompactedError, self.stack.store.compact, 0)
        self.stack.restart()
        self.assertEqual((1, 0), (self.stack.store.revision, self.stack.store.compact_revision))
        self.stack.compact(1)
        self.assertRaises(FutureRevisionError, self.stack.store.compact, 2)

    def test_rejected_compaction_is_not_resumed_after_restart(self) -> None:
        self.fill()
        self.assertRaises(FutureRevisionError, self.stack.store.compact, 99)
        self.stack.restart()
        self.assertIsNone(self.stack.store.unfinished_compaction)
        self.assertEqual(-1, self.stack.store.compact_revision)


class RetentionTests(CompactionCase):
    """Which records a compaction retains."""

    def test_compaction_keeps_each_keys_latest_version_and_all_later_ones(self) -> None:
        self.fill()
        expected = [self.stack.items(revision=revision) for revision in range(9, 17)]
        self.stack.compact(9)
        self.assertEqual([(main, 0, False) for main in (5, 6, *range(7, 17))], self.revisions())
        self.assertEqual(expected, [self.stack.items(revision=revision) for revision in range(9, 17)])

    def test_tombstone_at_the_compact_revision_is_kept(self) -> None:
        self.stack.store.put(b"k", b"")
        self.stack.delete(b"k")
        self.stack.store.put(b"other", b"")
        self.stack.compact(3)
        self.assertEqual([(3, 0, True), (4, 0, False)], self.revisions())
        self.stack.compact(4)
        self.assertEqual([(4, 0, False)], self.revisions())

    def test_key_recreated_at_the_compact_revision_keeps_its_value(self) -> None:
        self.stack.store.put(b"k", b"old")
        transaction = self.stack.store.write()
        transaction.delete(b"k")
        transaction.put(b"k", b"new", 0)
        transaction.end()
        self.stack.compact(3)
        for _ in range(2):
            [item] = self.stack.items()
            self.assertEqual((b"new", 3, 1), (item.value, item.create_revision, item.version))
            self.assertEqual([item], self.stack.items(revision=3))
            self.stack.restart()
        self.stack.store.put(b"k", b"newer")
        self.stack.compact(4)
        self.assertEqual([(4, 0, False)], self.revisions())

    def test_key_put_and_deleted_at_compact_revision_leaves_only_a_tombstone(self) -> None:
        transaction = self.stack.store.write()
        transaction.put(b"k", b"", 0)
        transaction.delete(b"k")
        transaction.end()
        self.stack.store.put(b"other", b"")
        self.stack.compact(2)
        self.assertEqual([(2, 1, True), (3, 0, False)], self.revisions())
        self.stack.compact(3)
        self.assertEqual([(3, 0, False)], self.revisions())

    def test_create_revision_and_version_survive_compaction(self) -> None:
        self.fill()
        self.stack.compact(16)
        self.stack.restart()
        self.stack.store.put(b"a", b"")
        item = self.stack.items()[0]
        self.assertEqual((2, 17, 4), (item.create_revision, item.mod_revision, item.version))


class SliceTests(CompactionCase):
    """Compaction runs incrementally."""

    def test_each_compaction_slice_removes_at_most_one_batch(self) -> None:
        """The finished marker is written only after the last slice."""
        self.fill()
        latest = self.stack.store.revision
        work = self.stack.store.compact(latest)
        self.assertEqual(latest, self.stack.store.unfinished_compaction)
        sizes = [len(self.revisions())]
        for _ in work:
            self.assertIsNone(self.stack.write_buffer.get(META, FINISHED_COMPACTION_KEY))
            sizes.append(len(self.revisions()))
        removed_counts = [before - after for before, after in itertools.pairwise(sizes)]
        self.assertTrue(all(0 <= count <= RECORDS_PER_SLICE for count in removed_counts), removed_counts)
        self.assertEqual(len(FILLED_KEYS), sizes[-1], "only the latest record of each key remains")
        self.assertIsNone(self.stack.store.unfinished_compaction)
        self.assertEqual(
            self.stack.write_buffer.get(META, SCHEDULED_COMPACTION_KEY),
            self.stack.write_buffer.get(META, FINISHED_COMPACTION_KEY),
        )

    def test_overlapping_compactions_both_complete(self) -> None:
        self.fill()
        first = self.stack.store.compact(7)
        next(first)
        second = self.stack.store.compact(16)
        run(first)
        self.assertEqual(16, self.stack.store.unfinished_compaction)
        run(second)
        self.assertEqual(5, len(self.revisions()))
        self.assertIsNone(self.stack.store.unfinished_compaction)

    def test_interrupted_compaction_resumes_after_restart(self) -> None:
        self.fill()
        self.stack.compact(16)
        expected = self.stack.stored()
        for slices in range(6):
            self.setUp()
            self.fill()
            work = self.stack.store.compact(16)
            for _ in range(slices):
                next(work, None)
            self.stack.restart()
            values = self.stack.values()
            unfinished = self.stack.store.unfinished_compaction
            if unfinished is not None:
                self.assertEqual(16, unfinished)
                run(self.stack.store.resume_compaction(unfinished))
            self.assertEqual(expected, self.stack.stored())
            self.assertEqual(values, self.stack.values())
            self.assertEqual((16, 16), (self.stack.store.revision, self.stack.store.compact_revision))

    def test_uncommitted_compaction_is_lost_in_a_crash(self) -> None:
        """Replaying the WAL repeats it."""
        self.fill()
        self.stack.flush()
        self.stack.compact(16)
        self.stack.crash()
        self.assertEqual(-1, self.stack.store.compact_revision)
        self.assertEqual(15, len(self.revisions()))


class SearchTests(CompactionCase):
    def test_each_further_slice_sorts_2500_records_even_of_few_keys(self) -> None:
        self.fill(rounds=1600)
        store = self.stack.store
        first, second, *_ = (store._index._obsolete_records.count for _ in store.compact(store.revision))
        self.assertEqual(2500, second - first)


class OrderTests(CompactionCase):
    """The order in which records are removed."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(index, "_KEYS_PER_COMPACTION_SLICE", 4)
        self.patch(index, "SORTED_RECORDS_PER_SLICE_MAX", 5)

    def test_records_are_removed_in_the_order_in_which_they_are_stored(self) -> None:
        write_random_history(self.stack, Random(1), 200)
        before, removed = self.stack.stored(), []
        for _ in self.stack.store.compact(self.stack.store.revision):
            removed += sorted(before.keys() - self.stack.stored().keys() - set(removed))
        self.assertGreater(len(removed), 100)
        self.assertEqual(sorted(removed), removed)

    def test_records_that_wait_for_removal_are_limited(self) -> None:
        self.patch(index, "OBSOLETE_RECORDS_MAX", 20)
        write_random_history(self.stack, Random(1), 200)
        store = self.stack.store
        waiting = [store._index._obsolete_records.count for _ in store.compact(store.revision)]
        self.assertIn(max(waiting), range(10, 21))

    def test_history_beyond_that_limit_is_still_removed_in_order(self) -> None:
        self.patch(index, "OBSOLETE_RECORDS_MAX", 40)
        for _ in range(2):
            self.fill(rounds=40)
            before, removed = self.stack.stored(), []
            for _ in self.stack.store.compact(self.stack.store.revision):
                removed += sorted(before.keys() - self.stack.stored().keys() - set(removed))
            self.assertEqual(list(before)[:-5], removed)

    @extended
    def test_crash_after_any_slice_of_interleaved_compactions_changes_no_read(self) -> None:
        for seed in range(8):
            self.patch(index, "OBSOLETE_RECORDS_MAX", 12 if seed % 2 else 1000)
            random, stack, reference = Random(seed), Stack(compaction_batch=2), Stack()
            for each in (stack, reference):
                write_random_history(each, Random(seed), 40)
            last = stack.store.revision - random.randrange(3)
            reference.compact(last)
            works = [stack.store.compact(last - 10), stack.store.compact(last)]
            while works:
                work = random.choice(works)
                if next(work, self) is self:
                    works.remove(work)
                stack.flush()
                crashed = Stack()
                crashed.backend.write({KEY: stack.stored()})
                crashed.crash()
                self.assertEqual(reference.items(), crashed.items())
                self.assertEqual(reference.items(revision=last), stack.items(revision=last))
                run(crashed.store.resume_compaction(last))
                self.assertEqual(reference.stored(), crashed.stored())
            self.assertEqual(reference.stored(), stack.stored())


class RestartTests(CompactionCase):
    """The revision never decreases across a restart."""

    def test_revision_survives_restart_after_every_key_is_compacted(self) -> None:
        for key in (b"a", b"b", b"c"):
            self.stack.store.put(key, b"")
        for key in (b"a", b"b", b"c"):
            self.stack.delete(key)
        self.stack.compact(7)
        self.stack.restart()
        self.assertEqual((7, 7), (self.stack.store.revision, self.stack.store.compact_revision))
        self.assertEqual([], self.stack.items(revision=7))
        self.assertRaises(CompactedError, self.stack.store.range, b"a", None, 6)
        self.assertEqual(8, self.stack.store.put(b"a", b""))

    def test_revision_survives_restart_during_unfinished_compaction(self) -> None:
        """All records are gone, but the finished marker has not been written."""
        self.stack.store.put(b"a", b"")
        self.stack.delete(b"a")
        self.stack.store.compact(3)
        self.stack.write_buffer.remove_records(list(self.stack.stored()))
        self.stack.restart()
        self.assertEqual((3, 3), (self.stack.store.revision, self.stack.store.compact_revision))
        self.assertEqual(3, self.stack.store.unfinished_compaction)

    def test_corrupt_record_fails_restore_with_one_line_error(self) -> None:
        good = bytes(7) + b"\x02_" + bytes(8)
        for key, record in ((b"short", b""), (good + b"x", b"\x0a\x01k"), (good, b"\xff\xff")):
            stack = Stack()
            stack.backend.write({KEY: {key: record}})
            error = self.assertRaises(BackendError, stack.crash)
            self.assertIn("the store is damaged at record", str(error))
            self.assertNotIn("\n", str(error))


class BackpressureTests(CompactionCase):
    """A compaction does not outrun the backend."""

    def test_compaction_pauses_until_the_backend_commits_its_backlog(self):
        self.patch(write_buffer, "BUFFERED_RECORD_REMOVALS_MAX", 3)
        self.fill()
        stack = self.stack
        batch = stack.write_buffer.seal()
        work = stack.store.compact(16)
        self.assertEqual(50, len(list(itertools.islice(work, 50))))
        self.assertLess(stack.store.compacted, 10)
        stack.backend.write(batch)
        stack.write_buffer.drop_committed_batch()
        run(work)
        self.assertEqual(10, stack.store.compacted)
