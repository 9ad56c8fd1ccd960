"""Prefetching requests the pages that a reader needs before it needs them, and few others."""

import os
import re
import struct
from itertools import count, islice
from random import Random

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from twistedetcd.backends import lmdb_prefetch
from twistedetcd.backends.checksummed import ChecksummedBackend
from twistedetcd.backends.lmdb import LMDBBackend
from twistedetcd.backends.lmdb_prefetch import BATCHES_AHEAD, COLD_SECONDS, END_OF_KEYS, KeyRange
from twistedetcd.schema import KEY

BATCH_BYTES = 64 * 1024
LEAF_PAGE, OVERFLOW_PAGE = 2, 4
RECORDS = 2000
UNPREFETCHED_BYTES = 150_000  # what a scan reads before it prefetches


def key_of(number):
    return b"%0100d" % number  # long, for a deep tree


def value_of(number, size):
    return (b"<value %05d>" % number).ljust(size, b".")


class LargeValueTests(SynchronousTestCase):
    """The records were written in random order, so file order is not key order."""

    value_sizes = (9000,)

    def setUp(self):
        if not hasattr(os, "posix_fadvise"):
            raise SkipTest("this system cannot prefetch")
        self.directory = self.mktemp()
        os.makedirs(self.directory)
        self.backend = LMDBBackend(self.directory, map_bytes=1 << 28)
        self.addCleanup(self.backend.close)
        random = Random(1)
        self.records = {key_of(n): value_of(n, random.choice(self.value_sizes)) for n in range(RECORDS)}
        shuffled = random.sample(list(self.records.items()), RECORDS)
        for first in range(0, RECORDS, 500):
            self.backend.write({KEY: dict(shuffled[first : first + 500])})
        self.view = self.backend.read()
        self.addCleanup(self.view.close)
        self.requested = set()  # the numbers of the records whose values were requested
        self.requested_bytes = 0
        self.page_bytes = self.backend.environment.stat()["psize"]
        self.patch(os, "posix_fadvise", self.record_request)
        self.patch(lmdb_prefetch, "BATCH_BYTES_MAX", BATCH_BYTES)
        self.patch(lmdb_prefetch, "_GAP_PAGES_MAX", 0)
        self.patch(lmdb_prefetch, "_count_disk_reads", count(1 << 60).__next__)

    def record_request(self, descriptor, offset, length, advice):
        self.requested_bytes += length
        for position in range(offset, offset + length, self.page_bytes):
            page = os.pread(descriptor, self.page_bytes, position)
            # The unused part of a page holds stale values.
            flags, used_from = struct.unpack_from("<10xH2xH", page)
            used = {LEAF_PAGE: page[used_from:], OVERFLOW_PAGE: page[:32]}.get(flags, b"")
            self.requested.update(map(int, re.findall(rb"<value (\d+)>", used)))

    def test_scan_requests_each_value_before_reading_it(self):
        late_bytes = 0
        for key, value in self.view.range(KEY, b"", None):
            self.assertEqual(self.records.pop(key), value)
            late_bytes += 0 if int(key) in self.requested else len(value)
        self.assertEqual({}, self.records)
        self.assertLess(late_bytes, UNPREFETCHED_BYTES)

    def test_scan_requests_only_a_bounded_distance_ahead(self):
        sizes = list(map(len, self.records.values()))
        for key, _ in self.view.range(KEY, key_of(1000), None):
            ahead = sum(map(sizes.__getitem__, filter(int(key).__lt__, self.requested)))
            self.assertLess(ahead, 3 * (BATCHES_AHEAD + 2) * BATCH_BYTES)
        self.assertGreater(min(self.requested), 990)

    def test_scan_requests_nothing_far_beyond_its_end(self):
        self.assertEqual(1000, sum(1 for _ in self.view.range(KEY, b"", key_of(1000))))
        self.assertIn(max(self.requested), range(999, 1030))

    def test_lookups_and_short_scans_request_nothing(self):
        self.view.get(KEY, key_of(7))
        self.view.get_many(KEY, list(self.records)[:100])
        list(islice(self.view.range(KEY, key_of(500), None), 10))
        self.assertEqual(0, self.requested_bytes)

    def test_prefetching_stops_when_the_disk_is_no_longer_read(self):
        self.patch(lmdb_prefetch, "_count_disk_reads", lambda: -1)
        self.patch(lmdb_prefetch, "monotonic", lambda: 0)
        scan = self.view.range(KEY, b"", None)
        list(islice(scan, 500))
        requested_bytes = self.requested_bytes
        self.assertGreater(requested_bytes, 0)
        self.patch(lmdb_prefetch, "monotonic", lambda: COLD_SECONDS)
        list(scan)
        self.assertEqual(requested_bytes, self.requested_bytes)

    def test_dense_sparse_and_clustered_keys_request_the_same_pages_as_a_search_for_each(self):
        def request(keys):
            self.requested, self.requested_bytes = set(), 0
            list(self.view.prefetching(KEY, keys))
            return self.requested, self.requested_bytes

        random = Random(3)
        for share, run in ((0.02, 1), (0.2, 1), (0.9, 1), (0.2, 20)):
            starts = [start for start in range(0, RECORDS + 100, run) if random.random() < share]
            keys = [key_of(start + offset) for start in starts for offset in range(run)]
            general = self.patch(
                lmdb_prefetch._Page, "find_nodes", lambda page, keys: sorted(set(map(page.find_node, keys)))
            )
            expected = request(keys)
            general.restore()
            self.assertEqual(expected, request(keys))

    def test_listed_keys_are_requested_before_they_are_yielded(self):
        keys = Random(2).sample(list(self.records), 50)
        yielded = []
        for key in self.view.prefetching(KEY, keys):
            self.assertIn(int(key), self.requested)
            yielded.append(key)
        self.assertCountEqual(keys, yielded)
        self.assertLess(len(self.requested), RECORDS // 4)

    def test_missing_keys_and_buckets_are_yielded_too(self):
        keys = [key_of(number) + b"x" for number in range(RECORDS - 20, RECORDS + 20)]
        for bucket in (KEY, b"missing"):
            self.assertEqual(keys, list(self.view.prefetching(bucket, keys)))

    def test_compaction_prefetches_the_records_that_it_deletes(self):
        checksummed = ChecksummedBackend(self.backend, self.directory)
        checksummed.verify()
        self.requested.clear()
        numbers = range(0, RECORDS, 30)
        checksummed.write({KEY: dict.fromkeys(map(key_of, numbers))})
        self.assertLessEqual(set(numbers), self.requested)
        checksummed.verify()

    def test_scan_is_unaffected_by_garbage_or_errors_in_the_pages_that_are_parsed(self):
        random, pread = Random(3), os.pread

        def damaged(descriptor, length, offset):
            page = bytearray(pread(descriptor, length, offset))
            for _ in range(random.choice((0, 1, 10)) if page else 0):
                struct.pack_into("<H", page, random.randrange(length - 1), random.randrange(1 << 16))
            if random.random() < 0.02:
                raise OSError("the disk is broken")
            return bytes(page)

        self.patch(os, "pread", damaged)
        self.patch(os, "posix_fadvise", lambda *_: None)
        for _ in range(5):
            self.assertEqual(list(self.records.items()), list(self.view.range(KEY, b"", None)))
            self.assertEqual(RECORDS, len(list(self.view.prefetching(KEY, self.records))))

    def test_walk_ends_although_the_pages_form_a_cycle(self):
        root, children, reads = 5, 100, count()
        node_offset = 16 + 2 * children
        branch = struct.pack(
            f"<Q2xHH2x{children}HIHH", root, 1, node_offset, *[node_offset] * children, root, 0, 0
        )

        def read_branch(descriptor, length, offset):
            self.assertLess(next(reads), 10_000)
            return branch.ljust(length, b"\0")

        self.patch(os, "pread", read_branch)
        self.patch(os, "posix_fadvise", lambda *_: None)
        tree = struct.pack("<6xH8xQQ8xQ", 6, 1, 1, root)  # The walk looks for leaves below five branches.
        walk = self.backend.prefetcher.walk(tree, KeyRange(b"", END_OF_KEYS))
        walk.advance(b"key")
        self.assertGreater(next(reads), 0)

    def test_scan_works_on_a_system_that_cannot_prefetch(self):
        del os.posix_fadvise  # restored with the patch
        self.assertEqual(self.records, dict(self.view.range(KEY, b"", None)))


class SmallValueTests(LargeValueTests):
    value_sizes = (900,)


class MixedValueTests(LargeValueTests):
    value_sizes = (100, 900, 900, 20_000)
