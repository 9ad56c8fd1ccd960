"""When a long read is ended, and what that does to each backend."""

import os
from contextlib import closing
from dataclasses import replace
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd.backends.berkeleydb import BerkeleyDBBackend, db
from twistedetcd.backends.lmdb import LMDBBackend
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.backends.replaceable import ReplaceableBackend
from twistedetcd.errors import LongReadEndedError
from twistedetcd.server.storage.long_reads import ReadObservation, reason_to_end

MB = 1_000_000
HARMLESS = ReadObservation(
    stalled_seconds=0,
    held_bytes=0,
    commit_bytes=0,
    free_bytes=10_000 * MB,
    quota_bytes=1000 * MB,
    used_bytes=200 * MB,
)
CONTINUES, STALLED, FILLS_DISK = "", "it stalled", "it would fill"
DECISIONS = [
    ({"stalled_seconds": 86_400}, CONTINUES),
    ({"stalled_seconds": 86_400, "held_bytes": 100 * MB - 1}, CONTINUES),
    ({"stalled_seconds": 59.9, "held_bytes": 5000 * MB}, CONTINUES),
    ({"stalled_seconds": 60, "held_bytes": 100 * MB}, STALLED),
    ({"stalled_seconds": 60, "held_bytes": 100 * MB, "free_bytes": None}, STALLED),
    ({"held_bytes": 5000 * MB, "free_bytes": None}, CONTINUES),
    ({"free_bytes": 0}, CONTINUES),
    ({"held_bytes": -MB, "commit_bytes": MB, "free_bytes": 0}, CONTINUES),
    ({"held_bytes": MB, "free_bytes": 10 * MB}, CONTINUES),
    ({"held_bytes": MB, "free_bytes": 10 * MB - 1}, FILLS_DISK),
    ({"held_bytes": 500 * MB, "free_bytes": 300 * MB}, CONTINUES),
    ({"held_bytes": 500 * MB, "free_bytes": 300 * MB - 1}, FILLS_DISK),
    ({"held_bytes": 500 * MB, "commit_bytes": 10 * MB, "free_bytes": 330 * MB}, CONTINUES),
    ({"held_bytes": 500 * MB, "commit_bytes": 10 * MB, "free_bytes": 330 * MB - 1}, FILLS_DISK),
    ({"stalled_seconds": 60, "held_bytes": 500 * MB, "free_bytes": 0}, FILLS_DISK),
]


class DecisionTests(SynchronousTestCase):
    def test_read_ends_only_if_it_would_fill_the_disk_or_stalls_while_the_store_grows(self):
        for changes, expected in DECISIONS:
            reason = reason_to_end(replace(HARMLESS, **changes))
            self.assertEqual(expected, reason[: len(expected) or None], changes)


class EndingTestsMixin:
    KEYS = tuple(b"k%02d" % number for number in range(60))
    VALUE_BYTES = 100_000

    def setUp(self):
        self.backend = ReplaceableBackend(self.open_backend(self.enterContext(TemporaryDirectory())))
        self.addCleanup(self.backend.close)
        self.overwrite()
        self.view = self.enterContext(closing(self.backend.read()))

    def overwrite(self):
        self.backend.write({b"b": dict.fromkeys(self.KEYS, os.urandom(self.VALUE_BYTES))})

    def test_overwritten_values_count_as_held(self):
        self.assertEqual(0, self.view.held_bytes())
        self.overwrite()
        self.assertGreaterEqual(self.view.held_bytes(), len(self.KEYS) * self.VALUE_BYTES)

    def test_replaced_store_counts_as_held_until_the_read_is_ended(self):
        old, released = self.backend.target, []
        self.addCleanup(old.close)
        self.backend.replace(MemoryBackend(), lambda: released.append(old))
        self.assertEqual(old.size_bytes(), self.view.held_bytes())
        self.view.end("of a test")
        self.assertEqual([old], released)

    def test_ended_read_raises_instead_of_returning_other_records(self):
        begun, unbegun, errors = self.view.range(b"b", b"", None), self.view.range(b"b", b"", None), []
        next(begun)
        self.view.on_ended.append(errors.append)
        self.view.end("of a test")
        self.overwrite()
        for read in (
            lambda: next(begun),
            lambda: next(unbegun),
            lambda: self.view.range(b"b", b"", None),
            lambda: self.view.get(b"b", b"k00"),
            lambda: self.view.get_many(b"b", self.KEYS),
            self.view.buckets,
        ):
            self.assertIn("because of a test", self.assertRaises(LongReadEndedError, read).message)
        self.assertEqual([LongReadEndedError], [type(error) for error in errors])
        self.assertFalse(self.backend.long_reads)

    def test_store_stops_growing_once_the_read_is_ended(self):
        records = self.view.range(b"b", b"", None)
        next(records)
        for _ in range(3):
            self.overwrite()
        self.view.end("of a test")
        size_bytes = self.backend.size_bytes()
        for _ in range(3):
            self.overwrite()
        self.assertLess(self.backend.size_bytes(), size_bytes + MB)

    def test_view_that_is_renewed_is_not_a_long_read(self):
        self.assertEqual([self.view], list(self.backend.long_reads))
        self.view.renew()
        self.assertFalse(self.backend.long_reads)


class LMDBTests(EndingTestsMixin, SynchronousTestCase):
    open_backend = LMDBBackend


@extended
class BerkeleyDBTests(EndingTestsMixin, SynchronousTestCase):
    open_backend = BerkeleyDBBackend
    skip = "needs berkeleydb" if db is None else None


class MemoryTests(EndingTestsMixin, SynchronousTestCase):
    def open_backend(self, directory):
        return MemoryBackend()
