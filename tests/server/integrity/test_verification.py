"""The background scan finds every changed record, and accuses no store that is written to meanwhile."""

import os
from contextlib import closing
from importlib.util import find_spec
from itertools import pairwise
from random import Random
from unittest.mock import patch

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import MemberHarness
from tests.tiers import extended
from twistedetcd.backends.berkeleydb import BerkeleyDBFactory
from twistedetcd.backends.checksummed import ChecksummedBackend
from twistedetcd.backends.lmdb import LMDBBackend
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import BackendError, StoreDamagedError
from twistedetcd.mvcc.revision import record_key
from twistedetcd.record_checksum import read_stored_checksum
from twistedetcd.schema import AUTH, AUTH_REVISION, FIRST_AUTH_REVISION, KEY, LEASE
from twistedetcd.server.integrity import verification
from twistedetcd.server.integrity.verification import (
    ChecksumScan,
    ChecksumVerifier,
    VerifiedStore,
    seconds_until_slot,
)

DAY = 24 * 3600
REVISION = 100


class MemoryScanTests(SynchronousTestCase):
    seeds = range(40)

    def open_store(self):
        return MemoryBackend()

    def random_batch(self, random):
        def values(keys):
            return {key: random.choice([None, random.randbytes(random.randrange(9))]) for key in keys}

        return {
            KEY: values(record_key(random.randrange(2 * REVISION), 0) for _ in range(8)),
            random.choice([LEASE, b"new"]): values(b"%d" % random.randrange(60) for _ in range(4)),
            AUTH: {AUTH_REVISION: random.choice([FIRST_AUTH_REVISION, bytes(8)])},
        }

    def scan_while_writing(self, random, damage=None):
        store = self.open_store()
        self.addCleanup(store.close)
        backend = ChecksummedBackend(store, "directory")
        backend.verify()
        records = {record_key(main, 0): b"value" for main in range(1, REVISION + 1)}
        backend.write({KEY: records, LEASE: {b"%d" % key: b"lease" for key in range(50)}})
        if damage:
            store.write(damage)
        with closing(backend.read()) as view:
            scan = ChecksumScan(view, read_stored_checksum(view), REVISION)
        while not scan.is_finished:
            batch = self.random_batch(random)
            with closing(backend.read()) as view:
                scan.read_part(view)
                scan.track(view, batch)
            backend.write(batch)
        return scan

    def test_store_that_changes_during_the_scan_is_intact(self):
        for seed in self.seeds:
            self.assertTrue(self.scan_while_writing(Random(seed)).is_intact, seed)

    @extended
    def test_changed_lost_or_added_record_is_found_even_if_it_is_overwritten_meanwhile(self):
        for seed in self.seeds:
            random = Random(seed)
            key = record_key(random.randint(1, REVISION), 0)
            for damage in ({KEY: {key: b"valud"}}, {KEY: {key: None}}, {LEASE: {b"x": b""}}):
                self.assertFalse(self.scan_while_writing(random, damage).is_intact, (seed, damage))

    def test_scan_that_tracks_no_writes_accuses_an_intact_store(self):
        self.patch(ChecksumScan, "track", lambda *_: None)
        self.assertFalse(self.scan_while_writing(Random(0)).is_intact)


class LMDBScanTests(MemoryScanTests):
    seeds = range(2)

    def open_store(self):
        os.makedirs(directory := self.mktemp())
        return LMDBBackend(directory)


class BerkeleyDBScanTests(LMDBScanTests):
    skip = "needs berkeleydb" if find_spec("berkeleydb") is None else None

    def open_store(self):
        os.makedirs(directory := self.mktemp())
        return BerkeleyDBFactory().open(directory)


class VerifierTests(SynchronousTestCase):
    def setUp(self):
        self.running = running = MemberHarness().start()
        for number in range(500):
            running.put(b"%d" % number)
        running.pump(0.3)
        self.clock, self.reports, self.backend = Clock(), [], running.disk.backend
        store = VerifiedStore(self.backend, running.committer, lambda: running.store.revision, lambda: "path")
        self.verifier = ChecksumVerifier(self.clock, store, lambda: DAY, self.reports.append)
        self.verifier.start()

    def run_slices(self, count=20):
        self.clock.pump([verification.PAUSE_SECONDS_MAX] * count)

    def test_scan_runs_in_slices_at_each_interval_and_keeps_no_read_transaction(self):
        open_views = dict(self.backend._open_view_counts)
        self.clock.advance(DAY)
        self.run_slices(2)
        self.assertEqual(([], open_views), (self.reports, self.backend._open_view_counts))
        self.run_slices()
        self.backend.target.write({KEY: {record_key(7, 0): b"damaged"}})
        self.clock.advance(DAY)
        self.run_slices()
        self.assertEqual([type(None), StoreDamagedError], list(map(type, self.reports)))

    def test_scan_advances_between_commits_if_one_is_always_in_flight(self):
        running = self.running
        running.writer.holding = True
        running.put(b"key")
        running.pump(0.2)
        self.clock.advance(DAY)
        for _ in range(20):
            running.put(b"key")
            running.end_turn()
            running.committer.flush()
            self.assertIsNotNone(running.committer.commit_pending_since)
            self.run_slices(1)
            running.writer.release()
        self.assertEqual([None], self.reports)

    def test_scan_of_a_replaced_store_is_abandoned(self):
        self.clock.advance(DAY)
        self.verifier.on_store_replaced()
        self.run_slices()
        self.assertEqual([], self.reports)

    def test_read_error_warns_without_accusing_the_store_until_a_retry_succeeds(self):
        with patch.object(self.backend, "read", side_effect=BackendError("cannot read")):
            self.clock.advance(DAY)
        [warning] = self.verifier.warnings()
        self.assertEqual(([], True), (self.reports, "cannot read" in warning.message))
        self.clock.advance(verification.RETRY_SECONDS)
        self.run_slices()
        self.assertEqual(([None], []), (self.reports, list(self.verifier.warnings())))

    def test_unexpected_error_is_logged_and_the_scan_is_retried(self):
        with patch.object(self.backend, "read", side_effect=ZeroDivisionError("a plugin's bug")):
            self.clock.advance(DAY)
        self.assertEqual(1, len(self.flushLoggedErrors(ZeroDivisionError)))
        [warning] = self.verifier.warnings()
        self.assertIn("a plugin's bug", warning.message)
        self.clock.advance(verification.RETRY_SECONDS)
        self.run_slices()
        self.assertEqual(([None], []), (self.reports, list(self.verifier.warnings())))

    def test_stop_during_a_scan_leaves_no_timer(self):
        self.clock.advance(DAY)
        self.verifier.stop()
        self.verifier.on_store_replaced()
        self.running.put(b"key")
        self.running.pump(0.3)
        self.assertEqual([], self.clock.getDelayedCalls())


class ScheduleTests(SynchronousTestCase):
    def test_members_take_turns_that_divide_the_interval(self):
        turns = sorted(seconds_until_slot(DAY, 1_700_000_000, rank, 3) for rank in range(3))
        self.assertEqual([DAY / 3] * 2, [later - earlier for earlier, later in pairwise(turns)])

    def test_clock_that_is_slightly_behind_does_not_repeat_a_turn(self):
        self.assertEqual(DAY + 1, seconds_until_slot(DAY, 5 * DAY - 1, 0, 3))
