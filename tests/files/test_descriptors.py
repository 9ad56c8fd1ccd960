"""The member logs a warning before it runs out of file descriptors."""

from __future__ import annotations

import resource

from twisted.internet.task import Clock
from twisted.logger import capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.files.descriptors import (
    CHECK_INTERVAL_SECONDS,
    DescriptorMonitor,
    descriptor_soft_limit,
    open_descriptor_count,
)


class DescriptorTests(SynchronousTestCase):
    def logged_warnings(self, used: int | None, limit: int) -> list[tuple[int, int]]:
        """Return the usage and the limit in each warning from one check."""
        clock = Clock()
        watch = DescriptorMonitor(clock, lambda: used, lambda: limit)
        with capturedLogs() as events:
            watch.start()
        watch.stop()
        self.assertEqual([], clock.getDelayedCalls())
        return [(event["used"], event["limit"]) for event in events]

    def test_warning_is_logged_from_80_percent_of_the_descriptor_limit(self) -> None:
        """Nothing is logged if there is no limit or the usage is unknown."""
        self.assertEqual([(800, 1000)], self.logged_warnings(800, 1000))
        self.assertEqual([], self.logged_warnings(799, 1000))
        self.assertEqual([], self.logged_warnings(10**6, resource.RLIM_INFINITY))
        self.assertEqual([], self.logged_warnings(None, 1000))

    def test_descriptor_usage_is_checked_periodically(self) -> None:
        clock, used = Clock(), [1]
        watch = DescriptorMonitor(clock, lambda: used[0], lambda: 10)
        with capturedLogs() as events:
            watch.start()
            used[0] = 9
            clock.advance(CHECK_INTERVAL_SECONDS)
        watch.stop()
        self.assertEqual(["80% of file descriptors are used"], [event["etcd_message"] for event in events])

    def test_opening_a_file_increases_the_descriptor_count(self) -> None:
        before = open_descriptor_count()
        with open(__file__, "rb"):
            self.assertEqual((before or 0) + 1, open_descriptor_count())
        self.assertLess(0, descriptor_soft_limit())
