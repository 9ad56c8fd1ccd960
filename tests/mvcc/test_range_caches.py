"""The cached counts of past ranges, and the cached queues of locks, agree with a model and save the scans."""

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.mvcc.stores import Stack
from tests.mvcc.test_scan import collect
from twistedetcd.mvcc import creation_order, index, past_counts, scan
from twistedetcd.mvcc.creation_order import CreationOrder, CreationOrderCache
from twistedetcd.mvcc.past_counts import CountedRange, PastCounts
from twistedetcd.mvcc.revision import user_key_of
from twistedetcd.schema import KEY

KEYS = [b"%02d" % number for number in range(16)]


class ModelledStore:
    """A store, and the create revision of each key at each revision."""

    def __init__(self, random):
        self.random = random
        self.stack = Stack()
        self.states = {1: {}}

    def write(self, check=lambda view, state: None):
        store = self.stack.store
        state, transaction = dict(self.states[store.revision]), store.write()
        for key in self.random.choices(KEYS, k=self.random.randint(1, 3)):
            if self.random.random() < 0.3:
                transaction.delete(key)
                state.pop(key, None)
            else:
                transaction.put(key, b"v", 0)
                state.setdefault(key, store.revision + 1)
            check(transaction, state)
        self.states[transaction.end()] = state

    def maintain(self):
        """Sometimes compact, or install the snapshot of another history with the same revisions."""
        store, choice = self.stack.store, self.random.randrange(25)
        if choice < 3 and store.revision - 8 > max(store.compact_revision, 1):
            self.stack.compact(store.revision - 8)
        elif choice == 3:
            other = ModelledStore(self.random)
            while other.stack.store.revision < store.revision:
                other.write()
            other.stack.restart()
            self.stack.flush()
            self.stack.backend.write({KEY: dict.fromkeys(self.stack.stored()) | other.stack.stored()})
            self.stack.write_buffer.replace_with(other.stack.write_buffer)
            store.replace_with(other.stack.store)
            self.states = other.states


def keys_in(state, key, end):
    return sorted(name for name in state if key <= name and (name < end or not end))


class PastCountTests(SynchronousTestCase):
    def setUp(self):
        self.patch(index, "KEY_COUNT_DELTAS_MAX", 2)
        self.patch(index, "PAGE_REWIND_CHANGES_MAX", 2)
        self.patch(scan, "SLICE_KEYS", 3)

    def test_pages_agree_with_a_model_across_compactions_and_snapshots(self):
        random = Random(1)
        model = ModelledStore(random)
        for _ in range(100):
            model.write()
            model.maintain()
            view = model.stack.store.read()
            revision = max(view.revision // 4 * 4 - 4, view.compact_revision, 1)
            for _ in range(8):
                key, end = random.choice([b"", *KEYS[::3]]), random.choice([b"", *KEYS[::3]])
                limit, descending = random.randrange(3), random.random() < 0.3
                records, count = collect(view.scan(key, end, revision, limit, descending=descending))
                expected = sorted(keys_in(model.states[revision], key, end), reverse=descending)
                self.assertEqual(len(expected), count)
                self.assertEqual(expected[:limit], list(map(user_key_of, records)))
            view.end()

    def test_later_pages_of_two_lists_in_either_order_scan_only_their_own_keys(self):
        store, page_keys = Stack().store, 2
        for number in range(110):
            store.put(b"%03d" % number, b"v")

        def cost(first, end, descending=False):
            chunks = store.read().scan(b"%03d" % first, b"%03d" % end, 101, page_keys, descending=descending)
            return sum(cost for _, _, cost in chunks)

        for done in range(0, 20, page_keys):
            costs = [cost(done, 100), cost(50 + done, 100), cost(0, 100 - done, descending=True)]
            if done:
                self.assertLessEqual(max(costs), 4 * page_keys)

    def test_small_range_does_not_scan_the_rest_of_a_large_range_that_was_counted(self):
        store = Stack().store
        for number in range(100):
            store.put(b"%03d" % number, b"v")
        revision = store.revision
        transaction = store.write()
        for number in range(5, 95):
            transaction.delete(b"%03d" % number)
        transaction.end()

        def cost(key, end):
            return sum(cost for _, _, cost in store.read().scan(key, end, revision, 0))

        self.assertGreaterEqual(cost(b"000", b"100"), 100)
        self.assertLess(cost(b"000", b"010"), 20)
        self.assertLess(cost(b"090", b"100"), 20)

    def test_counts_are_limited_in_number_and_size(self):
        counts, long_key = PastCounts(), bytes(past_counts.RANGE_NAME_BYTES_MAX + 1)
        counts.add(CountedRange(long_key, b"", revision=1, key_count=0))
        self.assertIsNone(counts.find_previous_page(long_key, b"", 1))
        for revision in range(past_counts.COUNTS_MAX + 1):
            counts.add(CountedRange(b"a", b"", revision, key_count=0))
        self.assertIsNone(counts.find_previous_page(b"a", b"", 0))
        self.assertIsNotNone(counts.find_previous_page(b"a", b"", 1))


class CreationOrderTests(SynchronousTestCase):
    def test_searches_agree_with_a_model_within_transactions_and_across_compactions_and_snapshots(self):
        self.patch(creation_order, "CACHED_RANGE_KEYS_MIN", 2)
        self.patch(index, "KEY_COUNT_DELTAS_MAX", 4)
        random = Random(1)
        model = ModelledStore(random)

        def check(view, state):
            key, end = random.choice([b"", KEYS[3]]), random.choice([b"", KEYS[12]])
            last, created_max = random.random() < 0.5, random.choice([0, 1, *state.values()])
            names = keys_in(state, key, end)
            candidates = [name for name in names if not created_max or state[name] <= created_max]
            expected = (max if last else min)(candidates, key=state.get, default=None)
            record, *counts = view.by_creation(key, end, last, created_max)
            self.assertEqual(expected, record and user_key_of(record))
            self.assertEqual([len(candidates), len(names)], counts)

        for _ in range(200):
            model.write(check)
            model.maintain()

    def test_waiter_that_joins_a_long_queue_scans_no_keys(self):
        store, scanned_sizes = Stack().store, []
        self.patch(
            index, "CreationOrder", lambda keys: scanned_sizes.append(len(keys)) or CreationOrder(keys)
        )
        for number in range(100):
            store.put(b"a%d" % number, b"")
            store.read().by_creation(b"a", b"b", False, 0)
        self.assertEqual(creation_order.CACHED_RANGE_KEYS_MIN, max(scanned_sizes))

    def test_cache_drops_its_oldest_queue_and_takes_none_with_a_long_name(self):
        self.patch(creation_order, "CACHED_KEYS_MAX", 100)
        cache, order = CreationOrderCache(), CreationOrder({b"%d" % number: 2 for number in range(50)})
        names = [b"a", b"b", b"c", bytes(creation_order.CACHED_RANGE_NAME_BYTES_MAX + 1)]
        for name in names:
            cache.add(name, b"", order)
        self.assertEqual([None, order, order, None], [cache.take(name, b"") for name in names])
