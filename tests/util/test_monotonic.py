"""Timers fire when they are due, however the wall clock is changed."""

import threading
import time
import weakref
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any
from unittest import mock

from twisted.internet import reactor as global_reactor
from twisted.internet.asyncioreactor import AsyncioSelectorReactor
from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.internet.interfaces import (
    IDelayedCall,
    IReactorCore,
    IReactorFromThreads,
    IReactorTCP,
    IReactorTime,
)
from twisted.internet.protocol import ClientFactory, Factory
from twisted.internet.task import Clock
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from tests.wall_clock import suspend_event_timeouts
from twistedetcd.files.descriptors import open_descriptor_count
from twistedetcd.util import monotonic
from twistedetcd.util.call_heap import STALE_HEAP_ENTRIES_MAX
from twistedetcd.util.monotonic import (
    TIMER_OVERDUE_SECONDS,
    WATCHDOG_INTERVAL_SECONDS,
    MonotonicTimers,
    monotonic_reactor,
    seconds_since_boot,
)

HOUR = 3600.0
reactor: Any = global_reactor


class SecondsSinceBootTests(SynchronousTestCase):
    AWAKE_SECONDS = 5.0

    def read_clock(self, platform: str, **clocks: float) -> float:
        """Return the seconds since boot on a platform whose `time` module has clocks with these readings."""
        module = SimpleNamespace(monotonic=lambda: self.AWAKE_SECONDS, clock_gettime=clocks.__getitem__)
        vars(module).update({name: name for name in clocks})
        with mock.patch.multiple(monotonic, time=module, sys=SimpleNamespace(platform=platform)):
            return seconds_since_boot()

    def test_sleep_counts_on_linux(self) -> None:
        seconds = self.read_clock("linux", CLOCK_BOOTTIME=HOUR, CLOCK_MONOTONIC_RAW=self.AWAKE_SECONDS)
        self.assertEqual(HOUR, seconds)

    def test_sleep_counts_on_macos(self) -> None:
        seconds = self.read_clock("darwin", CLOCK_MONOTONIC_RAW=HOUR, CLOCK_UPTIME_RAW=self.AWAKE_SECONDS)
        self.assertEqual(HOUR, seconds)

    def test_system_without_such_a_clock_uses_the_monotonic_one(self) -> None:
        self.assertEqual(self.AWAKE_SECONDS, self.read_clock("win32"))


class WallClockReactor(Clock):
    """A fake reactor with a settable wall clock, which queues calls from other threads."""

    def __init__(self) -> None:
        super().__init__()
        self.monotonic_now = 0.0
        self.rightNow = 1e9
        self.running = True
        self.thread_calls: list[Callable[[], None]] = []

    def callFromThread(self, function: Callable[[], None]) -> None:
        """See `IReactorFromThreads`."""
        self.thread_calls.append(function)

    def step_wall_clock(self, seconds: float) -> None:
        """Step the wall clock forward or back."""
        self.rightNow += seconds

    def iterate(self) -> None:
        """Run one reactor iteration; calls scheduled during it run in the next."""
        thread_calls, self.thread_calls = self.thread_calls, []
        for function in thread_calls:
            function()
        for call in [call for call in self.calls if call.getTime() <= self.rightNow]:
            if call.active():
                self.calls.remove(call)
                call.called = 1
                call.func(*call.args, **call.kw)


class TimersCase(SynchronousTestCase):
    """Monotonic timers on a `WallClockReactor`; `advance` stands in for the watchdog thread."""

    def setUp(self) -> None:
        self.reactor = WallClockReactor()
        self.timers = MonotonicTimers(self.reactor, lambda: self.reactor.monotonic_now)
        self.fired: list[tuple[str, float]] = []

    def record(self, text: str) -> None:
        self.fired.append((text, round(self.reactor.monotonic_now, 3)))

    def advance(self, seconds: float) -> None:
        """Let real time pass, checking for overdue timers and iterating the reactor."""
        for _ in range(round(seconds / WATCHDOG_INTERVAL_SECONDS)):
            self.reactor.monotonic_now += WATCHDOG_INTERVAL_SECONDS
            self.reactor.rightNow += WATCHDOG_INTERVAL_SECONDS
            self.timers.wake_if_overdue()
            self.reactor.iterate()


class MonotonicTimersTests(TimersCase):
    """`MonotonicTimers` under wall clock steps."""

    def test_timers_provide_ireactortime_and_return_idelayedcall(self) -> None:
        verifyObject(IReactorTime, self.timers)
        verifyObject(IDelayedCall, self.timers.callLater(1, self.record, "a"))

    def test_timers_fire_on_time_without_watchdog_when_clock_is_unchanged(self) -> None:
        for delay, text in ((2.0, "b"), (1.0, "a"), (0.0, "now")):
            self.timers.callLater(delay, self.record, text)
        self.reactor.iterate()
        for _ in range(2):
            self.reactor.monotonic_now += 1.0
            self.reactor.rightNow += 1.0
            self.reactor.iterate()
            self.timers.wake_if_overdue()
        self.assertEqual([], self.reactor.thread_calls)
        self.assertEqual([("now", 0.0), ("a", 1.0), ("b", 2.0)], self.fired)

    def test_timer_fires_nearly_on_time_after_wall_clock_steps_back(self) -> None:
        for delay in (0.0, 0.5, 5.0):
            self.fired.clear()
            due = self.reactor.monotonic_now + delay
            self.timers.callLater(delay, self.record, "a")
            self.reactor.step_wall_clock(-HOUR)
            self.advance(delay + 2 * WATCHDOG_INTERVAL_SECONDS)
            [(_, fired_at)] = self.fired
            self.assertTrue(
                due <= fired_at <= due + WATCHDOG_INTERVAL_SECONDS + TIMER_OVERDUE_SECONDS + 0.001,
                (due, fired_at),
            )

    def test_timer_does_not_fire_early_after_wall_clock_steps_forward(self) -> None:
        self.timers.callLater(5.0, self.record, "a")
        for _ in range(3):
            self.reactor.step_wall_clock(HOUR)
            self.advance(1.0)
        self.assertEqual([], self.fired)
        self.advance(3.0)
        [(_, fired_at)] = self.fired
        self.assertTrue(5.0 <= fired_at <= 5.0 + WATCHDOG_INTERVAL_SECONDS, fired_at)

    def test_timers_keep_their_order_across_repeated_clock_steps(self) -> None:
        for number in range(50):
            self.timers.callLater((number * 7 % 50) / 10, self.record, f"{number * 7 % 50:02}")
        for step in (-HOUR, HOUR, -1.0, 1.0, -24 * HOUR):
            self.reactor.step_wall_clock(step)
            self.advance(1.2)
        self.assertEqual([f"{number:02}" for number in range(50)], [text for text, _ in self.fired])
        for text, fired_at in self.fired:
            self.assertLessEqual(fired_at - int(text) / 10, 2 * WATCHDOG_INTERVAL_SECONDS)

    def test_timer_scheduled_after_clock_step_is_not_delayed_by_older_ones(self) -> None:
        self.timers.callLater(1.0, self.record, "b")
        self.reactor.step_wall_clock(-HOUR)
        self.timers.callLater(0, self.record, "a")
        self.reactor.iterate()
        self.assertEqual([("a", 0.0)], self.fired)
        self.advance(1.2)
        self.timers.callLater(1.0, self.record, "c")
        self.reactor.monotonic_now += 1.0
        self.reactor.rightNow += 1.0
        self.reactor.iterate()
        self.assertEqual(["a", "b", "c"], [text for text, _ in self.fired])

    def test_watchdog_does_not_wake_a_stopped_reactor(self) -> None:
        self.timers.callLater(0, self.record, "a")
        self.reactor.monotonic_now += 1.0
        self.reactor.running = False
        self.timers.wake_if_overdue()
        self.assertEqual([], self.reactor.thread_calls)

    def test_cancelled_call_never_fires_and_finished_calls_cannot_be_changed(self) -> None:
        called, cancelled = (
            self.timers.callLater(0, self.record, "a"),
            self.timers.callLater(1, self.record, "b"),
        )
        self.assertEqual([called, cancelled], self.timers.getDelayedCalls())
        cancelled.cancel()
        self.reactor.step_wall_clock(-HOUR)
        self.advance(2.0)
        self.assertEqual(["a"], [text for text, _ in self.fired])
        self.assertEqual([False, False], [called.active(), cancelled.active()])
        self.assertRaises(AlreadyCalled, called.delay, 1)
        self.assertRaises(AlreadyCancelled, cancelled.cancel)
        self.assertEqual([], self.timers.getDelayedCalls())

    def test_rescheduled_call_fires_once_at_its_final_time(self) -> None:
        postponed = self.timers.callLater(1, self.record, "off")
        expedited = self.timers.callLater(9, self.record, "forward")
        postponed.delay(2)
        postponed.reset(4)
        expedited.reset(2)
        self.assertEqual((4.0, 2.0), (postponed.getTime(), expedited.getTime()))
        self.assertEqual({postponed, expedited}, set(self.timers.getDelayedCalls()))
        self.reactor.step_wall_clock(-HOUR)
        self.advance(10.0)
        self.assertEqual(["forward", "off"], [text for text, _ in self.fired])

    def test_call_scheduled_by_a_timer_runs_in_the_next_iteration(self) -> None:
        """This lets the reactor handle I/O in between."""

        def reschedule() -> None:
            self.record("a")
            self.timers.callLater(0, reschedule)

        self.timers.callLater(0, reschedule)
        for turns in (1, 2, 3):
            self.reactor.iterate()
            self.assertEqual(turns, len(self.fired))

    def test_failing_call_is_logged_and_does_not_stop_other_calls(self) -> None:
        self.timers.callLater(0, lambda: 1 // 0)
        self.timers.callLater(0, self.record, "a")
        self.reactor.iterate()
        self.assertEqual(1, len(self.flushLoggedErrors(ZeroDivisionError)))
        self.assertEqual(["a"], [text for text, _ in self.fired])

    def test_cancelled_call_releases_its_function_and_arguments_at_once(self) -> None:
        argument = {"held"}
        held = weakref.ref(argument)
        self.timers.callLater(60, argument.add, argument, also=argument).cancel()
        del argument
        self.assertIsNone(held())

    def test_reset_and_cancelled_calls_do_not_accumulate_in_the_heap(self) -> None:
        long_running = self.timers.callLater(60, self.record, "a")
        for _ in range(1000):
            long_running.reset(60)
            self.timers.callLater(5, self.record, "b").cancel()
        self.assertLess(len(self.timers._timed_call_heap), STALE_HEAP_ENTRIES_MAX + 3)

    def test_resetting_wakeups_leaves_one_reactor_timer_for_the_next_pending_call(self) -> None:
        self.timers.callLater(5, self.record, "a").cancel()
        self.timers.callLater(7, self.record, "b")
        self.timers.reschedule_reactor_wakeups()
        [wake] = self.reactor.getDelayedCalls()
        self.assertEqual(7.0, wake.getTime() - self.reactor.seconds())


class MonotonicReactorViewTests(SynchronousTestCase):
    """The monotonic view of an application's reactor."""

    def view(self) -> Any:
        """Return a monotonic view of the global reactor."""
        view, cleanup = monotonic_reactor(reactor)
        self.addCleanup(cleanup)
        return view

    def test_monotonic_wrapper_provides_reactor_interfaces_and_shares_the_reactors_state(self) -> None:
        view = self.view()
        for interface in (IReactorTime, IReactorCore, IReactorTCP, IReactorFromThreads):
            verifyObject(interface, view)
        self.assertIs(reactor.nameResolver, view.nameResolver)
        self.assertIs(reactor.getThreadPool(), view.getThreadPool())
        self.assertEqual(reactor.getReaders(), view.getReaders())

    def test_view_uses_monotonic_clock_and_leaves_the_reactor_unchanged(self) -> None:
        view, existing_calls = self.view(), reactor.getDelayedCalls()
        before = time.monotonic()
        self.assertTrue(before <= view.seconds() <= time.monotonic())
        self.assertGreater(reactor.seconds(), 1e9)
        call = view.callLater(100, int)
        self.assertEqual([call], view.getDelayedCalls())
        self.assertNotIn(call, reactor.getDelayedCalls())
        call.cancel()
        self.assertLessEqual(len(reactor.getDelayedCalls()), len(existing_calls) + 1)

    def test_connect_timeout_and_port_shutdown_are_scheduled_on_the_monotonic_clock(self) -> None:
        view = self.view()
        port = view.listenTCP(0, Factory(), interface="127.0.0.1")
        connector = view.connectTCP("127.0.0.1", port.getHost().port, ClientFactory(), timeout=30)
        self.assertIn(connector.timeoutID, view.getDelayedCalls())
        connector.stopConnecting()
        port.stopListening()
        self.assertEqual(2, len(view.getDelayedCalls()))
        while view.getDelayedCalls():
            reactor.iterate(0.01)

    def test_call_from_thread_runs_through_a_view_of_the_asyncio_reactor(self) -> None:
        """That reactor implements ``callFromThread`` as a timer."""
        asyncio_reactor = AsyncioSelectorReactor()
        self.addCleanup(asyncio_reactor._asyncioEventloop.close)
        view, cleanup = monotonic_reactor(asyncio_reactor)
        self.addCleanup(cleanup)
        fired: list[str] = []
        view.callFromThread(fired.append, "a")
        while not fired:
            asyncio_reactor.iterate(0)
        self.assertEqual([], view.getDelayedCalls())

    def test_clock_step_back_inside_a_timer_does_not_starve_asyncio_loop(self) -> None:
        asyncio_reactor: Any = AsyncioSelectorReactor()
        loop = asyncio_reactor._asyncioEventloop
        self.addCleanup(loop.close)
        wall = [1e9]
        asyncio_reactor.seconds = lambda: wall[0]
        view, cleanup = monotonic_reactor(asyncio_reactor)
        self.addCleanup(cleanup)
        calls: list[str] = []

        def timer() -> None:
            wall[0] = 1e9 - HOUR
            calls.append("timer")
            if len(calls) < 1000:
                view.callLater(0, timer)

        def other() -> None:
            calls.append("other")
            if len(calls) < 1000:
                loop.call_soon(other)

        view.callLater(0, timer)
        loop.call_soon(other)
        while len(calls) < 1000:
            asyncio_reactor.iterate(0)
        self.assertGreater(calls.count("other"), 300)

    def test_fake_or_already_monotonic_reactor_is_returned_unchanged(self) -> None:
        threads = threading.active_count()
        view = self.view()
        for other in (Clock(), MemoryReactorClock(), view):
            found, cleanup = monotonic_reactor(other)
            self.assertIs(other, found)
            cleanup()
        self.assertEqual(threads + 1, threading.active_count())

    def test_missed_timers_are_looked_for_on_a_python_whose_locks_follow_the_wall_clock(self) -> None:
        suspend_event_timeouts(self)
        checked = threading.Event()
        self.patch(MonotonicTimers, "wake_if_overdue", lambda timers: checked.set())
        self.view()
        self.assertTrue(checked.wait(60))

    def test_cleanup_leaves_no_thread_descriptor_or_reactor_timer(self) -> None:
        threads, existing_calls = threading.active_count(), reactor.getDelayedCalls()
        descriptors = open_descriptor_count()
        view, cleanup = monotonic_reactor(reactor)
        view.callLater(100, int).cancel()
        cleanup()
        self.assertEqual((threads, existing_calls), (threading.active_count(), reactor.getDelayedCalls()))
        self.assertEqual(descriptors, open_descriptor_count())
