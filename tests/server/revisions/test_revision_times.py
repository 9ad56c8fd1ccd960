"""The revision-time index and its file."""

from pathlib import Path

from twisted.internet.defer import execute
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from twistedetcd.files.journal import RotatingRecordFile
from twistedetcd.files.local import LocalFiles
from twistedetcd.server.revisions import revision_times
from twistedetcd.server.revisions.revision_times import JOURNAL_RECORD_STRUCT, RevisionTimes


class RevisionTimesTests(SynchronousTestCase):
    def setUp(self):
        self.path = Path(self.mktemp())
        self.restart()

    def restart(self):
        journal = RotatingRecordFile(LocalFiles(), str(self.path), JOURNAL_RECORD_STRUCT.size, 64)
        self.times = RevisionTimes(
            lambda: self.now,
            lambda: self.revision,
            journal.read(),
            lambda record: execute(journal.append, record),
        )

    def observe(self, *samples):
        for self.now, self.revision in samples:
            self.times.observe(self.revision)

    def seconds(self, *revisions):
        return [self.times.write_time_ms(revision) / 1000 for revision in revisions]

    def test_revision_times_survive_a_restart(self):
        """A gap in the samples is covered only if nothing was written in it."""
        self.observe((100, 1), (101, 3), (200, 3), (201, 4), (300, 6))
        self.now, self.revision = 301, 7
        self.times.close()
        self.restart()
        self.assertEqual([0, 101, 101, 201, 0, 0, 301, 0], self.seconds(*range(1, 9)))
        self.assertEqual(
            [0, 1, 3, 0, 7, 0], [self.times.revision_at(s * 1000) for s in (99, 100, 150, 250, 301, 400)]
        )

    def test_damaged_record_loses_only_the_revision_timestamps_that_it_holds(self):
        self.observe((100, 1), (101, 2), (110, 2), (111, 3), (120, 3), (121, 4))
        data = bytearray(self.path.read_bytes())
        data[-50] ^= 1
        self.path.write_bytes(data + b"torn")
        self.observe((122, 5))
        self.restart()
        self.assertEqual([101, 0, 121, 122], self.seconds(2, 3, 4, 5))

    def test_later_revision_timestamps_are_dropped_when_the_clock_or_revision_goes_back(self):
        self.observe((100, 1), (101, 2), (500, 3), (501, 4), (200, 5), (201, 6), (202, 7), (300, 6), (301, 7))
        for _ in range(2):
            self.assertEqual([101, 0, 0, 201, 301], self.seconds(2, 4, 5, 6, 7))
            self.restart()

    def test_oldest_revision_times_are_dropped_from_memory_and_disk(self):
        self.patch(revision_times, "INDEXED_REVISIONS_MAX", 64)
        self.observe(*((n, n) for n in range(1, 500)))
        self.restart()
        self.assertEqual([0, 450], self.seconds(430, 450))
        self.assertLess(sum(file.stat().st_size for file in self.path.parent.iterdir()), 128 * 36)

    def test_write_error_is_logged_once_and_the_index_continues_in_memory(self):
        self.path.mkdir()
        with captured_logs() as events:
            self.observe((100, 1), (101, 2))
        self.assertEqual((1, [101]), (len(events), self.seconds(2)))
