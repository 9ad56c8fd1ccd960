"""Reading foreign, corrupt and malicious bbolt files: they are read correctly or rejected with a reason."""

import re
from collections import Counter
from itertools import islice
from random import Random

from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.properties import given, settings
from tests.snap.bboltfile import (
    INDEX,
    SMALL_CONTENT,
    Content,
    PageLayout,
    file_from_pages,
    file_of,
    read,
    snapshot_of,
)
from tests.tiers import extended
from twistedetcd.errors import SnapshotImageError
from twistedetcd.schema import CONSISTENT_INDEX, META, SNAPSHOT_BUCKETS
from twistedetcd.snap.bbolt import trees
from twistedetcd.snap.bbolt.pages import (
    BUCKET_FLAG,
    BUCKET_HEADER_STRUCT,
    MetaPage,
    encode_branch_page,
    encode_leaf_page,
    encode_meta,
)
from twistedetcd.snap.bbolt.reading import BUCKETS_MAX, DBSnapshotReader

SETTINGS = settings(derandomize=True, database=None, max_examples=300)
ERROR_PATTERN = re.compile(
    r"database snapshot image (is damaged (at page [0-9]+|in the bucket [^:]+): .|"
    r"is cut short: .|is invalid: .|lacks the bucket .|has .)"
)
INLINE = BUCKET_HEADER_STRUCT.pack(0, 0) + encode_leaf_page(0, [])

# Several levels of branches, inline buckets and others, and a value of many pages.
VARIED_CONTENT: Content = {
    **SMALL_CONTENT,
    b"key": {b"%0300d" % number: b"v" * (number % 100) for number in range(150)},
    b"alarm": {b"a": b"x" * 5000, b"b": b"x"},
}
DB_SNAPSHOT = snapshot_of(VARIED_CONTENT)
LAYOUT = PageLayout(DB_SNAPSHOT)
EXPECTED_CONTENT = read(DB_SNAPSHOT)


def root(number: int, **buckets: bytes) -> bytes:
    """Return a root page with all required buckets, some of them overridden."""
    values = {
        **dict.fromkeys(SNAPSHOT_BUCKETS, INLINE),
        **{name.encode(): value for name, value in buckets.items()},
    }
    return encode_leaf_page(number, sorted(values.items()), BUCKET_FLAG)


class MetaTests(SynchronousTestCase):
    """Meta pages and the root bucket."""

    def error_message(self, data: bytes) -> str:
        """Return the error message for an invalid file."""
        return str(self.assertRaises(SnapshotImageError, read, data))

    def test_one_valid_meta_page_is_enough(self) -> None:
        broken = bytes(4096)
        self.assertEqual(EXPECTED_CONTENT, read(DB_SNAPSHOT[:4096] + broken + DB_SNAPSHOT[8192:]))
        self.assertEqual(EXPECTED_CONTENT, read(broken + DB_SNAPSHOT[4096:]))
        self.assertIn(
            "does not have bbolt's magic number", self.error_message(broken + broken + DB_SNAPSHOT[8192:])
        )

    def test_invalid_meta_page_error_states_the_reason(self) -> None:
        self.assertIn("is cut short", self.error_message(b""))
        for at, reason in (
            (16, "magic number"),
            (20, "version 3, not 2"),
            (64, "checksum"),
            (72, "checksum"),
        ):
            data = bytearray(DB_SNAPSHOT)
            for position in (at, at + 4096):
                data[position] ^= 1
            self.assertIn(reason, self.error_message(bytes(data)))

    def test_meta_page_with_the_higher_transaction_is_used(self) -> None:
        roots = root(2), root(3, key=BUCKET_HEADER_STRUCT.pack(0, 0) + encode_leaf_page(0, [(b"k", b"v")]))
        pages = b"".join(page.ljust(4096, b"\0") for page in roots)
        for position in (0, 1):
            older, newer = MetaPage(4096, 2, 4, 8), MetaPage(4096, 3, 4, 9)
            metas = (newer, older) if position == 0 else (older, newer)
            data = encode_meta(0, metas[0]) + encode_meta(1, metas[1]) + pages
            self.assertEqual({b"k": b"v"}, read(data)[b"key"])

    def test_meta_page_at_the_wrong_offset_is_ignored(self) -> None:
        data = bytes(512) + DB_SNAPSHOT[:4096] + bytes(8192 - 512 - 4096) + DB_SNAPSHOT[8192:]
        self.assertIn("magic number", self.error_message(data))

    def test_every_page_size_is_detected_from_either_meta_page(self) -> None:
        for shift in range(8):
            page_bytes = 512 << shift
            pages = [encode_leaf_page(2, [(b"k", b"v")])]
            number = 2 + -(-len(pages[0]) // page_bytes)
            names = [
                (name, BUCKET_HEADER_STRUCT.pack(2, 7) if name == b"key" else INLINE)
                for name in SNAPSHOT_BUCKETS
            ]
            overflow = -(-len(encode_leaf_page(0, names)) // page_bytes) - 1
            data = file_from_pages(
                [*pages, encode_leaf_page(number, names, BUCKET_FLAG, overflow)], page_bytes
            )
            for broken in (data, bytes(80) + data[80:]):
                self.assertEqual({b"k": b"v"}, read(broken)[b"key"])
                self.assertEqual(page_bytes, DBSnapshotReader(file_of(broken)).page_bytes)

    def test_trailing_digest_or_preallocated_pages_are_ignored(self) -> None:
        for more in (bytes(32), bytes(3 * 4096)):
            self.assertEqual(EXPECTED_CONTENT, read(DB_SNAPSHOT + more))
        self.assertEqual(len(DB_SNAPSHOT), DBSnapshotReader(file_of(DB_SNAPSHOT + bytes(32))).size_bytes)

    def test_consistent_index_defaults_to_zero_and_must_have_eight_bytes(self) -> None:
        self.assertEqual(INDEX, DBSnapshotReader(file_of(DB_SNAPSHOT)).consistent_index)
        self.assertEqual(0, DBSnapshotReader(file_of(snapshot_of({}))).consistent_index)
        self.assertIn("7 bytes, not 8", self.error_message(snapshot_of({META: {CONSISTENT_INDEX: bytes(7)}})))

    def test_missing_bucket_is_named_in_the_error(self) -> None:
        for missing in SNAPSHOT_BUCKETS:
            names = [(name, INLINE) for name in SNAPSHOT_BUCKETS if name != missing]
            error = self.error_message(file_from_pages([encode_leaf_page(2, names, BUCKET_FLAG)]))
            self.assertEqual(f"database snapshot image lacks the bucket {missing.decode()}", error)

    def test_snapshot_with_too_many_buckets_is_rejected(self) -> None:
        names = [(b"%03d" % number, INLINE) for number in range(BUCKETS_MAX + 1)]
        error = self.error_message(file_from_pages([encode_leaf_page(2, names, BUCKET_FLAG)]))
        self.assertIn(f"more than {BUCKETS_MAX} buckets", error)


class TreeTests(SynchronousTestCase):
    """Validation of the B+ trees."""

    def error_message(self, pages: list[bytes], **buckets: bytes) -> str:
        """Return the error message for a file of these pages; by default, page 2 is the root of ``key``."""
        value = buckets or {"key": BUCKET_HEADER_STRUCT.pack(2, 0)}
        total = 2 + sum(-(-len(page) // 4096) for page in pages)
        return str(
            self.assertRaises(SnapshotImageError, read, file_from_pages([*pages, root(total, **value)]))
        )

    def test_reading_from_a_key_gives_the_same_pairs_as_skipping_to_it(self) -> None:
        reader = DBSnapshotReader(file_of(DB_SNAPSHOT))
        for bucket, content in EXPECTED_CONTENT.items():
            for start in (*content, *(key + b"\0" for key in content), b"\0", b"\xff"):
                expected = [pair for pair in sorted(content.items()) if pair[0] >= start][:2]
                self.assertEqual(expected, list(islice(reader.pairs(bucket, start), 2)))

    def test_empty_bucket_stored_in_a_leaf_page_rather_than_inline_is_read_as_empty(self) -> None:
        data = file_from_pages([encode_leaf_page(2, []), root(3, key=BUCKET_HEADER_STRUCT.pack(2, 0))])
        self.assertEqual({}, read(data)[b"key"])

    @extended
    def test_oversized_leaf_is_read_record_by_record(self) -> None:
        count = 2 * trees.BUFFERED_LEAF_BYTES_MAX // 1000
        pairs = {b"%08d" % number: bytes([number % 256]) * 1000 for number in range(count)}
        page = encode_leaf_page(2, list(pairs.items()))
        pages = -(-len(page) // 4096)
        data = file_from_pages(
            [
                encode_leaf_page(2, list(pairs.items()), 0, pages - 1),
                root(2 + pages, key=BUCKET_HEADER_STRUCT.pack(2, 0)),
            ]
        )
        file = file_of(data)
        lengths: list[int] = []
        db_snapshot = DBSnapshotReader(file)
        original_read = file.read

        def recording_read(offset: int, length: int) -> bytes:
            lengths.append(length)
            return original_read(offset, length)

        self.patch(file, "read", recording_read)
        self.assertEqual(pairs, dict(db_snapshot.pairs(b"key")))
        self.assertLess(max(lengths), 100_000)

    def test_cycle_of_branch_pages_stops_at_the_depth_limit(self) -> None:
        self.assertIn("32 levels below", self.error_message([encode_branch_page(2, [(b"a", 2)])]))

    def test_page_referenced_by_several_branches_is_rejected(self) -> None:
        levels = 25
        pages = [encode_branch_page(2 + at, [(b"a", 3 + at), (b"b", 3 + at)]) for at in range(levels)]
        error = self.error_message([*pages, encode_leaf_page(2 + levels, [(b"a", b"")])])
        self.assertIn("is out of order", error)

    def test_reference_to_a_meta_page_or_past_the_end_is_rejected(self) -> None:
        for number in (1, 4, 2**40, 2**64 - 1):
            error = self.error_message([encode_leaf_page(2, [])], key=BUCKET_HEADER_STRUCT.pack(number, 0))
            self.assertIn(f"at page {number}: there are 4 pages", error)

    def test_page_with_wrong_id_flags_or_size_is_rejected(self) -> None:
        leaf = encode_leaf_page(2, [(b"k", b"v")])
        self.assertIn(
            "the page header has the wrong page ID, 3", self.error_message([encode_leaf_page(3, [])])
        )
        for flags in (0, 3, 4, 16):
            changed = leaf[:8] + bytes((flags, 0)) + leaf[10:]
            self.assertIn(f"its flags are {flags:#x}", self.error_message([changed]))
        self.assertIn(
            "extend past the last page", self.error_message([encode_leaf_page(2, [], 0, 2**32 - 1)])
        )
        self.assertIn("too small for 256", self.error_message([leaf[:10] + b"\0\1" + leaf[12:]]))

    def test_empty_page_is_rejected_unless_it_is_a_root_leaf(self) -> None:
        self.assertIn("at page 2: the page is empty", self.error_message([encode_branch_page(2, [])]))
        branch = encode_branch_page(2, [(b"a", 3), (b"b", 4)])
        self.assertIn("at page 3: the page is empty", self.error_message([branch, encode_leaf_page(3, [])]))

    def test_leaves_at_different_depths_are_rejected(self) -> None:
        pages = [
            encode_branch_page(2, [(b"a", 3), (b"b", 4)]),
            encode_leaf_page(3, [(b"a", b"")]),
            encode_branch_page(4, [(b"b", 5), (b"c", 6)]),
            encode_leaf_page(5, [(b"b", b"")]),
            encode_leaf_page(6, [(b"c", b"")]),
        ]
        self.assertIn("at page 5: the leaf's depth differs", self.error_message(pages))

    def test_keys_must_ascend_and_have_1_to_500_bytes(self) -> None:
        for key in (b"", b"k" * 501):
            self.assertIn(
                f"has {len(key)} bytes, not 1 to 500", self.error_message([encode_leaf_page(2, [(key, b"")])])
            )
        for keys in ((b"a", b"a"), (b"b", b"a")):
            self.assertIn(
                "out of order", self.error_message([encode_leaf_page(2, [(key, b"") for key in keys])])
            )
        branch = encode_branch_page(2, [(b"b", 3), (b"d", 4)])
        right = encode_leaf_page(4, [(b"d", b"")])
        for keys in ((b"a", b"c"), (b"c", b"d"), (b"c", b"e")):
            left = encode_leaf_page(3, [(key, b"") for key in keys])
            self.assertIn("at page 3: the key", self.error_message([branch, left, right]))
        for below in ([(b"a", 3), (b"a", 4)], [(b"b", 3), (b"a", 4)]):
            leaf = encode_leaf_page(3, [(below[0][0], b"")])
            self.assertIn(
                "at page 2: the key 61", self.error_message([encode_branch_page(2, below), leaf, right])
            )

    def test_nested_buckets_and_plain_values_in_the_root_are_rejected(self) -> None:
        self.assertIn("is a bucket", self.error_message([encode_leaf_page(2, [(b"k", INLINE)], BUCKET_FLAG)]))
        error = self.assertRaises(
            SnapshotImageError, read, file_from_pages([encode_leaf_page(2, [(b"k", INLINE)])])
        )
        self.assertIn("or vice versa", str(error))

    def test_malformed_inline_bucket_is_rejected(self) -> None:
        leaf = encode_leaf_page(0, [(b"k", b"value")])
        for value, reason in (
            (b"", "the bucket header is truncated"),
            (bytes(16), "the inline leaf page is truncated"),
            (bytes(16) + leaf[:20], "too small for 1 elements"),
            (bytes(16) + leaf[:-1], "but its header and elements take [0-9]+"),
            (bytes(16) + leaf + b"\0", "but its header and elements take [0-9]+"),
            (bytes(24) + b"\1" + leaf[9:], "the inline page is not a leaf: its flags are 0x1"),
        ):
            self.assertRegex(self.error_message([], key=value), f"in the bucket key: .*{reason}$")

    def test_value_above_the_size_limit_is_rejected(self) -> None:
        self.patch(trees, "VALUE_BYTES_MAX", 1000)
        self.assertIn(
            "more than 1000 bytes", self.error_message([encode_leaf_page(2, [(b"k", bytes(1001))])])
        )

    def test_branch_page_above_the_size_limit_is_rejected(self) -> None:
        self.patch(trees, "BRANCH_PAGE_BYTES_MAX", 4096)
        page = encode_branch_page(2, [(b"k", 3)], 1)
        self.assertIn("a branch of 8192 bytes", self.error_message([page, bytes(4096)]))


class DamageTests(SynchronousTestCase):
    """Corrupted and truncated snapshots."""

    def outcome(self, data: bytes) -> str:
        """Read a snapshot, and classify the result as "refused", "same" or "other"."""
        try:
            found = read(data)
        except SnapshotImageError as error:
            self.assertRegex(str(error), ERROR_PATTERN)
            self.assertNotIn("\n", str(error))
            return "refused"
        return "same" if found == EXPECTED_CONTENT else "other"

    @extended
    @given(st.integers(0, len(DB_SNAPSHOT) - 1), st.integers(1, 255))
    @SETTINGS
    def test_corrupt_byte_outside_record_content_is_detected_or_harmless(self, at: int, change: int) -> None:
        self.corrupt_byte(at, change)

    @extended
    def test_bit_flips_in_page_headers_are_mostly_rejected(self) -> None:
        headers = sorted(
            {16 + at for at in range(64)}
            | {number * 4096 + at for number in LAYOUT.pages for at in range(80)}
            | LAYOUT.size_offsets
        )
        random = Random(1)
        outcomes = Counter(
            self.corrupt_byte(at, 1 << random.randrange(8)) for at in random.sample(headers, 800)
        )
        self.assertEqual({"same", "other", "refused"}, {*outcomes})
        self.assertGreater(outcomes["refused"], 400)

    def corrupt_byte(self, at: int, change: int) -> str:
        """Corrupt one byte, check that the outcome is allowed, and return it."""
        data = bytearray(DB_SNAPSHOT)
        data[at] ^= change
        outcome = self.outcome(bytes(data))
        if not LAYOUT.unprotected[at]:
            self.assertIn(outcome, ("same", "refused"), f"byte {at} changed by {change:#x}")
        return outcome

    @extended
    @given(st.integers(0, len(DB_SNAPSHOT) - 1))
    @SETTINGS
    def test_snapshot_truncated_at_any_offset_is_rejected(self, size: int) -> None:
        self.assertEqual("refused", self.outcome(DB_SNAPSHOT[:size]))

    def test_snapshot_truncated_while_open_is_rejected(self) -> None:
        for size in range(0, len(DB_SNAPSHOT) - 4096, 1024):  # the root has been read
            file = file_of(DB_SNAPSHOT)
            db_snapshot = DBSnapshotReader(file)
            file.truncate(size)
            self.assertRaises(SnapshotImageError, db_snapshot.check)

    def test_full_snapshot_check_detects_a_corrupt_leaf_page_that_opening_does_not(self) -> None:
        data = bytearray(DB_SNAPSHOT)
        data[2 * 4096] ^= 1  # the first leaf's number
        db_snapshot = DBSnapshotReader(file_of(bytes(data)))
        self.assertRaises(SnapshotImageError, db_snapshot.check)
        DBSnapshotReader(file_of(DB_SNAPSHOT)).check()
