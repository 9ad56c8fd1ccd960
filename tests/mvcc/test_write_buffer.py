"""The write buffer, which overlays uncommitted writes on the backend."""

import gc
from typing import Any
from unittest.mock import Mock

from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from tests.properties import given, settings
from tests.tiers import extended
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import BackendError
from twistedetcd.interfaces import IWriteBuffer
from twistedetcd.mvcc import write_buffer as module
from twistedetcd.mvcc.revision import without_value, without_values
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.schema import KEY, META

BUCKET = b"bucket"
NAMES = [b"%d" % number for number in range(12)]
READ_BYTES = 1000
SLICE_BYTES = 4 * READ_BYTES
writes = st.lists(
    st.one_of(
        st.tuples(st.sampled_from(NAMES), st.one_of(st.none(), st.binary(max_size=3))),
        st.sampled_from(["seal", "commit"]),
    ),
    max_size=30,
)


class WriteBufferCase(SynchronousTestCase):
    """A write buffer over an in-memory backend."""

    def setUp(self) -> None:
        self.backend = MemoryBackend()
        self.write_buffer = WriteBuffer(self.backend)

    def stored(self) -> dict[bytes, bytes]:
        """Return the backend's contents of the test bucket."""
        return dict(self.backend.read().range(BUCKET, b"", None))

    def flush(self) -> None:
        batch = self.write_buffer.seal()
        assert batch is not None
        self.backend.write(batch)
        self.write_buffer.drop_committed_batch()

    def fill_layers(self) -> None:
        """Fill the backend, the sealed batch and the open batch; each overrides and deletes keys below it."""
        for name in (b"1", b"2", b"3", b"4", b"5"):
            self.write_buffer.put(BUCKET, name, b"engine")
        self.flush()
        for name in (b"2", b"2a", b"6"):
            self.write_buffer.put(BUCKET, name, b"sealed")
        self.write_buffer.delete(BUCKET, b"3")
        self.write_buffer.delete(BUCKET, b"5")
        assert self.write_buffer.seal() is not None
        for name in (b"0", b"3", b"9"):
            self.write_buffer.put(BUCKET, name, b"open")
        self.write_buffer.delete(BUCKET, b"4")
        self.write_buffer.delete(BUCKET, b"6")


LAYERS = {b"0": b"open", b"1": b"engine", b"2": b"sealed", b"2a": b"sealed", b"3": b"open", b"9": b"open"}


class OverlayTests(WriteBufferCase):
    """The open batch overrides the sealed batch, which overrides the backend."""

    def test_write_buffer_provides_ioverlay(self) -> None:
        verifyObject(IWriteBuffer, self.write_buffer)

    def test_write_buffer_reads_return_the_most_recent_put_or_delete_of_each_key(self) -> None:
        self.fill_layers()
        self.assertEqual(LAYERS, dict(self.write_buffer.range(BUCKET, b"", None)))
        for name in [*LAYERS, b"4", b"5", b"6", b"7"]:
            self.assertEqual(LAYERS.get(name), self.write_buffer.get(BUCKET, name))
        self.assertIsNone(self.write_buffer.get(b"other", b"1"))
        self.assertEqual([], list(self.write_buffer.range(b"other", b"", None)))

    def test_range_merges_layers_in_key_order_for_all_bounds(self) -> None:
        self.fill_layers()
        names = sorted([*LAYERS, b"", b"4", b"5", b"6", b"\xff"])
        for start in names:
            for end in [None, *names]:
                expected = [
                    (name, value)
                    for name, value in sorted(LAYERS.items())
                    if start <= name and (end is None or name < end)
                ]
                self.assertEqual(expected, list(self.write_buffer.range(BUCKET, start, end)), (start, end))

    @extended
    @settings(derandomize=True, database=None, max_examples=150)
    @given(steps=writes, start=st.sampled_from(NAMES), end=st.one_of(st.none(), st.sampled_from(NAMES)))
    def test_buffer_reads_like_a_dict_under_any_order_of_seals_and_commits(
        self, steps: list[Any], start: bytes, end: bytes | None
    ) -> None:
        backend = MemoryBackend()
        write_buffer, model, sealed = WriteBuffer(backend), dict[bytes, bytes](), None
        for step in steps:
            if step == "seal":
                sealed = sealed or write_buffer.seal()
            elif step == "commit":
                if sealed is not None:
                    backend.write(sealed)
                    write_buffer.drop_committed_batch()
                    sealed = None
            elif step[1] is None:
                write_buffer.delete(BUCKET, step[0])
                model.pop(step[0], None)
            else:
                write_buffer.put(BUCKET, *step)
                model[step[0]] = step[1]
            expected = sorted(
                item for item in model.items() if start <= item[0] and (not end or item[0] < end)
            )
            self.assertEqual(expected, list(write_buffer.range(BUCKET, start, end)))
            self.assertEqual(model.get(start), write_buffer.get(BUCKET, start))


class SealingTests(WriteBufferCase):
    """Sealing batches for the backend."""

    def test_sealed_batch_holds_earlier_writes_but_not_later_ones(self) -> None:
        self.write_buffer.put(BUCKET, b"a", b"1")
        self.write_buffer.delete(BUCKET, b"b")
        self.write_buffer.put(META, b"m", b"2")
        batch = self.write_buffer.seal()
        self.write_buffer.put(BUCKET, b"a", b"3")
        assert batch is not None
        filled = {name: dict(values) for name, values in batch.items() if values}
        self.assertEqual({BUCKET: {b"a": b"1", b"b": None}, META: {b"m": b"2"}}, filled)
        self.backend.write(batch)
        self.write_buffer.drop_committed_batch()
        self.assertEqual({b"a": b"1"}, self.stored())
        self.assertEqual(b"3", self.write_buffer.get(BUCKET, b"a"))
        self.flush()
        self.assertEqual({b"a": b"3"}, self.stored())

    def test_sealing_an_empty_buffer_returns_none(self) -> None:
        self.assertIsNone(self.write_buffer.seal())
        self.write_buffer.delete(BUCKET, b"not there")
        self.assertIsNotNone(self.write_buffer.seal())
        self.write_buffer.drop_committed_batch()
        self.assertIsNone(self.write_buffer.seal())

    def test_reads_are_the_same_before_and_after_a_committed_batch_leaves_the_buffer(self) -> None:
        self.write_buffer.put(BUCKET, b"a", b"1")
        self.write_buffer.put_record(b"r", b"1")
        batch = self.write_buffer.seal()
        assert batch is not None
        self.backend.write(batch)
        for _ in range(2):
            self.assertEqual(b"1", self.write_buffer.get(BUCKET, b"a"))
            self.assertIsNone(self.write_buffer.get(BUCKET, b"b"))
            self.assertEqual(b"1", self.write_buffer.record(b"r"))
            self.assertEqual([b"1"], self.write_buffer.records([b"r"]))
            self.write_buffer.drop_committed_batch()

    def test_write_buffer_counts_operations_and_bytes_and_resets_them_for_each_batch(self) -> None:
        self.write_buffer.put(BUCKET, b"key", b"value")
        self.write_buffer.delete(BUCKET, b"key")
        self.assertEqual((2, 11), (self.write_buffer.operations, self.write_buffer.bytes))
        self.write_buffer.put_record(b"r" * 17, b"12345")
        self.assertEqual(3, self.write_buffer.operations)
        self.assertGreaterEqual(self.write_buffer.bytes, 11 + 17 + 5)
        self.write_buffer.seal()
        self.assertEqual((0, 0), (self.write_buffer.operations, self.write_buffer.bytes))

    def test_write_buffer_is_full_when_its_open_batch_reaches_the_operation_or_byte_limit(self) -> None:
        self.write_buffer.operations_max = 3
        self.patch(module, "BUFFERED_BYTES_MAX", 1000)
        for name in (b"a", b"b", b"c"):
            self.assertFalse(self.write_buffer.is_full)
            self.write_buffer.put(BUCKET, name, b"")
        self.assertTrue(self.write_buffer.is_full)
        self.write_buffer.seal()
        self.assertFalse(self.write_buffer.is_full)
        self.write_buffer.put_record(b"r", b"v" * 1000)
        self.assertTrue(self.write_buffer.is_full)

    def test_reported_sizes_count_only_committed_data(self) -> None:
        self.write_buffer.put(BUCKET, b"a", b"v" * 100)
        self.assertEqual(0, self.write_buffer.size_bytes())
        self.flush()
        self.assertEqual(101, self.write_buffer.size_bytes())
        self.assertEqual(101, self.write_buffer.size_in_use_bytes())


class RecordTests(WriteBufferCase):
    """Reading records that the index refers to."""

    def test_buffered_committing_and_committed_records_are_read_in_the_requested_order(self) -> None:
        names = [b"engine", b"sealed", b"open"]
        self.write_buffer.put_record(b"engine", b"1")
        self.assertEqual([b"1"], self.write_buffer.records([b"engine"]))
        self.flush()
        self.assertEqual([b"1"], self.write_buffer.records([b"engine"]))
        self.write_buffer.put_record(b"sealed", b"2")
        self.write_buffer.seal()
        self.assertEqual([b"2", b"1"], self.write_buffer.records([b"sealed", b"engine"]))
        self.write_buffer.put_record(b"open", b"3")
        self.assertEqual([b"3", b"1", b"2"], self.write_buffer.records([b"open", b"engine", b"sealed"]))
        self.assertEqual([b"1", b"2", b"3"], [self.write_buffer.record(name) for name in names])
        self.assertEqual([], self.write_buffer.records([]))
        self.assertEqual(
            dict(zip(names, (b"1", b"2", b"3"), strict=True)), dict(self.write_buffer.range(KEY, b"", None))
        )

    def test_record_cache_is_bounded_and_drops_removed_records(self) -> None:
        names = [b"%d" % number for number in range(8)]
        for name in names:
            self.write_buffer.put_record(name, b"record " + name)
        self.backend.write(self.write_buffer.seal() or {})
        self.write_buffer.drop_committed_batch()
        self.patch(module, "RECORD_CACHE_BYTES_MAX", 5 * len(b"record 0"))
        for _ in range(2):
            self.assertEqual([b"record " + name for name in names], self.write_buffer.records(names))
            self.assertLessEqual(len(self.write_buffer._record_cache), 5)
        self.write_buffer.records(names[:4])
        self.patch(self.write_buffer, "_backend_view", None)
        self.assertEqual([b"record 0", b"record 3"], self.write_buffer.records([names[0], names[3]]))
        self.assertEqual(b"record 1", self.write_buffer.record(names[1]))
        self.write_buffer.remove_records([names[1]])
        self.assertNotIn(names[1], self.write_buffer._record_cache)
        self.assertEqual(
            len(self.write_buffer._record_cache) * len(b"record 0"), self.write_buffer._record_cache_bytes
        )

    def test_missing_record_raises_backend_error(self) -> None:
        """It means that the index and the backend disagree."""
        self.assertRaises(BackendError, self.write_buffer.record, b"r")
        self.assertRaises(BackendError, self.write_buffer.records, [b"r"])
        self.write_buffer.put_record(b"s", b"1")
        self.assertRaises(BackendError, self.write_buffer.records, [b"s", b"r"])


def record_key(number: int) -> bytes:
    """Return a key of record-key length that sorts by ``number``."""
    return b"%017d" % number


class ChunkTests(WriteBufferCase):
    """Buffered records are split into chunks, so that no dictionary grows large."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(module, "RECORDS_PER_CHUNK_MAX", 3)
        self.write_buffer = WriteBuffer(self.backend)

    def put(self, *numbers: int) -> None:
        for number in numbers:
            self.write_buffer.put_record(record_key(number), b"%d" % number)

    def remove(self, *numbers: int) -> None:
        for number in numbers:
            self.write_buffer.remove_records([record_key(number)])

    def model(self, *numbers: int) -> dict[bytes, bytes]:
        return {record_key(number): b"%d" % number for number in numbers}

    def check(self, *numbers: int) -> None:
        """Check that every read method finds exactly these records."""
        model = self.model(*numbers)
        self.assertEqual(list(model.items()), list(self.write_buffer.range(KEY, b"", None)))
        first, last = record_key(0), record_key(10**6)
        self.assertEqual((list(model.items()), True), self.write_buffer.history(first, last, 100, 1000))
        pinned = self.write_buffer.pin_records()
        self.assertEqual(list(model.items()), list(pinned.range(first, last)))
        pinned.close()
        self.assertEqual(list(model.values()), self.write_buffer.records(list(model)))
        for number in range(20):
            self.assertEqual(model.get(record_key(number)), self.write_buffer.get(KEY, record_key(number)))

    def test_write_buffer_splits_a_batch_into_chunks_with_a_bounded_record_count(self) -> None:
        self.put(*range(1, 12))
        batch = self.write_buffer.seal()
        assert batch is not None
        self.assertEqual(self.model(*range(1, 12)), dict(batch[KEY].items()))
        self.assertEqual(11, len(batch[KEY]))
        self.backend.write(batch)
        self.assertEqual([3, 3, 3, 2], list(map(len, self.write_buffer.drop_committed_batch())))

    def test_records_and_removals_are_visible_across_all_chunks_and_layers(self) -> None:
        self.put(*range(1, 6))
        self.flush()
        self.put(*range(6, 11))
        self.remove(2)
        batch = self.write_buffer.seal()
        assert batch is not None
        self.put(*range(11, 16))
        self.remove(3, 7, 12)  # in the backend, the sealed batch and the open batch
        remaining = (1, 4, 5, 6, 8, 9, 10, 11, 13, 14, 15)
        self.check(*remaining)
        self.backend.write(batch)
        self.check(*remaining)
        self.write_buffer.drop_committed_batch()
        self.check(*remaining)
        self.flush()
        self.check(*remaining)
        self.assertEqual(self.model(*remaining), dict(self.backend.read().range(KEY, b"", None)))

    def test_removed_record_appears_in_the_batch_only_as_a_deletion(self) -> None:
        self.put(*range(1, 6))
        self.remove(2, 5, 9)
        batch = self.write_buffer.seal()
        assert batch is not None
        expected: dict[bytes, bytes | None] = dict(self.model(1, 3, 4))
        expected.update(dict.fromkeys(map(record_key, (2, 5, 9))))
        self.assertEqual(sorted(expected), sorted(batch[KEY]))
        self.assertEqual(len(expected), len(batch[KEY]))
        self.assertEqual(expected, dict(batch[KEY].items()))
        self.assertEqual(expected, {key: batch[KEY][key] for key in expected})
        self.assertNotIn(record_key(6), batch[KEY])

    def test_history_stops_at_count_or_byte_limit_and_reports_completeness(self) -> None:
        self.put(*range(1, 6))
        self.flush()
        self.put(*range(6, 12))
        self.remove(4)
        everything = [1, 2, 3, *range(5, 12)]
        for start in range(13):
            for end in range(start, 13):
                expected = [number for number in everything if start <= number < end]
                for limit in (1, 2, 100):
                    found, complete = self.write_buffer.history(
                        record_key(start), record_key(end), limit, 1000
                    )
                    self.assertEqual(list(self.model(*expected).items())[:limit], found)
                    self.assertEqual(len(expected) <= limit, complete)
        found, complete = self.write_buffer.history(record_key(1), record_key(12), 100, 2)
        self.assertEqual((list(self.model(1, 2).items()), False), (found, complete))

    @extended
    def test_pinned_view_is_unaffected_by_later_writes_until_closed(self) -> None:
        self.put(*range(1, 6))
        self.flush()
        self.put(*range(6, 11))
        batch = self.write_buffer.seal()
        assert batch is not None
        self.put(11, 12)
        self.remove(1)
        pinned = self.write_buffer.pin_records()
        self.put(13, 14)
        self.remove(2, 6, 11)
        self.backend.write(batch)
        self.write_buffer.drop_committed_batch()
        self.flush()
        expected = list(self.model(*range(2, 13)).items())
        self.assertEqual(expected, list(pinned.range(b"", record_key(99))))
        self.assertEqual(expected[5:7], list(pinned.range(record_key(7), record_key(9))))
        gc.collect()  # frees unfinished iterators
        self.assertEqual(2, len(self.backend.open_views))
        pinned.close()
        self.assertEqual(1, len(self.backend.open_views))


class KeysOnlyTests(WriteBufferCase):
    """Reads that discard values, with limits that small records reach."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(module, "KEYS_ONLY_BYTES_PER_READ_MAX", READ_BYTES)
        self.patch(module, "SLICE_BYTES", SLICE_BYTES)
        self.strip = Mock(wraps=without_values)
        self.patch(module, "without_values", self.strip)

    def store(self, value_sizes: list[int], committed_count: int) -> list[bytes]:
        """Write one record of each size, and return their keys."""
        keys = [b"%04d" % number for number in range(len(value_sizes))]
        for count, (key, size) in enumerate(zip(keys, value_sizes, strict=True), 1):
            item = KeyValue(key=key, version=count, value=bytes(size), lease=-(size % 2))
            self.write_buffer.put_record(key, item.SerializeToString())
            if count == committed_count:
                self.flush()
        return keys

    def part_lengths(self) -> list[int]:
        return [len(call.args[0]) for call in self.strip.call_args_list]

    def test_large_value_elsewhere_does_not_split_a_read_of_small_records(self) -> None:
        keys = self.store([10] * 30 + [READ_BYTES], committed_count=31)
        list(self.write_buffer.records_in_chunks(keys[:-1], keys_only=True))
        self.assertEqual([30], self.part_lengths())

    def test_store_of_small_records_needs_no_single_lookups(self) -> None:
        keys = self.store([10] * 30, committed_count=30)
        self.patch(self.write_buffer, "record", lambda *_, **__: self.fail("a single lookup"))
        [chunk] = self.write_buffer.records_in_chunks(keys, keys_only=True)
        self.assertEqual(30, len(chunk))

    def test_large_values_are_held_one_at_a_time_and_read_one_slice_at_a_time(self) -> None:
        keys = self.store([READ_BYTES] * 10, committed_count=10)
        chunks = self.write_buffer.records_in_chunks(keys, keys_only=True)
        self.assertEqual(4, len(next(chunks)))
        self.assertEqual([1] * 4, self.part_lengths())
        self.assertEqual([4, 2], list(map(len, chunks)))

    @extended
    @settings(max_examples=60)
    @given(st.data(), st.sampled_from([10, 100, READ_BYTES, 2 * SLICE_BYTES]), st.booleans())
    def test_chunks_equal_single_reads_for_any_sizes(self, data: Any, size_max: int, keys_only: bool) -> None:
        super().setUp()
        sizes = data.draw(st.lists(st.integers(0, size_max), max_size=60))
        keys = self.store(sizes, committed_count=data.draw(st.integers(0, len(sizes))))
        chunks = list(self.write_buffer.records_in_chunks(keys, keys_only, cache=False))
        records = list(map(self.write_buffer.record, keys))
        expected = list(map(without_value, records)) if keys_only else records
        self.assertEqual(expected, [record for chunk in chunks for record in chunk])
