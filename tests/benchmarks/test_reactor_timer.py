"""Reactor iterations are timed separately from fsyncs."""

from threading import Thread

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from benchmarks.harness.reactor_timer import TimedPoller
from tests.tiers import if_long


@if_long
class TimedPollerTests(SynchronousTestCase):
    """What counts towards a reactor iteration."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.timed = TimedPoller(self, self.clock.seconds)

    def poll(self) -> list[int]:
        """Return events after a minute of waiting."""
        self.clock.advance(60)
        return [1]

    def test_longest_reactor_iteration_time_excludes_time_spent_polling(self) -> None:
        for seconds in (1, 3, 2):
            self.clock.advance(seconds)
            self.assertEqual([1], self.timed.poll())
        self.assertEqual((3, 0), (self.timed.longest, self.timed.longest_sync))

    def test_reactor_thread_fsyncs_are_timed_apart_from_the_iteration(self) -> None:
        sync = self.timed.timed_sync(lambda seconds: self.clock.advance(seconds))
        self.clock.advance(1)
        sync(5)
        sync(4)
        self.timed.poll()
        self.assertEqual((1, 5), (self.timed.longest, self.timed.longest_sync))
        worker_thread = Thread(target=sync, args=(7,))
        worker_thread.start()
        worker_thread.join()
        self.timed.poll()
        self.assertEqual((7, 5), (self.timed.longest, self.timed.longest_sync))
