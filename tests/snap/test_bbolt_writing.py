"""Writing database snapshots in bbolt's format, incrementally and from any backend."""

import os
from itertools import islice

from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.properties import given, settings
from tests.snap.bboltfile import (
    INDEX,
    INDEX_META,
    SMALL_CONTENT,
    Content,
    PageLayout,
    backend_of,
    read,
    snapshot_of,
)
from tests.tiers import extended
from twistedetcd.backends.lmdb import LMDBFactory
from twistedetcd.schema import (
    CONF_STATE,
    CONSISTENT_INDEX,
    INSTALLING_SNAPSHOT_INDEX,
    META,
    RECORD_CHECKSUM,
    SNAPSHOT_BUCKETS,
)
from twistedetcd.snap.bbolt.packing import LEAF_BYTES
from twistedetcd.snap.bbolt.pages import PAGE_BYTES, MetaPage, encode_meta
from twistedetcd.snap.bbolt.writing import (
    BYTES_PER_WORK_SLICE,
    OUTPUT_CHUNK_BYTES,
    RECORDS_PER_WORK_SLICE,
    prepare_db_snapshot,
)
from twistedetcd.util.work import run_to_completion

SETTINGS = settings(derandomize=True, database=None, max_examples=60)
KEYS = st.binary(min_size=1, max_size=500).filter(
    lambda key: key not in (INSTALLING_SNAPSHOT_INDEX, RECORD_CHECKSUM)
)
VALUES = st.one_of(
    st.binary(max_size=300),
    st.integers(0, 20_000).map(bytes),
)
CONTENTS = st.dictionaries(st.sampled_from(SNAPSHOT_BUCKETS), st.dictionaries(KEYS, VALUES, max_size=60))


def with_required_buckets(content: Content) -> dict[bytes, dict[bytes, bytes]]:
    """Return the content with etcd's required buckets added."""
    return {name: dict(content.get(name, {})) for name in sorted({*SNAPSHOT_BUCKETS, *content})}


class EncodingTests(SynchronousTestCase):
    """The output matches known bytes."""

    def test_meta_page_matches_one_written_by_etcd(self) -> None:
        """The expected bytes are from etcd 3.6.14."""
        expected = (
            "00000000000000000400000000000000edda0ced0200000000100000000000004f0a000000000000"
            "0000000000000000ffffffffffffffff100e0000000000005f000000000000008f14e2b08b386be6"
        )
        self.assertEqual(
            bytes.fromhex(expected).ljust(4096, b"\0"), encode_meta(0, MetaPage(4096, 2639, 3600, 95))
        )

    def test_small_bucket_is_stored_inline_as_etcd_does(self) -> None:
        header = bytes(16) + bytes.fromhex("00000000000000000200010000000000")
        element = bytes.fromhex("00000000100000000e00000005000000")
        self.assertIn(b"cluster" + header + element + b"clusterVersion3.6.0key", snapshot_of(SMALL_CONTENT))

    def test_empty_store_has_all_buckets_in_three_pages(self) -> None:
        data = snapshot_of({})
        self.assertEqual(3 * 4096, len(data))
        self.assertEqual(with_required_buckets({}), read(data))
        self.assertEqual(sorted(SNAPSHOT_BUCKETS), list(read(data)))
        PageLayout(data)

    def test_meta_pages_differ_only_in_transaction_id(self) -> None:
        data = snapshot_of(SMALL_CONTENT)
        first, second = data[16:80], data[4112:4176]
        self.assertEqual(first[:48], second[:48])
        self.assertEqual((2, 1), (first[48], second[48]))


class TreeTests(SynchronousTestCase):
    """bbolt can read and modify the written trees."""

    def check(self, content: Content) -> PageLayout:
        """Assert that the content round-trips and that every page is valid for bbolt."""
        data = snapshot_of(content)
        self.assertEqual(with_required_buckets(content), read(data))
        return PageLayout(data)

    @extended
    def test_every_branch_has_two_children_for_any_number_of_leaves(self) -> None:
        branches = 0
        for leaves in (*range(2, 70), 7 * 7 * 7 - 1, 7 * 7 * 7, 7 * 7 * 7 + 1, 7 * 7 * 7 + 7):
            keys = [b"%0500d" % number for number in range(leaves)]
            layout = self.check({b"key": dict.fromkeys(keys, b"x" * 4000), META: INDEX_META})
            self.assertLessEqual(max(layout.branches), 8)
            branches = max(branches, len(layout.branches))
        self.assertGreater(branches, 50)

    def test_large_values_round_trip_through_overflow_pages(self) -> None:
        sizes = (0, 4047, 4048, 4049, 8143, 8144, 1024 * 1024, 3 * 1024 * 1024)
        self.check({b"key": {b"%016d" % size: b"v" * size for size in sizes}})

    def test_bucket_is_inline_up_to_a_quarter_of_a_page(self) -> None:
        value_bytes_max = 1024 - 16 - 16 - 1
        self.assertEqual(3 * 4096, len(snapshot_of({b"auth": {b"k": bytes(value_bytes_max)}})))
        self.assertEqual(4 * 4096, len(snapshot_of({b"auth": {b"k": bytes(value_bytes_max + 1)}})))
        for size in (value_bytes_max, value_bytes_max + 1):
            self.check({b"auth": {b"k": bytes(size)}})

    def test_root_bucket_may_span_several_pages(self) -> None:
        content = {name: {b"k": bytes(900)} for name in SNAPSHOT_BUCKETS}
        self.assertEqual([3], self.check(content).branches)

    @extended
    def test_records_share_leaves_of_several_pages_with_little_padding(self) -> None:
        for size in (100, 1100, 2100, 4200, 8200):
            content = {b"key": {b"%017d" % number: bytes(size) for number in range(1_000_000 // size)}}
            data = snapshot_of(content, LEAF_BYTES)
            self.assertEqual(with_required_buckets(content), read(data))
            PageLayout(data)
            self.assertLess(len(data), 1.25 * len(content[b"key"]) * (16 + 17 + size))

    @extended
    @given(CONTENTS, st.sampled_from((PAGE_BYTES, LEAF_BYTES)))
    @SETTINGS
    def test_arbitrary_content_round_trips_in_key_order(self, content: Content, leaf_bytes: int) -> None:
        if META in content:
            content = content | {META: content[META] | INDEX_META}  # the reader validates this key
        data = snapshot_of(content, leaf_bytes)
        found = read(data)
        self.assertEqual(with_required_buckets(content), found)
        for pairs in found.values():
            self.assertEqual(sorted(pairs), list(pairs))
        PageLayout(data)

    def test_bucket_unknown_to_etcd_is_included(self) -> None:
        self.check({b"another": {b"k": b"v"}, b"zzz": {b"k": b"v"}, **SMALL_CONTENT})


class SourceTests(SynchronousTestCase):
    """The read transaction that a snapshot is written from."""

    def test_snapshot_bytes_do_not_depend_on_backend_or_write_order(self) -> None:
        directory = self.mktemp()
        os.makedirs(directory)
        backend = LMDBFactory().open(directory)
        self.addCleanup(backend.close)
        for bucket, pairs in reversed(SMALL_CONTENT.items()):
            backend.write({bucket: dict(reversed(pairs.items()))})
        backend.write({b"lease": {b"x": b"y"}})
        backend.write({b"lease": {b"x": None}})
        view = backend.read()
        self.addCleanup(view.close)
        self.assertEqual(
            snapshot_of(SMALL_CONTENT, LEAF_BYTES),
            b"".join(run_to_completion(prepare_db_snapshot(view)).chunks()),
        )

    def test_concurrent_writes_do_not_affect_the_snapshot(self) -> None:
        backend = backend_of(SMALL_CONTENT)
        db_snapshot = run_to_completion(prepare_db_snapshot(backend.read()))
        chunks = db_snapshot.chunks(4096)
        begin = list(islice(chunks, 3))
        backend.write({b"key": {**dict.fromkeys(SMALL_CONTENT[b"key"]), b"new": bytes(9999)}})
        self.assertEqual(snapshot_of(SMALL_CONTENT, LEAF_BYTES), b"".join([*begin, *chunks]))

    def test_caller_supplied_changes_override_backend_records_in_the_snapshot(self) -> None:
        changes = {
            META: {CONSISTENT_INDEX: b"\0" * 8, CONF_STATE: b"{}"},
            b"lease": {b"": None, b"00000000": None, b"0": b"first", b"00000003x": b"between", b"z": b"last"},
            b"extra": {b"k": b"v", b"l": None},
        }
        view = backend_of(SMALL_CONTENT).read()
        data = b"".join(run_to_completion(prepare_db_snapshot(view, changes)).chunks())
        backend = backend_of(SMALL_CONTENT)
        backend.write(changes)
        expected = {name: dict(backend.read().range(name, b"", None)) for name in backend.buckets}
        self.assertEqual(with_required_buckets(expected), read(data))
        PageLayout(data)

    def test_partially_installed_backend_cannot_be_snapshotted(self) -> None:
        view = backend_of({META: {INSTALLING_SNAPSHOT_INDEX: INDEX.to_bytes(8, "big")}}).read()
        self.assertRaises(AssertionError, run_to_completion, prepare_db_snapshot(view))


class SliceTests(SynchronousTestCase):
    """Writing a snapshot never blocks for long."""

    def test_preparing_a_snapshot_yields_after_a_record_or_byte_limit(self) -> None:
        records = 10 * RECORDS_PER_WORK_SLICE
        many = backend_of({b"key": {b"%017d" % number: b"" for number in range(records)}})
        slices = sum(1 for _ in prepare_db_snapshot(many.read()))
        self.assertIn(slices, range(6, 11))  # a slice ends with a whole leaf
        large = backend_of(
            {b"key": {b"%d" % number: bytes(BYTES_PER_WORK_SLICE // 2) for number in range(10)}}
        )
        slices = sum(1 for _ in prepare_db_snapshot(large.read()))
        self.assertIn(slices, range(4, 11))

    @extended
    def test_chunks_have_the_requested_size_and_add_up_to_size_bytes(self) -> None:
        values = {b"%017d" % number: b"v" * number for number in range(2000)}
        view = backend_of({b"key": values, b"lease": {b"l": bytes(1024 * 1024)}}).read()
        db_snapshot = run_to_completion(prepare_db_snapshot(view))
        for chunk_bytes in (OUTPUT_CHUNK_BYTES, 1000, 1 << 30):
            *chunks, last = db_snapshot.chunks(chunk_bytes)
            self.assertEqual({chunk_bytes} if chunks else set(), {*map(len, chunks)})
            self.assertLessEqual(len(last), chunk_bytes)
            self.assertEqual(db_snapshot.size_bytes, sum(map(len, chunks)) + len(last))
        self.assertEqual(b"".join(db_snapshot.chunks()), b"".join(db_snapshot.chunks(32 * 1024)))
