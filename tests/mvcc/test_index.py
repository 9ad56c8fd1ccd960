"""The key index, which maps a key and a revision to a record."""

import sys
from random import Random
from types import FrameType
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd.errors import BackendError
from twistedetcd.mvcc import index as index_module
from twistedetcd.mvcc import index_loader
from twistedetcd.mvcc.index import KeyIndex
from twistedetcd.mvcc.index_loader import IndexLoader
from twistedetcd.mvcc.revision import TOMBSTONE_MARK, main_revision_of, record, record_key, tombstones
from twistedetcd.util.varint import varint


def put(index: KeyIndex, key: bytes, main: int, sub: int = 0) -> tuple[bytes, int]:
    return index.put(key, record_key(main, sub), varint(main))


def delete(index: KeyIndex, key: bytes, at: bytes) -> bool:
    return index.delete([key], [at + TOMBSTONE_MARK]) == [key]


def compact(index: KeyIndex, main: int, batch: int = 100) -> list[bytes]:
    """Compact the index and return the removed record keys."""
    return [key for slice_ in index.compact(main, batch) for key in slice_]


class HistoryMemoryTests(SynchronousTestCase):
    def test_the_count_equals_that_of_a_restored_index_and_compaction_returns_all_of_it(self) -> None:
        random, index, records = Random(1), KeyIndex(), {}
        for main in range(2, 400):
            key = b"k" * random.randrange(1, 20)
            if random.random() < 0.3 and delete(index, key, record_key(main, 0)):
                records[record_key(main, 0) + TOMBSTONE_MARK] = b"\n" + varint(len(key)) + key
            else:
                created, version = put(index, key, main)
                records[record_key(main, 0)] = record(key, created, varint(main), version, b"", 0)
        for dropped in compact(index, 200, batch=7):
            del records[dropped]
        restored = KeyIndex()
        IndexLoader(restored).load(records.items())
        self.assertGreater(index.history_bytes, 0)
        self.assertEqual(index.history_bytes, restored.history_bytes)
        compact(index, 400)
        self.assertEqual(index.history_bytes, 0)


class CurrentRevisionTests(SynchronousTestCase):
    """Reads at the current revision."""

    def setUp(self) -> None:
        self.index = KeyIndex()
        for main, key in enumerate((b"c", b"a", b"\xff\xff", b"b", b"ba"), 2):
            put(self.index, key, main)

    def test_version_increments_on_put_and_restarts_after_delete(self) -> None:
        index = KeyIndex()
        self.assertEqual((varint(2), 1), put(index, b"k", 2))
        self.assertEqual((varint(2), 2), put(index, b"k", 3))
        self.assertTrue(delete(index, b"k", record_key(4, 0)))
        self.assertEqual((varint(300), 1), put(index, b"k", 300))
        self.assertEqual((varint(300), 2), put(index, b"k", 300, 1))

    def test_deleting_a_missing_key_returns_false(self) -> None:
        self.assertTrue(delete(self.index, b"a", record_key(9, 0)))
        self.assertFalse(delete(self.index, b"a", record_key(10, 0)))
        self.assertFalse(delete(self.index, b"nothing", record_key(10, 0)))
        self.assertIsNone(self.index.get(b"a"))

    def test_index_returns_revisions_and_version_or_zero_for_deleted_key(self) -> None:
        for created in (1, 127, 128, 300, 2**14, 2**28 + 5, 2**62):
            index = KeyIndex()
            put(index, b"k", created)
            put(index, b"k", created + 7)
            expected = {"create_revision": created, "mod_revision": created + 7, "version": 2}
            self.assertEqual(expected, {name: index.number(b"k", name) for name in expected})
            delete(index, b"k", record_key(created + 8, 0))
            self.assertEqual([0, 0, 0], [index.number(b"k", name) for name in expected])

    def test_put_after_a_cached_index_lookup_gives_the_right_create_revision_and_version(self) -> None:
        index = KeyIndex()
        self.assertEqual(0, index.number(b"k", "version"))
        self.assertEqual((varint(2), 1), put(index, b"k", 2))
        self.assertEqual(1, index.number(b"k", "version"))
        self.assertEqual((varint(3), 1), put(index, b"other", 3))
        self.assertEqual((varint(2), 2), put(index, b"k", 4))
        self.assertEqual((varint(2), 3), put(index, b"k", 5))
        self.assertEqual(3, index.number(b"k", "version"))
        delete(index, b"k", record_key(6, 0))
        self.assertEqual((varint(7), 1), put(index, b"k", 7))

    def test_index_listing_count_and_range_match_a_sorted_list_for_all_bounds(self) -> None:
        names = [b"a", b"b", b"ba", b"c", b"\xff\xff"]
        bounds = [b"\0", b"a", b"b", b"b\0", b"ba", b"c", b"d", b"\xff", b"\xff\xff", b"\xff\xff\0"]
        for start in bounds:
            for end in [b"", *bounds]:
                expected = [name for name in names if start <= name and (not end or name < end)]
                self.assertEqual(expected, self.index.keys(start, end, 9), (start, end))
                self.assertEqual(expected[:2], self.index.keys(start, end, 2))
                self.assertEqual(expected[:2], self.index.keys_including_deleted(start, end, 2))
                self.assertEqual(len(expected), self.index.count(start, end))
                records = [self.index.get(name) for name in expected]
                self.assertEqual(records, self.index.range(start, end))
                self.assertEqual(records[:2], self.index.range(start, end, 2))
                found = [
                    self.index.key_at_position(start, end, position) for position in range(len(expected))
                ]
                self.assertEqual(expected, found)
                self.assertEqual((records[:2], len(records)), self.index.range_at_revision(start, end, 6, 2))

    def test_listing_keys_including_deleted_ones_returns_each_key_once(self) -> None:
        index = KeyIndex()
        for main, name in enumerate((b"a", b"b", b"c", b"d"), 2):
            put(index, name, main)
        put(index, b"c", 6)
        delete(index, b"a", record_key(7, 0))
        delete(index, b"d", record_key(8, 0))
        self.assertEqual([b"a", b"b", b"c", b"d"], index.keys_including_deleted(b"", b"", 9))
        self.assertEqual([b"b", b"c"], index.keys_including_deleted(b"a\0", b"", 2))


class HistoryTests(SynchronousTestCase):
    """One key: put 1, put 2, delete 3, put 4, delete 5."""

    def setUp(self) -> None:
        self.index = KeyIndex()
        put(self.index, b"k", 1)
        put(self.index, b"k", 2)
        delete(self.index, b"k", record_key(3, 0))
        put(self.index, b"k", 4)
        delete(self.index, b"k", record_key(5, 0))
        self.all = [record_key(1, 0), record_key(2, 0), record_key(3, 0) + b"t"]
        self.all += [record_key(4, 0), record_key(5, 0) + b"t"]

    def visible_revisions(self) -> list[int]:
        """Return the mod revision that a read finds at revisions 0 to 6, or 0 if the key is absent."""
        found = [self.index.get_at_revision(b"k", main) for main in range(7)]
        return [main_revision_of(each) if each else 0 for each in found]

    def test_historical_read_finds_the_version_live_at_that_revision(self) -> None:
        self.assertEqual([0, 1, 2, 0, 4, 0, 0], self.visible_revisions())
        self.assertEqual(([], 0), self.index.range_at_revision(b"k", b"", 5))
        self.assertEqual(([record_key(2, 0)], 1), self.index.range_at_revision(b"a", b"z", 2))

    def check(self, main: int, kept: int) -> None:
        self.assertEqual(self.all[: len(self.all) - kept], compact(self.index, main))
        before = [0, 1, 2, 0, 4, 0, 0]
        self.assertEqual(before[main:], self.visible_revisions()[main:])
        self.assertEqual([], compact(self.index, main))

    def test_compaction_at_a_put_removes_earlier_versions(self) -> None:
        self.check(2, kept=4)

    def test_compaction_at_a_delete_keeps_its_tombstone(self) -> None:
        self.check(3, kept=3)

    def test_compaction_at_a_recreation_removes_the_previous_generation(self) -> None:
        self.check(4, kept=2)

    def test_compaction_at_the_final_delete_keeps_only_its_tombstone(self) -> None:
        self.check(5, kept=1)

    def test_compaction_after_the_final_delete_removes_the_key(self) -> None:
        self.check(6, kept=0)

    def test_compaction_slices_respect_the_batch_size(self) -> None:
        for batch in (1, 2, 3, 7):
            self.setUp()
            put(self.index, b"a", 6)
            put(self.index, b"a", 7)
            slices = list(self.index.compact(7, batch))
            self.assertTrue(all(len(slice_) <= batch for slice_ in slices))
            self.assertEqual([*self.all, record_key(6, 0)], [key for slice_ in slices for key in slice_])

    def test_writes_between_compaction_slices_are_preserved(self) -> None:
        put(self.index, b"k", 6)
        work = self.index.compact(6, 2)
        dropped = next(work)
        put(self.index, b"k", 7)
        delete(self.index, b"k", record_key(8, 0))
        dropped += [key for slice_ in work for key in slice_]
        self.assertEqual(self.all, dropped)
        self.assertEqual(record_key(6, 0), self.index.get_at_revision(b"k", 6))
        self.assertEqual(record_key(7, 0), self.index.get_at_revision(b"k", 7))
        self.assertIsNone(self.index.get_at_revision(b"k", 8))

    @extended
    def test_compaction_yields_even_when_nothing_is_removed(self) -> None:
        index = KeyIndex()
        for main in range(2):
            for number in range(12_000):
                put(index, b"%d" % number, 2 + main * 12_000 + number)
        slices = list(index.compact(2, 1000))
        self.assertGreater(len(slices), 2)
        self.assertEqual([], [key for slice_ in slices for key in slice_])

    def test_key_recreated_in_one_revision_survives_compaction(self) -> None:
        for later in (False, True):
            index = KeyIndex()
            put(index, b"k", 2)
            delete(index, b"k", record_key(3, 0))
            put(index, b"k", 3, 1)
            if later:
                put(index, b"k", 4)
            self.assertEqual([record_key(2, 0)], compact(index, 3))
            self.assertEqual(record_key(3, 1), index.get_at_revision(b"k", 3))
            self.assertEqual([record_key(3, 0) + b"t"], compact(index, 4)[:1])

    def test_restore_rebuilds_key_history_from_records(self) -> None:
        index = KeyIndex()
        loader = IndexLoader(index)
        for main, key in enumerate(self.all[2:], 3):
            stored = record(b"k", varint(4), varint(main), 1, b"v", 0) if main == 4 else b"\n\x01k"
            self.assertEqual(main, loader.load([(key, stored)]))
            self.assertEqual(main == 4, index.get(b"k") is not None)
        self.assertIsNone(loader.load([]))
        loader.load([(record_key(6, 0), record(b"j", varint(2), varint(6), 7, b"", 0))])
        self.assertEqual((varint(2), 8), put(index, b"j", 7))
        self.index = index
        self.assertEqual([0, 0, 0, 0, 4, 0, 0], self.visible_revisions())
        self.assertEqual([*self.all[2:], record_key(6, 0)], sorted(compact(index, 7)))


@extended
class RecentRevisionTests(SynchronousTestCase):
    """Pages and counts at recent revisions."""

    def check_page(self, index: KeyIndex, start: bytes, end: bytes, main: int) -> bool:
        """Check the records and the continuation key of a page; return whether the fast path applied."""
        page = index.range_page_at_revision(start, end, main, 3)
        if page is not None:
            existed = [
                name
                for name in index.keys_including_deleted(start, end, 100)
                if index.get_at_revision(name, main) is not None
            ]
            self.assertEqual([index.get_at_revision(name, main) for name in existed[:3]], page[0])
            others = [name for name in existed if page[1] is not None and name >= page[1]]
            self.assertEqual(existed[3:], others)
        return page is not None

    def test_range_pages_and_counts_at_recent_revisions_match_per_key_lookups(self) -> None:
        self.patch(index_module, "KEY_COUNT_DELTAS_MAX", 50)
        self.patch(index_module, "PAGE_REWIND_CHANGES_MAX", 30)
        random = Random(5)
        names = [b"%02d" % number for number in range(40)]
        index, records, counts_checked, pages = KeyIndex(), list[tuple[bytes, bytes]](), 0, 0
        for main in range(2, 400):
            if main == 200:
                index = KeyIndex()
                IndexLoader(index).load(records)
            for sub in range(random.choice((1, 1, 3))):
                key, at = random.choice(names), record_key(main, sub)
                if random.random() < 0.5:
                    created, version = index.put(key, at, varint(main))
                    records.append((at, record(key, created, varint(main), version, b"", 0)))
                elif delete(index, key, at):
                    records.append((at + TOMBSTONE_MARK, b"\x0a\x02" + key))
            start, end = random.choice(names), random.choice([*names, b""])
            for past in range(max(2, main - 60), main + 1):
                pages += self.check_page(index, start, end, past)
                found = index.count_at_revision(start, end, past)
                if found is not None:
                    counts_checked += 1
                    self.assertEqual(
                        index.range_at_revision(start, end, past)[1] if start < end or not end else 0, found
                    )
            self.assertIsNotNone(index.count_at_revision(start, end, main))
        self.assertGreater(counts_checked, 10_000)
        self.assertGreater(pages, 1000)


@extended
class OverwrittenKeyCacheTests(SynchronousTestCase):
    def test_index_matches_a_model_across_cache_clears_deletes_and_compactions(self) -> None:
        self.patch(index_module, "OVERWRITTEN_KEYS_CACHED_MAX", 4)
        random, index = Random(8), KeyIndex()
        live: dict[bytes, tuple[int, int, int]] = {}  # create revision, mod revision, version
        states, compacted = {}, 1
        for main in range(1, 1500):
            key = b"%d" % random.randrange(6)
            if random.random() < 0.3:
                self.assertEqual(live.get(key, (0, 0, 0))[2], index.number(key, "version"))
            if random.random() < 0.2:
                self.assertEqual(live.pop(key, None) is not None, delete(index, key, record_key(main, 0)))
            else:
                created, _, version = live.get(key, (main, 0, 0))
                live[key] = created, main, version + 1
                self.assertEqual((varint(created), version + 1), put(index, key, main))
            states[main] = [record_key(live[name][1], 0) for name in sorted(live)]
            if random.random() < 0.1:
                compacted = random.choice((main, random.randint(compacted, main)))
                compact(index, compacted)
            self.assertEqual(states[main], index.range(b"", b""))
            for past in range(compacted, main + 1):
                self.assertEqual(states[past], index.range_at_revision(b"", b"", past)[0])
            self.assertLessEqual(len(index._overwritten_keys), 4)


class RestoreTests(SynchronousTestCase):
    def test_restore_reads_revisions_version_and_lease_of_any_length(self) -> None:
        random = Random(3)
        records, expected = [], dict[bytes, tuple[int, int, int]]()
        for main in range(2, 3000):
            key = b"%d" % random.randrange(900) * random.choice((1, 1, 1, 40, 80))
            version = random.choice((1, 2, 127, 128, 1 << 40))
            created = main if version == 1 else random.randrange(1, main)
            value = bytes(random.choice((0, 1, 127, 128, 300, 16383, 16384)))
            lease = random.choice((0, 0, 0, 1, 1 << 62))
            stored = record(key, varint(created), varint(main), version, value, lease)
            records.append((record_key(main, 0), stored))
            expected[key] = created, version, lease
        loader = IndexLoader(index := KeyIndex())
        lease_of = loader.lease_by_key
        self.assertEqual(2999, loader.load(iter(records)))
        found = {
            key: (index.number(key, "create_revision"), index.number(key, "version"), lease_of.get(key, 0))
            for key in index.keys(b"\0", b"", len(records))
        }
        self.assertEqual(expected, found)

    def random_history(self, random: Random, first: int) -> list[tuple[bytes, bytes]]:
        """Return records whose fields have many lengths, of keys that may have been created before."""
        records, live = [], dict[bytes, tuple[int, int]]()
        for main in range(first, first + 150):
            key = random.choice((b"a", b"b", b"c", b"d", b"e" * 127, b"f" * 128))
            if random.random() < 0.15:
                live.pop(key, None)
                records.append((record_key(main, 0) + TOMBSTONE_MARK, *tombstones([key])))
                continue
            compacted = random.randrange(1, first), random.choice((1, 125, 16381, 1 << 62))
            created, version = live.get(key) or random.choice(((main, 0), compacted))
            live[key] = created, version + 1
            value = bytes(random.choice((0, 1, 127, 128, 16383, 16384)))
            lease = random.choice((0, 0, 0, 0, 7, -7))
            stored = record(key, varint(created), varint(main), version + 1, value, lease)
            records.append((record_key(main, 0), stored))
        return records

    def restored_state(self, records: list[tuple[bytes, bytes]], slice_size: int) -> Any:
        loader = IndexLoader(index := KeyIndex())
        lease_of = loader.lease_by_key
        try:
            for start in range(0, len(records) + slice_size, slice_size):
                loader.load(records[start : start + slice_size])
                if slice_size == 1:  # without the cache
                    list(loader.free_cache())
        except BackendError as error:
            return str(error)
        list(loader.free_cache())
        self.assertFalse(loader._cache)
        keys = {
            key: (index.record_keys_before(key, b"\xff", len(records)), put(index, key, 1 << 40))
            for key in index.keys_including_deleted(b"", b"", len(records))
        }
        return keys, lease_of, index.history_bytes

    @extended
    def test_restore_matches_the_general_path_and_rejects_the_same_wrong_sizes(self) -> None:
        random, rejected = Random(4), 0
        for number in range(120):
            records = self.random_history(random, random.choice((2, 16300, (1 << 28) - 70)))
            if number % 2:
                at, stored = records[position := random.randrange(len(records))]
                records[position] = at, random.choice((stored[:-1], stored + b"\0"))
            self.patch(index_loader, "_KEYS_FREED_PER_SLICE", random.choice((2, 100)))
            state = self.restored_state(records, random.randrange(1, 60))
            general = self.patch(index_loader, "REVISION_SEPARATOR_BYTE", -1)  # No record looks typical.
            self.assertEqual(self.restored_state(records, 1), state)
            general.restore()
            rejected += isinstance(state, str)
        self.assertEqual(60, rejected)

    def test_each_history_is_searched_for_once_however_many_keys_are_overwritten_in_turn(self) -> None:
        self.patch(index_module, "OVERWRITTEN_KEYS_CACHED_MAX", 1)
        index, searched = KeyIndex(), list[bytes]()
        loader, history_of = IndexLoader(index), index._history_of

        def search(key: bytes) -> bytearray:
            searched.append(key)
            return history_of(key)

        self.patch(index, "_history_of", search)
        for main, key in enumerate([b"a", b"b"] * 5 + [b"hot"] * 10, 2):
            created, version = index.number(key, "create_revision") or main, index.number(key, "version") + 1
            stored = record(key, varint(created), varint(main), version, b"", 0)
            loader.load([(record_key(main, 0), stored)])
        self.assertEqual([b"a", b"b", b"hot"], searched)

    def test_restore_rejects_malformed_record_key(self) -> None:
        stored = record(b"k", varint(2), varint(2), 1, b"v", 0)
        name = record_key(2, 0)
        for damaged in (b"", name[:-1], b"\xff" + name[1:], name[:8] + b"-" + name[9:], name + b"x"):
            self.assertRaises(BackendError, IndexLoader(KeyIndex()).load, [(name, stored), (damaged, stored)])


@extended
class CostTests(SynchronousTestCase):
    WRITES = 200_000

    def count_put_calls(self, index: KeyIndex, main: int) -> int:
        """Count the function calls of one put, including C functions."""
        calls = 0

        def count(frame: FrameType, event: str, arg: Any) -> None:
            nonlocal calls
            calls += event in ("call", "c_call")

        sys.setprofile(count)
        try:
            put(index, b"k", main)
        finally:
            sys.setprofile(None)
        return calls

    def test_put_cost_does_not_grow_with_key_history(self) -> None:
        index = KeyIndex()
        put(index, b"k", 1)
        put(index, b"k", 2)
        early = self.count_put_calls(index, 3)
        slots = index._history_by_key[b"k"]
        capacity, copied = slots.__alloc__(), 0
        for main in range(4, self.WRITES):
            index.put(b"k", record_key(main, 0), b"\x01")
            if slots.__alloc__() != capacity:
                capacity = slots.__alloc__()
                copied += len(slots)
        self.assertIs(slots, index._history_by_key[b"k"])
        self.assertEqual(early, self.count_put_calls(index, self.WRITES))
        self.assertLess(copied, 20 * len(slots))
        self.assertEqual(record_key(77_777, 0), index.get_at_revision(b"k", 77_777))
