"""When a member defragments automatically."""

from unittest.mock import Mock

from twisted.internet.defer import fail, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.server.storage.autodefrag import (
    COOLDOWN_SECONDS,
    DEFRAGMENT_DATABASE_BYTES_MIN,
    AutoDefragmentation,
)


class AutoDefragmentationTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.storage = Clock(), Mock()
        self.size, self.used = DEFRAGMENT_DATABASE_BYTES_MIN, 0
        self.storage.compactions.last_finished_at = None
        self.storage.committer.flush = lambda: succeed(None)
        self.storage.defragmentation.run.side_effect = self.defragment
        pending = Mock(size_bytes=lambda: self.size, size_in_use_bytes=lambda: self.used)
        AutoDefragmentation(self.clock, 50, pending, self.storage).start()

    def defragment(self):
        self.size = self.used
        return succeed(None)

    def runs_after(self, seconds):
        self.clock.advance(seconds)
        return self.storage.defragmentation.run.call_count

    def runs_after_compaction(self, size=DEFRAGMENT_DATABASE_BYTES_MIN, used=0):
        self.size, self.used = size, used
        self.storage.compactions.last_finished_at = self.clock.seconds()
        return self.runs_after(1)

    def test_auto_defrag_runs_only_after_compacting_a_large_database_that_is_half_free(self):
        self.assertEqual(0, self.runs_after(10))
        self.assertEqual(0, self.runs_after_compaction(size=DEFRAGMENT_DATABASE_BYTES_MIN - 1))
        self.assertEqual(0, self.runs_after_compaction(used=DEFRAGMENT_DATABASE_BYTES_MIN // 2 + 1))
        self.assertEqual(1, self.runs_after_compaction(used=DEFRAGMENT_DATABASE_BYTES_MIN // 2))

    def test_compaction_during_the_cooldown_triggers_a_defrag_when_the_cooldown_ends(self):
        self.assertEqual([1, 1], [self.runs_after_compaction() for _ in range(2)])
        self.assertEqual(2, self.runs_after(COOLDOWN_SECONDS))

    def test_each_failed_defragmentation_doubles_the_retry_delay(self):
        self.storage.defragmentation.run.side_effect = lambda: fail(OSError("full"))
        self.runs_after_compaction()
        self.assertEqual([1, 2, 2, 2, 2, 3], [self.runs_after(COOLDOWN_SECONDS) for _ in range(6)])
