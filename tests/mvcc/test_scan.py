"""Incremental range scans read one revision, whatever happens between their slices."""

from collections.abc import Iterator
from random import Random
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.mvcc.stores import Stack, run
from tests.tiers import extended
from twistedetcd.errors import CompactedError, FutureRevisionError
from twistedetcd.mvcc import scan as scanning
from twistedetcd.mvcc import write_buffer as overlay
from twistedetcd.util.work import SLICE_KEYS, SliceBudget, begin, run_to_completion

KEYS = [b"%02d" % number for number in range(12)]
SEEDS = 150


def collect(parts: Iterator[tuple[list[bytes], int, int]]) -> tuple[list[bytes], int]:
    """All records, and the count."""
    records, count = [], 0
    for part, keys, _ in parts:
        records += part
        count += keys
    return records, count


class RandomActivity:
    """Random store activity between two slices of a scan."""

    def __init__(self, stack: Stack, random: Random) -> None:
        self.stack, self.random = stack, random
        self.transaction: Any = None
        self.compaction: Any = None

    def step(self) -> None:
        """Perform one random operation."""
        store, choice = self.stack.store, self.random.randrange(5)
        if self.transaction is not None:
            if choice:
                self.change(self.transaction)
            else:
                self.transaction.end()
                self.transaction = None
        elif choice == 0:
            self.transaction = store.write()
        elif choice == 1 and self.compaction is None and store.compact_revision < store.revision:
            self.compaction = store.compact(self.random.randint(store.compact_revision + 1, store.revision))
        elif choice == 2 and self.compaction is not None:
            if next(self.compaction, self) is self:
                self.compaction = None
        elif choice == 3:
            self.stack.flush()
        else:
            transaction = store.write()
            self.change(transaction)
            transaction.end()

    def change(self, transaction: Any) -> None:
        key = self.random.choice(KEYS)
        if self.random.randrange(3):
            transaction.put(key, b"%d" % self.random.randrange(100), 0)
        else:
            transaction.delete(key)


class LargeRecordTests(SynchronousTestCase):
    def check(self, stack: Stack, expected: list[int]) -> None:
        """Check the number of records in each part of a scan, and that each part ends a slice."""
        view = stack.store.read()
        parts = list(view.scan(b"a", b"b"))
        view.end()
        self.assertEqual(expected, [len(records) for records, _, _ in parts])
        self.assertEqual(sum(expected), sum(count for _, count, _ in parts))
        self.assertEqual({SLICE_KEYS}, {cost for _, _, cost in parts[1:]})

    def test_scan_of_large_records_is_split_by_bytes(self) -> None:
        self.patch(overlay, "SLICE_BYTES", 10_000)
        self.patch(overlay, "RECORD_BYTES_PER_READ_MAX", 10_000)
        stack = Stack()
        for number in range(12):
            transaction = stack.store.write()
            transaction.put(b"a%02d" % number, bytes(4000 if number % 4 else 10), 0)
            transaction.end()
        self.check(stack, [4, 4, 4])
        stack.flush()
        stack.restart()
        self.check(stack, [4, 4, 4])


class ScanTests(SynchronousTestCase):
    """A read view shows one revision until it ends."""

    def setUp(self) -> None:
        self.patch(scanning, "SLICE_KEYS", 2)

    @extended
    def test_scan_is_unaffected_by_concurrent_writes_and_compactions(self) -> None:
        slices = 0
        for seed in range(SEEDS):
            random = Random(seed)
            # With a limit of one byte, all records are large.
            self.patch(overlay, "RECORD_BYTES_PER_READ_MAX", random.choice([1, 1 << 20]))
            self.patch(overlay, "SLICE_BYTES", 1)
            stack = Stack(compaction_batch=2)
            activity = RandomActivity(stack, random)
            for _ in range(40 + random.randrange(60)):
                activity.step()
            store = stack.store
            key, end = random.choice(KEYS[:4]), random.choice([b"", b"", *KEYS[4:]])
            limit = random.choice([None, None, 0, 2, 5])
            revision = random.choice([0, random.randint(max(store.compact_revision, 1), store.revision)])
            records, count = store.range(key, end, revision)
            view = store.read()
            found: list[bytes] = []
            keys = 0
            descending = seed % 2 == 1
            if descending:
                records.reverse()
            for part, counted, _ in view.scan(key, end, revision, limit, descending=descending):
                found += part
                keys += counted
                slices += 1
                for _ in range(random.randrange(8)):
                    activity.step()
            self.assertEqual((records[:limit], count), (found, keys), f"seed {seed}")
            view.end()
            if activity.transaction is not None:
                activity.transaction.end()
            if activity.compaction is not None:
                run(activity.compaction)
        self.assertLess(2 * SEEDS, slices)

    def test_uncommitted_changes_are_visible_only_to_their_transaction(self) -> None:
        stack = Stack()
        for key in KEYS:
            stack.store.put(key, b"1")
        transaction = stack.store.write()
        before, _ = stack.store.range(b"", b"")
        for key in KEYS[:5]:
            transaction.delete(key)
        transaction.put(KEYS[6], b"2", 0)
        own, count = collect(transaction.scan(b"", b""))
        self.assertEqual((transaction.range(b"", b""), 7), ((own, count), count))
        self.assertEqual((before, 12), collect(transaction.scan(b"", b"", transaction.begin)))
        for view in (stack.store, stack.store.read()):
            self.assertEqual((before, 12), view.range(b"", b""))
            self.assertEqual(12, view.count(b"", b""))
            self.assertEqual((1, 1), (view.count(KEYS[0], None), view.range(KEYS[0], None)[1]))
        self.assertEqual((before, 12), collect(stack.store.read().scan(b"", b"")))
        transaction.end()
        self.assertEqual((own, 7), stack.store.range(b"", b""))

    def test_chunked_range_scan_does_not_end_with_an_empty_chunk(self) -> None:
        """An extra slice would delay the response by a reactor turn."""
        stack = Stack()
        for key in KEYS:
            stack.store.put(key, b"1")
        before = stack.store.revision
        for revision in (0, before - 1):
            for keys in range(1, 9):
                parts = list(stack.store.read().scan(KEYS[0], KEYS[keys], revision))
                sizes = [len(records) for records, _, _ in parts]
                self.assertEqual([2] * (keys // 2) + [1] * (keys % 2), sizes, (revision, keys))

    def test_cost_of_a_range_at_a_past_revision_depends_on_its_limit_not_on_the_range_size(self) -> None:
        stack = Stack()
        for key in KEYS:
            stack.store.put(key, b"1")
        before = stack.store.revision
        stack.store.put(b"new", b"1")
        for limit in (0, 3):
            parts = list(stack.store.read().scan(KEYS[1], b"", before, limit))
            records, count = collect(iter(parts))
            self.assertEqual((limit, 11), (len(records), count))
            self.assertEqual(limit + 1, sum(cost for _, _, cost in parts))

    def test_unreadable_revision_is_rejected_before_the_first_slice(self) -> None:
        stack = Stack()
        for key in KEYS:
            stack.store.put(key, b"1")
        run(stack.store.compact(5))
        for view in (stack.store.read(), stack.store.write()):
            for end in (None, b""):
                self.assertRaises(CompactedError, view.scan, b"a", end, 4)
                self.assertRaises(FutureRevisionError, view.scan, b"a", end, 14)

    def test_compaction_waits_only_for_views_opened_before_it(self) -> None:
        stack = Stack()
        for _ in range(3):
            for key in KEYS:
                stack.store.put(key, b"1")
        view = stack.store.read()
        work = stack.store.compact(stack.store.revision)
        later = stack.store.read()
        for _ in range(5):
            next(work)
        self.assertRaises(CompactedError, stack.store.range, b"", b"", 14)
        self.assertRaises(CompactedError, later.scan, b"", b"", 14)
        self.assertEqual(12, collect(view.scan(b"", b"", 14))[1])
        self.assertEqual(12, view.range(b"", b"", 14)[1])
        view.end()
        run(work)
        self.assertEqual(12, len(stack.stored()))

    def test_batch_cannot_be_sealed_during_a_write_transaction(self) -> None:
        stack = Stack()
        transaction = stack.store.write()
        transaction.put(b"a", b"1", 0)
        self.assertFalse(stack.write_buffer.is_sealable)
        self.assertRaises(AssertionError, stack.write_buffer.seal)
        transaction.end()
        self.assertTrue(stack.write_buffer.is_sealable)


class WorkTests(SynchronousTestCase):
    def work(self, costs: list[int]) -> Any:
        """Spend ``costs`` from one budget, yielding whenever it is exhausted."""
        pace = SliceBudget()
        for cost in costs:
            if pace.exhausted():
                yield
            pace.spend(cost)
        return "done"

    def test_time_sliced_work_yields_after_each_full_slice_except_the_last(self) -> None:
        for slices, costs in (
            (1, []),
            (1, [SLICE_KEYS]),
            (2, [SLICE_KEYS, 1]),
            (1, [1] * SLICE_KEYS),
            (2, [1] * (SLICE_KEYS + 1)),
            (3, [SLICE_KEYS + 1] * 3),
        ):
            self.assertEqual(slices - 1, sum(1 for _ in self.work(costs)), costs)
            self.assertEqual("done", run_to_completion(self.work(costs)))
            first = begin(self.work(costs))
            self.assertEqual(slices == 1, first == "done")
