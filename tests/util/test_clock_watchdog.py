"""One thread runs the periodic checks of all clients and members."""

import threading

from twisted.trial.unittest import SynchronousTestCase

from tests.descriptors import open_descriptors
from tests.threads import refuse_threads
from tests.wall_clock import suspend_event_timeouts
from twistedetcd.util.clock_watchdog import ClockWatchdog
from twistedetcd.util.thread_refusal import ThreadRefusedError

HANG_SECONDS = 60


def resources():
    return threading.active_count(), len(open_descriptors())


class ClockWatchdogTests(SynchronousTestCase):
    def setUp(self):
        self.watchdog = ClockWatchdog(interval_seconds=0.001)

    def start(self, check):
        stop = self.watchdog.add(check)
        self.addCleanup(stop)
        return stop

    def assert_is_running(self, checked):
        for _ in range(2):
            checked.clear()
            self.assertTrue(checked.wait(HANG_SECONDS))

    def test_checks_continue_after_the_wall_clock_is_set_back(self):
        suspend_event_timeouts(self)
        checked = threading.Event()
        self.start(checked.set)
        self.assert_is_running(checked)

    def test_further_checks_need_no_thread_or_descriptor(self):
        self.start(lambda: None)
        before = resources()
        for _ in range(3):
            self.start(lambda: None)
        self.assertEqual(before, resources())

    def test_thread_runs_until_the_last_check_is_stopped(self):
        before = resources()
        for _ in range(2):
            checked = threading.Event()
            stop_first, stop_last = self.start(lambda: None), self.start(checked.set)
            stop_first()
            stop_first()
            self.assert_is_running(checked)
            stop_last()
            self.assertEqual(before, resources())

    def test_failing_check_is_logged_once_and_stops_no_other(self):
        checked = threading.Event()
        self.start(checked.set)
        self.start(lambda: 1 / 0)
        for _ in range(2):
            self.assert_is_running(checked)
        self.assertEqual(1, len(self.flushLoggedErrors(ZeroDivisionError)))

    def test_refused_thread_leaves_nothing_and_is_tried_again(self):
        before, refusal = resources(), refuse_threads(self)
        self.assertRaises(ThreadRefusedError, self.watchdog.add, lambda: None)
        self.assertEqual(before, resources())
        refusal.restore()
        checked = threading.Event()
        self.start(checked.set)
        self.assert_is_running(checked)
