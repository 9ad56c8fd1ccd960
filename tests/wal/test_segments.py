"""Closing the preallocator closes its file, whichever of the two threads is ahead."""

import os

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.descriptors import open_files
from twistedetcd.files.local import LocalFiles
from twistedetcd.wal.segments import SegmentPreallocator


class ClosingTests(SynchronousTestCase):
    def setUp(self):
        self.directory, self.delivery = self.mktemp(), Deferred()
        os.mkdir(self.directory)
        self.preallocator = SegmentPreallocator(
            LocalFiles(), self.directory, 4096, self.run_later, is_fsync_enabled=False
        )
        self.preallocator.prepare()

    def run_later(self, work):
        self.work = work
        return self.delivery

    def test_file_that_the_reactor_has_not_yet_received_is_closed_at_once(self):
        file = self.work()
        self.assertEqual(1, len(open_files(self.directory)))
        self.preallocator.close()
        self.assertEqual([], open_files(self.directory))
        self.delivery.callback(file)
        self.assertIsNone(self.successResultOf(self.delivery))

    def test_file_that_was_taken_stays_open(self):
        self.delivery.callback(self.work())
        self.addCleanup(self.successResultOf(self.preallocator.take()).close)
        self.preallocator.close()
        self.assertEqual(1, len(open_files(self.directory)))
