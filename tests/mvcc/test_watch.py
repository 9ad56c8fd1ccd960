"""Watches receive every event once and in order; lagging watches catch up from the history."""

from collections.abc import Sequence

from twisted.trial.unittest import SynchronousTestCase

from tests.mvcc.watch_harness import Receiver, WatchedStack, parse_events
from twistedetcd.mvcc import watch as module
from twistedetcd.mvcc.events import Batch, Options
from twistedetcd.mvcc.watch_index import Watch
from twistedetcd.util.work import SLICE_KEYS


class WatchCase(SynchronousTestCase):
    """A store and a watch receiver."""

    def setUp(self) -> None:
        self.stack = WatchedStack()
        self.store = self.stack.store
        self.watches = self.stack.watches
        self.receiver = Receiver()

    def watch(
        self, key: bytes = b"\0", end: bytes | None = b"", start: int = 0, options: Options | None = None
    ) -> Watch:
        return self.watches.watch(key, end, self.receiver, start, options=options)

    def received(self, watch: Watch) -> list[object]:
        self.stack.settle()
        return self.receiver.received(watch)

    def revisions(self, watch: Watch) -> list[int]:
        self.stack.settle()
        return [revision for _, _, revision in self.receiver.events(watch)]


class SyncedTests(WatchCase):
    """Watches that start at the current revision."""

    def test_events_of_one_revision_arrive_in_one_batch(self) -> None:
        watch = self.watch()
        self.stack.put(b"b", b"a", b"b")
        self.stack.delete(b"a")
        self.assertEqual(
            [[("PUT", b"b", 2), ("PUT", b"a", 2), ("PUT", b"b", 2)], [("DELETE", b"a", 3)]],
            self.received(watch),
        )
        self.assertEqual([2, 3], [batch.revision for batch in self.receiver.batches[watch]])

    def test_watch_without_start_revision_skips_earlier_events(self) -> None:
        self.store.put(b"a", b"")
        watch = self.watch(b"a", None)
        self.store.put(b"a", b"")
        self.assertEqual([[("PUT", b"a", 3)]], self.received(watch))

    def test_watch_receives_only_keys_in_its_range(self) -> None:
        one, some, rest = self.watch(b"b", None), self.watch(b"b", b"d"), self.watch(b"c", b"")
        self.stack.put(b"a", b"b", b"c", b"d")
        self.stack.settle()
        self.assertEqual(
            [[b"b"], [b"b", b"c"], [b"c", b"d"]],
            [[key for _, key, _ in self.receiver.events(watch)] for watch in (one, some, rest)],
        )

    def test_filters_drop_puts_deletes_or_both(self) -> None:
        puts = self.watch(options=Options(deletes=False))
        deletes = self.watch(options=Options(puts=False))
        neither = self.watch(options=Options(puts=False, deletes=False))
        self.store.put(b"a", b"")
        self.stack.delete(b"a")
        self.assertEqual([[("PUT", b"a", 2)]], self.received(puts))
        self.assertEqual([[("DELETE", b"a", 3)]], self.received(deletes))
        self.assertEqual([], self.received(neither))

    def test_events_carry_prev_kv_when_requested(self) -> None:
        watch = self.watch(options=Options(previous=True))
        self.store.put(b"a", b"1")
        self.store.put(b"a", b"2")
        self.stack.delete(b"a")
        self.stack.settle()
        events = [event for batch in self.receiver.batches[watch] for event in parse_events(batch)]
        self.assertEqual([b"", b"1", b"2"], [event.prev_kv.value for event in events])
        self.assertEqual([False, True, True], [event.HasField("prev_kv") for event in events])

    def test_events_are_encoded_once_for_all_watches(self) -> None:
        first, second = self.watch(b"a", None), self.watch(b"a", None)
        other = self.watch(b"a", b"b")
        self.store.put(b"a", b"")
        self.stack.settle()
        [one], [two], [three] = (self.receiver.batches[watch] for watch in (first, second, other))
        self.assertIs(one, two)
        self.assertIs(one.events[0], three.events[0])

    def test_store_records_no_changes_without_watches(self) -> None:
        watch = self.watch()
        self.assertEqual([], self.store.changes)
        self.watches.cancel(watch)
        self.assertIsNone(self.store.changes)
        self.assertEqual(0, self.watches.count)

    def test_cancelled_watch_receives_no_pending_events(self) -> None:
        watch, other = self.watch(), self.watch()
        self.store.put(b"a", b"")
        self.watches.cancel(watch)
        self.watches.cancel(watch)
        self.assertEqual([], self.received(watch))
        self.assertEqual([[("PUT", b"a", 2)]], self.received(other))

    def test_new_watch_skips_earlier_events_that_are_not_yet_published(self) -> None:
        early = self.watch()
        self.store.put(b"a", b"")
        late = self.watch()
        resumed = self.watch(start=2)
        self.assertFalse(late.synced)
        self.assertEqual([[("PUT", b"a", 2)]], self.received(early))
        self.assertEqual([], self.received(late))
        self.assertTrue(late.synced)
        self.assertEqual([[("PUT", b"a", 2)]], self.received(resumed))

    def test_watch_created_mid_transaction_receives_all_its_events(self) -> None:
        transaction = self.store.write()
        transaction.put(b"a", b"", 0)
        watch = self.watch()
        transaction.put(b"b", b"", 0)
        self.assertEqual([], self.received(watch))
        transaction.end()
        self.assertEqual([[("PUT", b"a", 2), ("PUT", b"b", 2)]], self.received(watch))


class HistoryTests(WatchCase):
    """Watches with a start revision."""

    def test_watch_from_past_revision_catches_up_then_follows(self) -> None:
        for _ in range(3):
            self.store.put(b"a", b"")
        watch = self.watch(start=3)
        self.assertFalse(watch.synced)
        self.assertEqual([[("PUT", b"a", 3), ("PUT", b"a", 4)]], self.received(watch))
        self.assertTrue(watch.synced)
        self.store.put(b"a", b"")
        self.assertEqual([("PUT", b"a", 5)], self.received(watch)[-1])

    def test_watch_from_future_revision_skips_events_before_it(self) -> None:
        watch = self.watch(start=4)
        self.stack.put(b"a")
        self.stack.put(b"a")
        self.assertEqual([], self.received(watch))
        self.stack.put(b"a")
        self.assertEqual([[("PUT", b"a", 4)]], self.received(watch))

    def test_cancelled_future_watch_leaves_no_state(self) -> None:
        self.watches.cancel(self.watch(start=1 << 60))
        self.assertEqual(0, len(self.watches._future_revision_watches))

    def test_catch_up_batch_has_at_most_a_thousand_revisions(self) -> None:
        """The limit is the same as etcd's."""
        for _ in range(1500):
            self.store.put(b"a", b"")
        watch = self.watch(start=1)
        self.assertEqual([1000, 500], [len(batch) for batch in self.received(watch)])

    def test_catch_up_batches_are_limited_in_bytes_but_never_split_a_revision(self) -> None:
        for _ in range(4):
            self.stack.put(b"a", b"b")
            self.store.put(b"c", bytes(200_000))
        watch = self.watch(start=1)
        batches = self.received(watch)
        self.assertGreater(len(batches), 2)
        revisions = [{revision for _, _, revision in batch} for batch in batches]
        self.assertEqual(8, sum(map(len, revisions)))

    def test_events_of_a_revision_read_over_several_time_slices_arrive_in_one_batch(self) -> None:
        keys = [b"%d" % number for number in range(2 * SLICE_KEYS + 1)]
        watch, one = self.watch(), self.watch(keys[-1], None)
        self.stack.put(*keys)
        self.store.put(b"a", b"")
        self.assertGreater(self.stack.settle(), 3)
        revisions = [[revision for _, _, revision in batch] for batch in self.receiver.received(watch)]
        self.assertEqual([[2] * len(keys) + [3]], revisions)
        self.assertEqual([[("PUT", keys[-1], 2)]], self.receiver.received(one))

    def test_watch_history_includes_committed_committing_and_still_buffered_revisions(self) -> None:
        self.stack.put(b"a")
        self.stack.flush()
        self.stack.put(b"b")
        self.stack.seal()
        self.stack.put(b"c")
        watch = self.watch(start=1)
        self.assertEqual([b"a", b"b", b"c"], [key for _, key, _ in self.received(watch)[0]])

    def test_historical_events_carry_prev_kv_unless_compacted(self) -> None:
        for value in (b"1", b"2", b"3"):
            self.store.put(b"a", value)
        self.stack.compact(3)
        watch = self.watch(start=3, options=Options(previous=True))
        self.stack.settle()
        [batch] = self.receiver.batches[watch]
        self.assertEqual([b"", b"2"], [event.prev_kv.value for event in parse_events(batch)])

    def test_start_below_compact_revision_is_reported_once(self) -> None:
        for _ in range(3):
            self.store.put(b"a", b"")
        self.stack.compact(3)
        below, at = self.watch(start=2), self.watch(start=3)
        self.assertEqual([3], self.received(below))
        self.assertEqual([[("PUT", b"a", 3), ("PUT", b"a", 4)]], self.received(at))
        self.store.put(b"a", b"")
        self.assertEqual([3], self.received(below))

    def test_revision_compacted_during_catch_up_is_not_delivered(self) -> None:
        self.stack.put(*[b"%d" % number for number in range(3 * SLICE_KEYS)])
        self.stack.put(b"a")
        watch = self.watch(start=2)
        work = self.watches.work()
        next(work)
        self.stack.compact(3)
        for _ in work:
            pass
        self.assertEqual([3], self.receiver.received(watch))


class SlowTests(WatchCase):
    """Receivers that cannot accept more events."""

    def test_slow_watch_catches_up_without_gaps_when_resumed(self) -> None:
        self.receiver.capacity = 1
        watch = self.watch()
        for _ in range(4):
            self.store.put(b"a", b"")
            self.stack.settle()
        self.assertEqual([[("PUT", b"a", 2)]], self.received(watch))
        self.assertEqual(1, self.watches.lagging_watch_count)
        self.receiver.capacity = None
        self.watches.resume(self.receiver)
        self.assertEqual([2, 3, 4, 5], self.revisions(watch))
        self.assertEqual(0, self.watches.lagging_watch_count)

    def test_slow_receiver_does_not_delay_other_receivers(self) -> None:
        self.receiver.capacity = 0
        self.watch()
        fast_receiver = Receiver()
        other = self.watches.watch(b"a", None, fast_receiver)
        for count in range(1, 100):
            self.store.put(b"a", b"")
            self.watches.publish()
            self.assertEqual(count, len(fast_receiver.batches[other]))
        self.assertEqual(0, self.stack.settle())

    def test_each_watch_gets_an_event_once_if_their_shared_receiver_fills_up_midway(self) -> None:
        self.receiver.capacity = 2
        watches = [self.watch() for _ in range(4)]
        self.store.put(b"a", b"")
        self.stack.settle()
        self.receiver.capacity = None
        self.watches.resume(self.receiver)
        self.assertEqual([[[("PUT", b"a", 2)]]] * 4, [self.received(watch) for watch in watches])

    def test_slow_watch_overtaken_by_compaction_gets_only_the_compaction_notice(self) -> None:
        self.receiver.capacity = 0
        watch = self.watch()
        for _ in range(4):
            self.store.put(b"a", b"")
        self.stack.settle()
        self.stack.compact(4)
        self.receiver.capacity = None
        self.watches.resume(self.receiver)
        self.assertEqual([4], self.received(watch))
        self.assertEqual(0, self.watches.count)

    def test_cancelled_slow_watch_is_removed_from_the_slow_watch_table(self) -> None:
        self.receiver.capacity = 0
        watch = self.watch()
        self.store.put(b"a", b"")
        self.stack.settle()
        self.watches.cancel(watch)
        self.assertEqual({}, self.watches._slow_watches_by_receiver)

    def test_watch_events_beyond_the_limit_per_time_slice_are_delivered_later_in_order(self) -> None:
        self.patch(module, "EVENT_DELIVERIES_PER_SLICE", 2)
        watches = [self.watch() for _ in range(3)]
        for _ in range(3):
            self.store.put(b"a", b"")
        self.watches.publish()
        self.assertEqual(3, self.watches.delivered_event_count)
        self.assertTrue(self.stack.woken)
        self.assertEqual([2, 3, 4], self.revisions(watches[0]))

    def test_watch_backlog_over_the_revision_limit_is_reread_from_history(self) -> None:
        self.patch(module, "EVENT_DELIVERIES_PER_SLICE", 1)
        self.patch(module, "UNPUBLISHED_REVISIONS_MAX", 3)
        watch, future = self.watch(), self.watch(start=6)
        for _ in range(8):
            self.store.put(b"a", b"")
        self.assertEqual([[("PUT", b"a", revision) for revision in range(2, 10)]], self.received(watch))
        self.assertEqual([[("PUT", b"a", revision) for revision in range(6, 10)]], self.received(future))


class CallbackReceiver(Receiver):
    """A receiver that runs a callback on its first delivery."""

    def __init__(self, callback: object) -> None:
        super().__init__()
        self.callback = callback

    def changed(self, watches: Sequence[Watch], batch: Batch) -> Sequence[Watch]:
        callback, self.callback = self.callback, None
        if callable(callback):
            callback()
        return super().changed(watches, batch)


class CallbackTests(WatchCase):
    """A receiver may create and cancel watches during a delivery."""

    def test_watch_cancelled_during_a_delivery_receives_nothing(self) -> None:
        first = CallbackReceiver(lambda: self.watches.cancel(watch))
        self.watches.watch(b"a", None, first)
        watch = self.watch(b"a", None)
        self.store.put(b"a", b"")
        self.assertEqual([], self.received(watch))

    def test_watch_created_during_a_delivery_honors_its_start_revision(self) -> None:
        created: list[Watch] = []

        def watch() -> None:
            created.extend((self.watch(b"a", None, start=2), self.watch(b"a", None)))

        self.watches.watch(b"a", None, CallbackReceiver(watch))
        self.store.put(b"a", b"")
        self.store.put(b"a", b"")
        self.stack.settle()
        replaying, later = created
        self.assertEqual([("PUT", b"a", 2), ("PUT", b"a", 3)], self.receiver.events(replaying))
        self.assertEqual([], self.receiver.events(later))
        self.store.put(b"a", b"")
        self.stack.settle()
        self.assertEqual([("PUT", b"a", 4)], self.receiver.events(later))

    def test_replacing_the_only_watch_during_a_delivery_skips_pending_events(self) -> None:

        def replace_watch() -> None:
            self.watches.cancel(watch)
            created.append(self.watch())

        created: list[Watch] = []
        watch = self.watches.watch(b"a", None, CallbackReceiver(replace_watch))
        self.store.put(b"a", b"")
        self.store.put(b"a", b"")
        self.stack.settle()
        self.assertEqual([], self.receiver.events(created[0]))
        self.store.put(b"a", b"")
        self.stack.settle()
        self.assertEqual([("PUT", b"a", 4)], self.receiver.events(created[0]))

    def test_receiver_exception_cancels_only_its_own_watch(self) -> None:
        failures: list[None] = []
        self.watches._on_receiver_error = lambda: failures.append(None)
        bad = self.watches.watch(b"a", None, CallbackReceiver(lambda: 1 // 0))
        watch = self.watch(b"a", None)
        self.store.put(b"a", b"")
        self.assertEqual([[("PUT", b"a", 2)]], self.received(watch))
        self.assertEqual(([None], None), (failures, bad.place))
