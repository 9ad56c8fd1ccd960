"""Simulated time: the same calls in the same order, whatever a machine's own clock does."""

from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from twistedetcd.testing.clock import MachineClock, SimulatedClock


class SimulatedClockTests(SynchronousTestCase):
    """The clock of a simulated world."""

    def setUp(self) -> None:
        self.clock = SimulatedClock()
        self.fired: list[str] = []

    def test_clock_and_delayed_calls_provide_the_reactor_interfaces(self) -> None:
        verifyObject(IReactorTime, self.clock)
        verifyObject(IDelayedCall, self.clock.callLater(1, self.fired.append, "a"))

    def test_calls_run_by_time_then_by_scheduling_order(self) -> None:
        for delay, text in ((2, "d"), (1, "b"), (1, "c"), (0, "a")):
            self.clock.callLater(delay, self.fired.append, text)
        self.clock.advance(2)
        self.assertEqual(["a", "b", "c", "d"], self.fired)

    def test_call_later_inside_a_callback_counts_from_that_callbacks_scheduled_time(self) -> None:
        seen: list[float] = []
        self.clock.callLater(1, lambda: self.clock.callLater(1, lambda: seen.append(self.clock.seconds())))
        self.clock.advance(5)
        self.assertEqual([2.0], seen)
        self.assertEqual(5.0, self.clock.seconds())

    def test_finished_or_cancelled_call_cannot_be_changed(self) -> None:
        made, cancelled = self.clock.callLater(0, int), self.clock.callLater(1, self.fired.append, "x")
        cancelled.cancel()
        self.clock.advance(2)
        self.assertEqual([], self.fired)
        self.assertEqual([False, False], [made.active(), cancelled.active()])
        self.assertRaises(AlreadyCalled, made.cancel)
        self.assertRaises(AlreadyCancelled, cancelled.reset, 1)

    def test_run_until_stops_as_soon_as_its_condition_holds(self) -> None:
        for delay in (1, 2, 3):
            self.clock.callLater(delay, self.fired.append, "x")
        self.assertTrue(self.clock.run_until(10, lambda: len(self.fired) == 2))
        self.assertEqual(2.0, self.clock.seconds())
        self.assertFalse(self.clock.run_until(10, lambda: False))


class MachineClockTests(SynchronousTestCase):
    """The clock of one machine."""

    def setUp(self) -> None:
        self.world = SimulatedClock()
        self.fired: list[float] = []

    def record_time(self) -> None:
        self.fired.append(self.world.seconds())

    def test_machine_clock_at_double_rate_fires_delayed_calls_in_half_the_time(self) -> None:
        clock = MachineClock(self.world, rate=2.0, shown=100.0)
        clock.callLater(1, self.record_time)
        self.world.advance(3)
        self.assertEqual([0.5], self.fired)
        self.assertEqual(106.0, clock.seconds())

    def test_suspended_clock_freezes_and_then_continues_at_its_rate(self) -> None:
        clock = MachineClock(self.world, rate=2.0, shown=100.0)
        clock.callLater(4, self.record_time)
        self.world.advance(1)
        clock.suspend()
        self.world.advance(10)
        clock.callLater(0, self.record_time)
        self.assertEqual((102.0, []), (clock.seconds(), self.fired))
        clock.resume()
        self.world.advance(2)
        self.assertEqual([11.0, 12.0], self.fired)
        self.assertEqual(106.0, clock.seconds())

    def test_paused_clock_runs_overdue_calls_when_resumed(self) -> None:
        clock = MachineClock(self.world)
        clock.callLater(1, self.record_time)
        clock.callLater(2, self.record_time)
        clock.pause()
        clock.callLater(5, self.record_time)
        self.world.advance(3)
        self.assertEqual([], self.fired)
        clock.resume()
        self.world.advance(3)
        self.assertEqual([3.0, 3.0, 5.0], self.fired)

    def test_callback_runs_immediately_unless_another_is_running_or_the_clock_is_paused(self) -> None:
        clock, events = MachineClock(self.world), list[str]()

        def handle(text: str) -> None:
            events.append(text)
            if text == "a":
                clock.soon(handle, "c")
                clock.callLater(0, handle, "d")
                events.append("b")

        clock.soon(handle, "a")
        self.assertEqual(["a", "b", "c", "d"], events)
        clock.pause()
        clock.soon(handle, "e")
        self.world.advance(1)
        self.assertEqual(4, len(events))
        clock.resume()
        self.world.advance(0)
        self.assertEqual("e", events[-1])
        clock.stop()
        clock.soon(handle, "f")
        self.world.advance(1)
        self.assertEqual("e", events[-1])

    def test_stopped_clock_runs_no_calls_but_allows_cancelling(self) -> None:
        clock = MachineClock(self.world)
        pending = clock.callLater(1, self.record_time)
        clock.stop()
        late = clock.callLater(1, self.record_time)
        self.world.advance(3)
        self.assertEqual([], self.fired)
        pending.cancel()
        late.cancel()

    def test_call_that_raises_does_not_block_other_calls(self) -> None:
        clock = MachineClock(self.world)
        clock.failed = self.record_time
        clock.callLater(1, {}.__getitem__, "nothing")
        clock.callLater(1, self.record_time)
        self.world.advance(1)
        self.assertEqual([1.0, 1.0], self.fired)
