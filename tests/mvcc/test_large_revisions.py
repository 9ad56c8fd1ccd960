"""A revision with very many changes delays only the watches that it affects."""

from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.mvcc.watch_harness import Receiver, WatchedStack
from twistedetcd.mvcc import catchup, txn
from twistedetcd.mvcc import watch as module
from twistedetcd.mvcc.events import Change, Options
from twistedetcd.mvcc.watch_index import Watch, WatchIndex

SLICE_SIZE = 10  # changes that a transaction keeps in memory for watches
KEYS = [b"k%03d" % number for number in range(5 * SLICE_SIZE)]
NO_DELETES = Options(deletes=False)
PREVIOUS = Options(previous=True)


class LargeRevisionCase(SynchronousTestCase):
    """A store with a low threshold for large revisions."""

    def setUp(self) -> None:
        self.patch(txn, "SLICE_KEYS", SLICE_SIZE)
        self.stack = WatchedStack()
        self.store = self.stack.store
        self.watches = self.stack.watches
        self.receiver = Receiver()
        self.records = 0
        self.patch(self.store, "history", self.count_records(self.store.history))

    def count_records(self, history: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap ``history`` to count the records it reads."""

        def counting(*arguments: Any) -> Any:
            found = history(*arguments)
            self.records += len(found[0])
            return found

        return counting

    def watch(
        self, key: bytes, end: bytes | None = None, start: int = 0, options: Options | None = None
    ) -> Watch:
        return self.watches.watch(key, end, self.receiver, start, options=options)

    def write_large_revision(
        self, keys: Sequence[bytes] = KEYS, delete: bool = False, halfway: Callable[[], object] | None = None
    ) -> int:
        """Put or delete many keys in one revision, calling ``halfway`` in the middle."""
        transaction = self.store.write()
        for number, key in enumerate(keys):
            if number == len(keys) // 2 and halfway is not None:
                halfway()
            if delete:
                transaction.delete(key)
            else:
                transaction.put(key, b"value", 0)
        return transaction.end()

    def keys(self, watch: Watch) -> list[bytes]:
        """Return the keys of the events that a watch received."""
        return [key for _, key, _ in self.receiver.events(watch)]


class BulkWriteTests(LargeRevisionCase):
    def test_bulk_writes_give_the_same_records_and_events_as_single_writes(self) -> None:
        watch, single, receiver = self.watch(b"", b""), WatchedStack(), Receiver()
        single_watch = single.watches.watch(b"", b"", receiver, 0)
        random = Random(4)
        for _ in range(60):
            bulk_transaction, transaction = self.store.write(), single.store.write()
            for _ in range(random.randrange(4)):
                keys = random.choices(
                    KEYS, k=random.choice((0, 1, SLICE_SIZE - 1, SLICE_SIZE, SLICE_SIZE + 1))
                )
                if random.random() < 0.5:
                    bulk_transaction.put_many(keys, keys)
                    for key in keys:
                        transaction.put(key, key, 0)
                else:
                    self.assertEqual(sum(map(transaction.delete, keys)), bulk_transaction.delete_many(keys))
            self.assertEqual(transaction.end(), bulk_transaction.end())
            self.stack.settle()
            single.settle()
        self.assertEqual(single.stored(), self.stack.stored())
        self.assertEqual(single.write_buffer.written_bytes, self.stack.write_buffer.written_bytes)
        self.assertEqual(receiver.events(single_watch), self.receiver.events(watch))
        self.assertEqual(len(self.stack.stored()), len(self.keys(watch)))


class UnaffectedWatchTests(LargeRevisionCase):
    """Watches that a large revision does not affect."""

    def assert_notified_immediately(self, *others: Watch) -> None:
        """Check that the watches get their next event in the same turn, without a history read."""
        self.store.put(b"other", b"")
        self.watches.publish()
        for other in others:
            self.assertTrue(other.synced)
            self.assertEqual(b"other", self.keys(other)[-1])
        self.assertEqual(0, self.records)

    def test_large_delete_does_not_delay_watches_on_other_keys(self) -> None:
        others = [
            self.watch(b"other"),
            self.watch(b"o", b"p"),
            self.watch(b"kz", b""),
            self.watch(b"other", options=PREVIOUS),
        ]
        self.write_large_revision()
        self.write_large_revision(delete=True)
        self.assert_notified_immediately(*others)

    def test_large_put_does_not_delay_watches_between_its_keys(self) -> None:
        keys = KEYS[::2]
        Random(1).shuffle(keys)
        others = [self.watch(b"other"), self.watch(b"k001", b"k002"), self.watch(b"k0", b"k000")]
        self.write_large_revision(keys)
        self.store.put(b"k001", b"")
        self.assert_notified_immediately(others[0])
        self.assertEqual([b"k001"], self.keys(others[1]))
        self.assertTrue(all(other.synced for other in others))

    def test_consecutive_large_revisions_do_not_delay_other_watches(self) -> None:
        other = self.watch(b"other")
        for _ in range(3):
            self.write_large_revision()
            self.store.put(b"other", b"")
            self.write_large_revision(delete=True)
        self.assert_notified_immediately(other)
        self.assertEqual(4, len(self.keys(other)))

    def test_large_delete_does_not_delay_watch_that_filters_deletes(self) -> None:
        self.write_large_revision()
        puts, unfiltered = self.watch(b"k", b"p", options=NO_DELETES), self.watch(b"k", b"p")
        self.write_large_revision(delete=True)
        self.assert_notified_immediately(puts)
        self.assertFalse(unfiltered.synced)

    def test_watch_created_during_a_large_write_is_delayed_only_if_its_keys_change(self) -> None:
        early = self.watch(b"other")
        late: list[Watch] = []
        self.write_large_revision(
            halfway=lambda: late.extend((self.watch(b"other", b"p"), self.watch(KEYS[0])))
        )
        self.assert_notified_immediately(early, late[0])
        self.stack.settle()
        self.assertEqual([KEYS[0]], self.keys(late[1]))

    def test_other_watches_get_events_while_affected_ones_catch_up(self) -> None:
        self.patch(module, "EVENT_DELIVERIES_PER_SLICE", 1)
        affected = [self.watch(key) for key in KEYS * 6]
        other = self.watch(b"other")
        self.write_large_revision()
        self.watches.publish()
        for count, _ in enumerate(self.watches.work(), 1):
            if count > 10 * len(KEYS):
                self.fail("the work does not end")
            if not all(watch.synced for watch in affected):
                self.store.put(b"other", b"")
                self.watches.publish()
                self.assertEqual(count, len(self.keys(other)))
        self.assertEqual([[key] for key in KEYS * 6], [self.keys(watch) for watch in affected])

    def test_matching_changes_to_watches_does_a_bounded_amount_of_work_per_time_slice(self) -> None:
        self.watch(b"other")
        self.patch(module, "EVENT_DELIVERIES_PER_SLICE", 3 * SLICE_SIZE * module.DELIVERIES_PER_CHANGE_MATCH)
        for _ in range(9):
            self.write_large_revision(KEYS[:SLICE_SIZE])
        self.watches.publish()
        self.assertEqual(self.store.revision - 6, self.watches.revision)
        self.assertLessEqual(self.stack.settle(), 3)

    def test_pending_watch_events_over_the_byte_limit_are_reread_from_history(self) -> None:
        """Events over the limit are read from the history."""
        self.patch(module, "EVENT_DELIVERIES_PER_SLICE", 1)
        self.patch(module, "UNPUBLISHED_BYTES_MAX", 10_000)
        watch = self.watch(b"a")
        for _ in range(3):
            self.store.put(b"a", bytes(5_000))
        self.watches.publish()
        self.assertEqual(1, len(self.keys(watch)))
        next(self.watches.work())
        self.assertEqual(0, len(self.watches._unpublished_revisions))
        self.stack.settle()
        self.assertEqual(3, len(self.keys(watch)))


class SharedReadTests(LargeRevisionCase):
    """Watches that need the same history share one read."""

    def test_affected_watches_share_one_read_of_a_large_revision(self) -> None:
        self.patch(module, "WATCH_GROUPS_PER_SLICE", 7)
        watches = [self.watch(KEYS[number % len(KEYS)]) for number in range(2_000)]
        ranges = [self.watch(key, b"l") for key in KEYS]
        self.write_large_revision()
        self.stack.settle()
        self.assertEqual(len(KEYS), self.records)
        self.assertTrue(all(self.keys(watch) == [watch.key] for watch in watches))
        self.assertTrue(all(self.keys(watch) == KEYS[at:] for at, watch in enumerate(ranges)))

    def test_watches_resuming_from_nearby_revisions_share_history_reads(self) -> None:
        keys = [b"w%d" % number for number in range(1_500)]
        for key in keys * 2:
            self.store.put(key, b"")
        missed = self.store.revision - len(keys)
        watches = [
            self.watch(key, start=missed + 1 - number % 50, options=PREVIOUS if number % 3 else None)
            for number, key in enumerate(keys)
        ]
        self.stack.settle()
        self.assertLess(self.records, 2.5 * len(keys))
        self.assertTrue(all(watch.synced and watch.key in self.keys(watch) for watch in watches))

    def test_watch_catching_up_on_a_large_revision_keeps_few_changes_in_memory(self) -> None:
        alive: list[int] = [0]

        class Counted(Change):
            """A change that counts its live instances."""

            __slots__ = ()

            def __init__(self, main: int, key: bytes, record: bytes | None) -> None:
                super().__init__(main, key, record)
                alive.append(alive[-1] + 1)

            def __del__(self) -> None:
                alive.append(alive[-1] - 1)

        self.patch(catchup, "Change", Counted)
        self.patch(catchup, "SLICE_KEYS", SLICE_SIZE)
        watch = self.watch(KEYS[3])
        self.write_large_revision()
        self.stack.settle()
        self.assertEqual([KEYS[3]], self.keys(watch))
        self.assertLessEqual(max(alive), 2 * SLICE_SIZE)


class GroupMergeTests(SynchronousTestCase):
    def test_merging_watch_groups_keeps_the_next_revision_that_each_watch_expects(self) -> None:
        receiver, target, source = Receiver(), WatchIndex(3), WatchIndex(5)
        watches = [Watch(key, None, receiver, 1, None, Options()) for key in (b"a", b"a", b"b")]
        target.add(watches[0])
        for watch in watches[1:]:
            source.add(watch)
        for group in list(source.groups()):
            target.bring(group)
        self.assertEqual([3, 5, 5], [watch.next for watch in watches])
        self.assertEqual((3, 0), (target.count, source.count))
        self.assertEqual([], list(source))
        self.assertCountEqual(watches, target)
