"""How long a reactor's turns take is timed apart from how long the disk does."""

from __future__ import annotations

from threading import Thread

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from benchmarks.turns import TimedPoller


class TurnTests(SynchronousTestCase):
    """What counts towards a turn."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.timed = TimedPoller(self, self.clock.seconds)

    def poll(self) -> list[int]:
        """Events come after a minute."""
        self.clock.advance(60)
        return [1]

    def test_longest(self) -> None:
        """Of all turns the longest counts, and none that the reactor waits in."""
        for seconds in (1, 3, 2):
            self.clock.advance(seconds)
            self.assertEqual([1], self.timed.poll())
        self.assertEqual((3, 0), (self.timed.longest, self.timed.longest_sync))

    def test_disk(self) -> None:
        """A sync in the reactor's thread is no part of the turn; one in another thread holds nobody up."""
        sync = self.timed.timed_sync(lambda seconds: self.clock.advance(seconds))
        self.clock.advance(1)
        sync(5)
        sync(4)
        self.timed.poll()
        self.assertEqual((1, 5), (self.timed.longest, self.timed.longest_sync))
        elsewhere = Thread(target=sync, args=(7,))
        elsewhere.start()
        elsewhere.join()
        self.timed.poll()
        self.assertEqual((7, 5), (self.timed.longest, self.timed.longest_sync))
