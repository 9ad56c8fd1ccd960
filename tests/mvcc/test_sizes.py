"""The estimate of live and history bytes, compared with what compactions delete."""

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.mvcc.store import Store
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.schema import KEY
from twistedetcd.util.work import run_to_completion


class RecordSizeTests(SynchronousTestCase):
    def setUp(self):
        self.backend = MemoryBackend()
        self.write_buffer = WriteBuffer(self.backend)
        self.store = Store(self.write_buffer)

    def stored_bytes(self):
        if batch := self.write_buffer.seal():
            self.backend.write(batch)
            self.write_buffer.drop_committed_batch()
        return sum(len(key) + len(record) for key, record in self.write_buffer.range(KEY, b"", None))

    def change_keys(self, random, count):
        for _ in range(count):
            transaction = self.store.write()
            for key in random.sample((b"a", b"b", b"c", b"d", b"e"), random.randint(1, 2)):
                if random.random() < 0.3:
                    transaction.delete(key)
                else:
                    transaction.put(key, bytes(random.choice((0, 10, 5000))), 0)
            transaction.end()

    def assert_predicts_compactions(self, revisions, error_share):
        total = self.stored_bytes()
        sizes = run_to_completion(self.store.measure_records())
        self.assertApproximates(sizes.live_bytes + sizes.history_bytes, total, error_share * total)
        for revision in revisions:
            run_to_completion(self.store.compact(revision))
            freed = total - self.stored_bytes()
            self.assertApproximates(sizes.bytes_freed_at(revision), freed, error_share * total)
            if sizes.bytes_freed_at(revision):
                self.assertLessEqual(sizes.revision_that_frees(sizes.bytes_freed_at(revision)), revision)

    @extended
    def test_a_small_store_is_measured_exactly(self):
        for seed in range(20):
            self.setUp()
            self.change_keys(Random(seed), 100)
            self.assert_predicts_compactions(range(2, self.store.revision + 1), 0)

    @extended
    def test_equally_long_histories_do_not_bias_the_sample(self):
        for _ in range(5):
            for number in range(6000):
                self.store.put(b"%d" % number, bytes(100))
        self.assert_predicts_compactions(range(3000, 30_000, 6000), 0.02)

    @extended
    def test_a_few_large_values_are_found_among_many_small_ones(self):
        for number in range(20_000):
            self.store.put(b"small/%d" % (number % 5000), b"")
            if number % 200 == 0:
                self.store.put(b"tall", bytes(50_000))
        self.assert_predicts_compactions((10_000, 20_000), 0.05)

    def test_the_store_may_change_between_slices(self):
        random = Random(1)
        for number in range(3000):
            self.store.put(b"%d" % (number % 1200), b"")
        slice_count = 0
        for _ in self.store.measure_records():
            slice_count += 1
            self.change_keys(random, 20)
            if slice_count > 2:
                run_to_completion(self.store.compact(self.store.revision - 5))
                self.stored_bytes()
        self.assertGreater(slice_count, 3)

    def test_a_store_without_history_has_nothing_to_free(self):
        self.store.put(b"a", b"b")
        sizes = run_to_completion(self.store.measure_records())
        self.assertEqual((sizes.history_bytes, sizes.revision_that_frees(1)), (0, 0))
