"""When a member shrinks its file automatically."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

from twisted.internet.defer import fail, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.server.space.autodefrag import AutoDefragmentation, DefragmentationContext

FILE_BYTES = 32 * 1024 * 1024


class AutoDefragmentationTests(SynchronousTestCase):
    def start(self, threshold_percent, compact_revision=-1):
        self.clock, self.size, self.used = Clock(), FILE_BYTES, 0
        self.store = SimpleNamespace(compacted=0, compact_revision=compact_revision)
        self.defragmentation = Mock(running=False)
        self.defragmentation.run.side_effect = self.defragment
        write_buffer = Mock(
            size_bytes=lambda: self.size, size_in_use_bytes=lambda: self.used, record_size_upper_bound=100
        )
        reports = Mock(poll=AsyncMock(return_value={}))
        context = DefragmentationContext(reports, lambda: 0.5, Mock())
        member = Mock(store=self.store, write_buffer=write_buffer)
        automatic = AutoDefragmentation(self.clock, threshold_percent, member, self.defragmentation, context)
        automatic.start()
        return automatic

    def defragment(self):
        self.size = self.used
        return succeed(None)

    def runs_after(self, seconds):
        self.clock.pump([1] * seconds)
        return self.defragmentation.run.call_count

    def runs_after_compaction(self, size=FILE_BYTES, used=0):
        self.size, self.used = size, used
        self.store.compacted += 1
        return self.runs_after(1)

    def test_the_flag_acts_only_after_compacting_a_large_database_that_is_half_free(self):
        self.start(50)
        self.assertEqual(0, self.runs_after(10))
        self.assertEqual(0, self.runs_after_compaction(size=FILE_BYTES - 1))
        self.assertEqual(0, self.runs_after_compaction(used=FILE_BYTES // 2 + 1))
        self.assertEqual(1, self.runs_after_compaction(used=FILE_BYTES // 2))

    def test_runs_are_ten_minutes_apart(self):
        self.start(50)
        self.assertEqual([1, 1], [self.runs_after_compaction() for _ in range(2)])
        self.assertEqual([1, 2], [self.runs_after(598), self.runs_after(1)])

    def test_a_failed_run_is_repeated_after_ten_minutes(self):
        self.start(50)
        self.defragmentation.run.side_effect = lambda: fail(OSError("full"))
        self.runs_after_compaction()
        self.assertEqual([1, 2], [self.runs_after(599), self.runs_after(1)])

    def test_without_the_flag_half_of_the_file_must_stay_free_for_ten_minutes(self):
        self.start(0)
        self.runs_after(500)
        self.runs_after_compaction(used=FILE_BYTES)
        self.used = 0
        self.assertEqual([0, 1], [self.runs_after(599), self.runs_after(1)])

    def test_a_request_for_space_has_no_pause(self):
        automatic = self.start(50)
        self.runs_after_compaction()
        automatic.try_to_run()
        self.assertEqual(2, self.runs_after(0))

    def test_compactions_before_the_start_count_until_the_first_run(self):
        automatic = self.start(0, compact_revision=5)
        self.assertGreater(automatic.deleted_bytes, 2**63)
        automatic.try_to_run()
        self.store.compacted += 3
        self.assertEqual(300, automatic.deleted_bytes)

    def test_a_run_that_was_already_in_progress_does_not_count_as_tried(self):
        automatic = self.start(0)
        self.store.compacted, self.defragmentation.running = 3, True
        automatic.try_to_run()
        self.assertEqual((0, 300), (self.runs_after(0), automatic.deleted_bytes))
