"""The order of compactions, and the waits for their end."""

from typing import Any

from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.errors import StoppedError
from twistedetcd.server.scheduler import Scheduler
from twistedetcd.server.storage.compaction_queue import CompactionQueue


class CompactionQueueTests(SynchronousTestCase):
    """Compactions run sequentially, and `when_idle` fires when all have finished."""

    def setUp(self) -> None:
        self.clock, self.log = Clock(), []
        self.failures: list[Failure] = []
        self.slices = Scheduler(self.clock, 1.0)
        self.queue = CompactionQueue(self.slices, self.failures.append, lambda: 0.0)

    def work(self, name: str, error: Exception | None = None) -> Any:
        """Two slices."""
        for number in range(2):
            self.log.append((name, number))
            yield
        if error is not None:
            raise error

    def test_compactions_run_one_after_another(self) -> None:
        self.successResultOf(self.queue.when_idle())
        for name in "ab":
            self.queue.add(1, self.work(name))
        idle = self.queue.when_idle()
        self.clock.pump([1.0] * 5)
        self.assertNoResult(idle)
        self.clock.pump([1.0])
        self.successResultOf(idle)
        self.assertEqual([("a", 0), ("a", 1), ("b", 0), ("b", 1)], self.log)
        self.queue.add(3, self.work("c"))
        self.assertNoResult(self.queue.when_idle())

    def test_stop_fails_current_and_later_waits_for_compaction(self) -> None:
        self.queue.add(1, self.work("a"))
        idle = self.queue.when_idle()
        self.slices.stop()
        self.failureResultOf(idle, StoppedError)
        self.failureResultOf(self.queue.when_idle(), StoppedError)
        self.assertEqual([], self.failures)

    def test_failing_compaction_is_reported_as_fatal(self) -> None:
        self.queue.add(1, self.work("a", KeyError("record")))
        idle = self.queue.when_idle()
        self.clock.pump([1.0] * 3)
        self.failureResultOf(idle, StoppedError)
        [failure] = self.failures
        failure.trap(KeyError)
