"""Members with the same keys up to a revision have the same checksum, whatever else their stores hold."""

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.backends.checksummed import ChecksummedBackend
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import BadAnswerError
from twistedetcd.mvcc.revision import TOMBSTONE_MARK, record_key
from twistedetcd.record_checksum import RecordChecksum
from twistedetcd.schema import (
    AUTH,
    AUTH_REVISION,
    AUTH_USERS,
    CONSISTENT_INDEX,
    FINISHED_COMPACTION_KEY,
    FIRST_AUTH_REVISION,
    KEY,
    LEASE,
    META,
    SCHEDULED_COMPACTION_KEY,
)
from twistedetcd.server.integrity import key_summary
from twistedetcd.server.integrity.comparison import pause_seconds
from twistedetcd.server.integrity.key_summary import KeyChecksum, KeySummary, checksum_keys, differs
from twistedetcd.util.work import SLICE_BYTES, SLICE_KEYS, run_to_completion

REVISION = 10
RECORDS = {record_key(main, 0): b"value" for main in range(2, REVISION + 1)}


def compaction(scheduled, finished):
    markers = {SCHEDULED_COMPACTION_KEY: scheduled, FINISHED_COMPACTION_KEY: finished}
    return {META: {name: record_key(main, 0) for name, main in markers.items() if main}}


def store_with(*batches):
    backend = ChecksummedBackend(MemoryBackend(), "directory")
    backend.verify()
    for batch in ({KEY: RECORDS}, *batches):
        backend.write(batch)
    return backend


def checksum_with(*batches):
    return run_to_completion(checksum_keys(store_with(*batches), REVISION))


class ChecksumTests(SynchronousTestCase):
    def test_checksum_is_that_of_the_records_up_to_the_revision(self):
        expected = RecordChecksum()
        expected.add(KEY, RECORDS.items())
        for seed in range(20):
            random = Random(seed)
            later_keys = [record_key(REVISION + random.randint(1, 5), sub) for sub in range(seed)]
            batch = {
                KEY: {key + random.choice((b"", TOMBSTONE_MARK)): random.randbytes(5) for key in later_keys},
                random.choice((LEASE, AUTH_USERS, b"other")): {random.randbytes(8): random.randbytes(5)},
                AUTH: {AUTH_REVISION: random.choice((FIRST_AUTH_REVISION, bytes(8)))},
            }
            self.assertEqual(KeyChecksum(0, expected.total), checksum_with(batch), seed)

    def test_changed_missing_or_extra_record_changes_the_checksum(self):
        last, extra = record_key(REVISION, 0), record_key(REVISION, 1)
        changes = [{}, {last: b"other"}, {last: None}, {extra: b"value"}, {extra + TOMBSTONE_MARK: b"key"}]
        self.assertEqual(len(changes), len({checksum_with({KEY: change}) for change in changes}))

    def test_only_deletions_at_the_compact_revision_are_left_out(self):
        def checksum_with_record(main, mark):
            return checksum_with(compaction(5, 5), {KEY: {record_key(main, 1) + mark: b"key"}})

        plain = checksum_with(compaction(5, 5))
        self.assertEqual(5, plain.compact_revision)
        self.assertEqual(plain, checksum_with_record(5, TOMBSTONE_MARK))
        self.assertNotEqual(plain, checksum_with_record(5, b""))
        self.assertNotEqual(plain, checksum_with_record(6, TOMBSTONE_MARK))

    def test_there_is_none_during_a_compaction_or_after_one_beyond_the_revision(self):
        for scheduled, finished in ((5, 0), (5, 3), (REVISION + 1, REVISION + 1)):
            self.assertIsNone(checksum_with(compaction(scheduled, finished)), (scheduled, finished))
        self.assertIsNotNone(checksum_with(compaction(REVISION, REVISION)))

    def test_there_is_none_if_an_earlier_release_has_written_last(self):
        backend = store_with()
        backend.target.write({META: {CONSISTENT_INDEX: bytes(8)}})
        self.assertIsNone(run_to_completion(checksum_keys(backend, REVISION)))

    def test_member_that_is_far_ahead_in_records_or_in_bytes_gives_none(self):
        def checksum_with_later(count, value):
            return checksum_with({KEY: {record_key(REVISION + 1, sub): value for sub in range(count)}})

        self.patch(key_summary, "LATER_SLICES_MAX", 2)
        self.assertEqual(checksum_with(), checksum_with_later(SLICE_KEYS, b""))
        self.assertIsNone(checksum_with_later(2 * SLICE_KEYS, b""))
        self.assertIsNone(checksum_with_later(2, bytes(SLICE_BYTES)))

    def test_many_leases_are_read_in_slices(self):
        leases = {number.to_bytes(8): b"lease" for number in range(10 * SLICE_KEYS)}
        self.assertGreater(len(list(checksum_keys(store_with({LEASE: leases}), REVISION))), 10)


class VerdictTests(SynchronousTestCase):
    def test_verdict(self):
        ours = KeySummary(revision=10, compact_revision=5, checksum=KeyChecksum(5, total=77))
        rows = [
            (KeySummary(10, 5, KeyChecksum(5, 77)), False),
            (KeySummary(12, 8, KeyChecksum(5, 77)), False),
            (KeySummary(10, 5, KeyChecksum(5, 78)), True),
            (KeySummary(12, 5, KeyChecksum(5, 78)), True),
            (KeySummary(9, 5), True),
            (KeySummary(10, 4), True),
            (KeySummary(10, 5), None),
            (KeySummary(12, 8, KeyChecksum(8, 78)), None),
        ]
        for theirs, expected in rows:
            self.assertIs(expected, differs(ours, theirs), theirs)
        self.assertIsNone(differs(ours._replace(checksum=None), ours))

    def test_summary_survives_encoding_and_an_extension(self):
        for summary in (KeySummary(1, 0), KeySummary(2**63 - 1, 5, KeyChecksum(0, 2**64 - 1))):
            self.assertEqual(summary, KeySummary.decode(summary.encode() + b"later"))
            self.assertRaises(BadAnswerError, KeySummary.decode, summary.encode()[:-1])

    def test_pause_grows_with_the_cost_of_a_checksum_and_with_the_members_up_to_an_hour(self):
        rows = [(0.002, 3, 50), (0.06, 3, 50), (0.6, 3, 450), (0.6, 5, 750), (600, 3, 3600)]
        for checksum_seconds, member_count, expected in rows:
            self.assertAlmostEqual(expected, pause_seconds(checksum_seconds, member_count))
