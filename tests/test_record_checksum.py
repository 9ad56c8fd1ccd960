"""A store's checksum follows every write, detects changed records, and accuses no other writer."""

import os
from contextlib import closing
from random import Random

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from twistedetcd.backends import berkeleydb, pacing
from twistedetcd.backends.checksummed import ChecksummedBackend
from twistedetcd.backends.lmdb import LMDBBackend
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import StoreDamagedError
from twistedetcd.record_checksum import RecordChecksum, verify_store
from twistedetcd.schema import (
    AUTH,
    AUTH_REVISION,
    CONSISTENT_INDEX,
    FINISHED_COMPACTION_KEY,
    FIRST_AUTH_REVISION,
    KEY,
    LEASE,
    META,
    RECORD_CHECKSUM,
    SCHEDULED_COMPACTION_KEY,
    STORAGE_VERSION,
)
from twistedetcd.snap.bbolt.reading import DBSnapshotReader
from twistedetcd.snap.bbolt.writing import prepare_db_snapshot
from twistedetcd.snap.install import install
from twistedetcd.snap.stores import DBSnapshotStore
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.util.work import run_to_completion

RECORDS = {b"%03d" % number: b"value" * 100 for number in range(50)}


def at_index(index):
    return {CONSISTENT_INDEX: index.to_bytes(8, "big")}


class MemoryTests(SynchronousTestCase):
    def open_backend(self, directory):
        return MemoryBackend()

    def setUp(self):
        self.directory = self.mktemp()
        os.makedirs(self.directory)
        self.store = self.open_backend(self.directory)
        self.addCleanup(self.store.close)
        self.restart()
        self.backend.write({KEY: RECORDS, LEASE: {b"1": b"lease"}, META: at_index(1)})

    def restart(self, excuses_compaction=False):
        self.backend = ChecksummedBackend(self.store, self.directory)
        self.backend.verify(excuses_compaction=excuses_compaction)

    def assert_damaged(self):
        self.assertIn(self.directory, str(self.assertRaises(StoreDamagedError, self.restart)))

    def assert_intact_and_protected(self):
        self.restart()
        self.backend.write({LEASE: {b"2": b"lease"}})
        self.restart()
        self.store.write({LEASE: {b"2": b"leasd"}})
        self.assert_damaged()

    def snapshot(self):
        with closing(self.store.read()) as view:
            return b"".join(run_to_completion(prepare_db_snapshot(view)).chunks())

    def install(self, content):
        file = SimulatedFiles(Random(1)).open("/snapshot", create=True)
        file.write(0, content)
        run_to_completion(install(self.backend, DBSnapshotReader(file)))

    def test_checksum_follows_random_puts_overwrites_and_deletions(self):
        random = Random(1)
        for _ in range(10):
            self.backend.write(
                {
                    bucket: {
                        b"%03d" % random.randrange(80): random.choice((None, b"", random.randbytes(9)))
                        for _ in range(10)
                    }
                    for bucket in (KEY, LEASE, AUTH)
                }
            )
            self.restart()
        self.assert_intact_and_protected()

    def test_checksum_follows_batches_whose_parts_append_overwrite_and_delete(self):
        self.patch(pacing, "ITEMS_PER_PART", 2)
        random = Random(2)
        for first in range(45, 100, 5):  # each batch straddles the last stored key
            numbers = random.sample(range(first, first + 10), 9)
            self.backend.write({KEY: {b"%03d" % n: random.choice((None, b"a", b"b")) for n in numbers}})
            self.restart()
        self.assert_intact_and_protected()

    def test_revisions_that_the_caller_has_read_are_not_read_again(self):
        revisions = RecordChecksum()
        pairs = list(revisions.add_revisions_reading_ahead(iter(RECORDS.items())))
        self.assertEqual(list(RECORDS.items()), pairs)
        self.store.write({KEY: {b"007": b"damaged"}})
        self.backend.verify(revisions)
        self.store.write({LEASE: {b"1": b"damaged"}})
        self.assertRaises(StoreDamagedError, self.backend.verify, revisions)

    def test_changed_missing_added_and_moved_records_are_damage(self):
        for damage, repair in (
            ({KEY: {b"007": b"valud" * 100}}, {KEY: RECORDS}),
            ({KEY: {b"007": None}}, {KEY: RECORDS}),
            ({KEY: {b"999": b""}}, {KEY: {b"999": None}}),
            ({LEASE: {b"1": None, b"0": b"lease"}}, {LEASE: {b"0": None, b"1": b"lease"}}),
            ({LEASE: {b"1": None}, AUTH: {b"1": b"lease"}}, {AUTH: {b"1": None}, LEASE: {b"1": b"lease"}}),
        ):
            self.store.write(damage)
            self.assert_damaged()
            self.store.write(repair)
            self.restart()

    def test_removing_or_overwriting_a_damaged_record_does_not_hide_the_damage(self):
        self.store.write({KEY: {b"007": b"damaged"}, LEASE: {b"1": b"damaged"}})
        self.backend.write({KEY: {b"007": None}, LEASE: {b"1": b"new"}, META: at_index(2)})
        self.assert_damaged()

    def test_store_is_not_accused_after_an_earlier_release_applied_entries(self):
        self.store.write({KEY: {b"999": b"new"}, META: at_index(2)})
        self.assert_intact_and_protected()

    def remove_record_during_compaction(self):
        self.backend.write({META: {SCHEDULED_COMPACTION_KEY: b"9"}})
        self.store.write({KEY: {b"001": None}})

    def test_store_is_not_accused_after_an_earlier_release_continued_a_compaction(self):
        self.remove_record_during_compaction()
        self.restart(excuses_compaction=True)
        self.backend.store_excused_checksum()
        self.assert_intact_and_protected()

    def test_record_lost_during_a_compaction_is_damage_without_the_excuse(self):
        self.remove_record_during_compaction()
        self.assert_damaged()

    def test_excuse_covers_neither_a_changed_value_nor_a_store_without_a_compaction(self):
        self.store.write({KEY: {b"001": None}})
        self.assertRaises(StoreDamagedError, self.restart, excuses_compaction=True)
        self.store.write({KEY: {b"001": RECORDS[b"001"]}})
        self.restart()
        self.backend.write({META: {SCHEDULED_COMPACTION_KEY: b"9"}})
        self.store.write({KEY: {b"001": b"damaged"}})
        self.assertRaises(StoreDamagedError, self.restart, excuses_compaction=True)

    def test_snapshots_of_a_running_member_excuse_no_record_lost_during_a_compaction(self):
        self.remove_record_during_compaction()
        snapshots = DBSnapshotStore(SimulatedFiles(Random(1)), self.directory, False, lambda *_: {})
        with closing(self.store.read()) as view:
            self.assertRaises(StoreDamagedError, run_to_completion, snapshots.prepare_snapshot(view))
            self.assertRaises(StoreDamagedError, list, snapshots.stream_records(view, 0).chunks())

    def test_offline_tools_excuse_records_missing_during_a_compaction(self):
        self.remove_record_during_compaction()
        self.assertIn(b"002", self.snapshot())
        with closing(self.store.read()) as view:
            record_count = len(RECORDS) - 1 + len([LEASE])
            self.assertEqual(record_count, verify_store(view, self.directory).count)

    def test_store_is_not_accused_after_an_earlier_release_finished_a_compaction(self):
        self.backend.write({META: {SCHEDULED_COMPACTION_KEY: b"9"}})
        self.store.write({KEY: {b"001": None}, META: {FINISHED_COMPACTION_KEY: b"9"}})
        self.assert_intact_and_protected()

    def test_store_is_not_accused_after_an_earlier_release_converted_it_for_etcd(self):
        self.store.write({AUTH: {AUTH_REVISION: FIRST_AUTH_REVISION}})
        self.assert_intact_and_protected()

    def test_changing_the_storage_version_does_not_hide_damage(self):
        self.store.write({KEY: {b"007": b"damaged"}, META: {STORAGE_VERSION: b"3.5.0"}})
        self.assert_damaged()

    def test_snapshot_lacks_the_checksum_and_its_installation_computes_a_new_one(self):
        content = self.snapshot()
        self.assertNotIn(RECORD_CHECKSUM, content)
        self.store.write({KEY: {b"007": b"damaged"}})
        self.install(content)
        self.snapshot()
        self.store.write({KEY: {b"007": b"damaged"}})
        self.assert_damaged()

    def test_snapshot_of_a_damaged_store_is_refused(self):
        self.store.write({KEY: {b"007": b"damaged"}})
        self.assertRaises(StoreDamagedError, self.snapshot)

    def test_damage_while_a_snapshot_is_sent_leaves_it_incomplete(self):
        with closing(self.store.read()) as view:
            snapshot, received = run_to_completion(prepare_db_snapshot(view)), []
            self.store.write({KEY: {b"007": b"valud" * 100}})
            view.renew()
            self.assertRaises(StoreDamagedError, received.extend, snapshot.chunks(4096))
        self.assertLess(sum(map(len, received)), snapshot.size_bytes)


class LMDBTests(MemoryTests):
    def open_backend(self, directory):
        return LMDBBackend(directory, map_bytes=1 << 26)


class BerkeleyDBTests(MemoryTests):
    def open_backend(self, directory):
        if berkeleydb.db is None:
            raise SkipTest("needs berkeleydb")
        return berkeleydb.BerkeleyDBFactory().open(directory)
