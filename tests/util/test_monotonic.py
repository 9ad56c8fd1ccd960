"""Whatever becomes of the wall's clock, a member's timers come when they are due."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any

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

from twistedetcd.util.monotonic import LATE_SECONDS, LOOK_SECONDS, MonotonicTimers, steady
from twistedetcd.util.timers import USELESS_MAX

HOUR = 3600.0
reactor: Any = global_reactor


class WallReactor(Clock):
    """A reactor whose own clock somebody sets, and what comes to it from another thread."""

    def __init__(self) -> None:
        super().__init__()
        self.true = 0.0
        self.rightNow = 1e9
        self.running = True
        self.asked: list[Callable[[], None]] = []

    def callFromThread(self, function: Callable[[], None]) -> None:
        """See `IReactorFromThreads`."""
        self.asked.append(function)

    def set(self, seconds: float) -> None:
        """Its clock is set, so much forward or back."""
        self.rightNow += seconds

    def turn(self) -> None:
        """One turn; what is asked for in it comes in the next one."""
        asked, self.asked = self.asked, []
        for function in asked:
            function()
        for call in [call for call in self.calls if call.getTime() <= self.rightNow]:
            if call.active():
                self.calls.remove(call)
                call.called = 1
                call.func(*call.args, **call.kw)


class TimersCase(SynchronousTestCase):
    """Timers on such a reactor; what a real watcher does ten times a second, `passes` does."""

    def setUp(self) -> None:
        self.reactor = WallReactor()
        self.timers = MonotonicTimers(self.reactor, lambda: self.reactor.true)
        self.said: list[tuple[str, float]] = []

    def say(self, text: str) -> None:
        self.said.append((text, round(self.reactor.true, 3)))

    def passes(self, seconds: float) -> None:
        """True time passes, and the reactor turns."""
        for _ in range(round(seconds / LOOK_SECONDS)):
            self.reactor.true += LOOK_SECONDS
            self.reactor.rightNow += LOOK_SECONDS
            self.timers.look()
            self.reactor.turn()


class SteadyTimersTests(TimersCase):
    """Timers, and a clock that somebody sets."""

    def test_contract(self) -> None:
        """They are a reactor's clock, and its calls are a reactor's calls."""
        verifyObject(IReactorTime, self.timers)
        verifyObject(IDelayedCall, self.timers.callLater(1, self.say, "a"))

    def test_nobody_sets_it(self) -> None:
        """Without steps the reactor makes each call in time by itself, and nothing comes from a thread."""
        for delay, text in ((2.0, "b"), (1.0, "a"), (0.0, "now")):
            self.timers.callLater(delay, self.say, text)
        self.reactor.turn()
        for _ in range(2):
            self.reactor.true += 1.0
            self.reactor.rightNow += 1.0
            self.reactor.turn()
            self.timers.look()
        self.assertEqual([], self.reactor.asked)
        self.assertEqual([("now", 0.0), ("a", 1.0), ("b", 2.0)], self.said)

    def test_set_back(self) -> None:
        """Set back while something waits, or between its being asked for and the turn, it is hardly late."""
        for delay in (0.0, 0.5, 5.0):
            self.said.clear()
            due = self.reactor.true + delay
            self.timers.callLater(delay, self.say, "a")
            self.reactor.set(-HOUR)
            self.passes(delay + 2 * LOOK_SECONDS)
            [(_, made)] = self.said
            self.assertTrue(due <= made <= due + LOOK_SECONDS + LATE_SECONDS + 0.001, (due, made))

    def test_set_forward(self) -> None:
        """Set forward, nothing comes before it is due."""
        self.timers.callLater(5.0, self.say, "a")
        for _ in range(3):
            self.reactor.set(HOUR)
            self.passes(1.0)
        self.assertEqual([], self.said)
        self.passes(3.0)
        [(_, made)] = self.said
        self.assertTrue(5.0 <= made <= 5.0 + LOOK_SECONDS, made)

    def test_set_again_and_again(self) -> None:
        """Many timers keep their order, however often it is set while they wait."""
        for number in range(50):
            self.timers.callLater((number * 7 % 50) / 10, self.say, f"{number * 7 % 50:02}")
        for step in (-HOUR, HOUR, -1.0, 1.0, -24 * HOUR):
            self.reactor.set(step)
            self.passes(1.2)
        self.assertEqual([f"{number:02}" for number in range(50)], [text for text, _ in self.said])
        for text, made in self.said:
            self.assertLessEqual(made - int(text) / 10, 2 * LOOK_SECONDS)

    def test_asked_for_after_a_step(self) -> None:
        """What is asked for after a step does not wait for what the reactor will call an hour late."""
        self.timers.callLater(1.0, self.say, "b")
        self.reactor.set(-HOUR)
        self.timers.callLater(0, self.say, "a")
        self.reactor.turn()
        self.assertEqual([("a", 0.0)], self.said)
        self.passes(1.2)
        self.timers.callLater(1.0, self.say, "c")
        self.reactor.true += 1.0
        self.reactor.rightNow += 1.0
        self.reactor.turn()
        self.assertEqual(["a", "b", "c"], [text for text, _ in self.said])

    def test_not_running(self) -> None:
        """A reactor that does not run yet, or not any more, is not asked again and again."""
        self.timers.callLater(0, self.say, "a")
        self.reactor.true += 1.0
        self.reactor.running = False
        self.timers.look()
        self.assertEqual([], self.reactor.asked)

    def test_over(self) -> None:
        """What was cancelled is not made, after a step neither, and what is over cannot be changed."""
        made, cancelled = self.timers.callLater(0, self.say, "a"), self.timers.callLater(1, self.say, "b")
        self.assertEqual([made, cancelled], self.timers.getDelayedCalls())
        cancelled.cancel()
        self.reactor.set(-HOUR)
        self.passes(2.0)
        self.assertEqual(["a"], [text for text, _ in self.said])
        self.assertEqual([False, False], [made.active(), cancelled.active()])
        self.assertRaises(AlreadyCalled, made.delay, 1)
        self.assertRaises(AlreadyCancelled, cancelled.cancel)
        self.assertEqual([], self.timers.getDelayedCalls())

    def test_moved(self) -> None:
        """A call that is put off or brought forward is made once, at its last time."""
        off = self.timers.callLater(1, self.say, "off")
        forward = self.timers.callLater(9, self.say, "forward")
        off.delay(2)
        off.reset(4)
        forward.reset(2)
        self.assertEqual((4.0, 2.0), (off.getTime(), forward.getTime()))
        self.assertEqual({off, forward}, set(self.timers.getDelayedCalls()))
        self.reactor.set(-HOUR)
        self.passes(10.0)
        self.assertEqual(["forward", "off"], [text for text, _ in self.said])

    def test_next_turn(self) -> None:
        """What a call asks for comes in another turn, so that what others sent is read in between."""

        def again() -> None:
            self.say("a")
            self.timers.callLater(0, again)

        self.timers.callLater(0, again)
        for turns in (1, 2, 3):
            self.reactor.turn()
            self.assertEqual(turns, len(self.said))

    def test_failure(self) -> None:
        """One that fails is logged, and does not stop the others."""
        self.timers.callLater(0, lambda: 1 // 0)
        self.timers.callLater(0, self.say, "a")
        self.reactor.turn()
        self.assertEqual(1, len(self.flushLoggedErrors(ZeroDivisionError)))
        self.assertEqual(["a"], [text for text, _ in self.said])

    def test_nothing_kept(self) -> None:
        """Time-outs that are put off or cancelled all the time leave no trace."""
        lasting = self.timers.callLater(60, self.say, "a")
        for _ in range(1000):
            lasting.reset(60)
            self.timers.callLater(5, self.say, "b").cancel()
        self.assertLess(len(self.timers._heap), USELESS_MAX + 3)

    def test_settled(self) -> None:
        """In the end the reactor has only what somebody still waits for."""
        self.timers.callLater(5, self.say, "a").cancel()
        self.timers.callLater(7, self.say, "b")
        self.timers.settle()
        [wake] = self.reactor.getDelayedCalls()
        self.assertEqual(7.0, wake.getTime() - self.reactor.seconds())


class SteadyReactorTests(SynchronousTestCase):
    """A reactor of somebody else."""

    def view(self) -> Any:
        """The real one, as a member sees it."""
        view, end = steady(reactor)
        self.addCleanup(end)
        return view

    def test_contract(self) -> None:
        """It provides what the reactor does, and shares what that has."""
        view = self.view()
        for interface in (IReactorTime, IReactorCore, IReactorTCP, IReactorFromThreads):
            verifyObject(interface, view)
        self.assertIs(reactor.nameResolver, view.nameResolver)
        self.assertIs(reactor.getThreadPool(), view.getThreadPool())
        self.assertEqual(reactor.getReaders(), view.getReaders())

    def test_time(self) -> None:
        """It shows the monotonic clock, and the reactor goes on as it was."""
        view, own = self.view(), reactor.getDelayedCalls()
        before = time.monotonic()
        self.assertTrue(before <= view.seconds() <= time.monotonic())
        self.assertGreater(reactor.seconds(), 1e9)
        call = view.callLater(100, int)
        self.assertEqual([call], view.getDelayedCalls())
        self.assertNotIn(call, reactor.getDelayedCalls())
        call.cancel()
        self.assertLessEqual(len(reactor.getDelayedCalls()), len(own) + 1)

    def test_sockets(self) -> None:
        """Attempts to connect are given up, and ports closed, by its clock and not by the wall's."""
        view = self.view()
        port = view.listenTCP(0, Factory(), interface="127.0.0.1")
        connector = view.connectTCP("127.0.0.1", port.getHost().port, ClientFactory(), timeout=30)
        self.assertIn(connector.timeoutID, view.getDelayedCalls())
        connector.stopConnecting()
        port.stopListening()
        self.assertEqual(2, len(view.getDelayedCalls()))
        while view.getDelayedCalls():
            reactor.iterate(0.01)

    def test_other_reactors(self) -> None:
        """What comes from threads is in time on asyncio's reactor, too, where it is a timer."""
        theirs = AsyncioSelectorReactor()
        self.addCleanup(theirs._asyncioEventloop.close)
        view, end = steady(theirs)
        self.addCleanup(end)
        said: list[str] = []
        view.callFromThread(said.append, "a")
        while not said:
            theirs.iterate(0)
        self.assertEqual([], view.getDelayedCalls())

    def test_set_back_in_a_turn_of_asyncio(self) -> None:
        """Set back while timers are called, the clock keeps asyncio's reactor from nothing else."""
        theirs: Any = AsyncioSelectorReactor()
        loop = theirs._asyncioEventloop
        self.addCleanup(loop.close)
        wall = [1e9]
        theirs.seconds = lambda: wall[0]
        view, end = steady(theirs)
        self.addCleanup(end)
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
            theirs.iterate(0)
        self.assertGreater(calls.count("other"), 300)

    def test_taken_as_it_is(self) -> None:
        """A test's reactor, or one that is steady, needs no view and no thread."""
        threads = threading.active_count()
        view = self.view()
        for other in (Clock(), MemoryReactorClock(), view):
            found, end = steady(other)
            self.assertIs(other, found)
            end()
        self.assertEqual(threads + 1, threading.active_count())

    def test_end(self) -> None:
        """In the end no thread is left, nor a timer that nobody waits for."""
        threads, own = threading.active_count(), reactor.getDelayedCalls()
        view, end = steady(reactor)
        view.callLater(100, int).cancel()
        end()
        self.assertEqual((threads, own), (threading.active_count(), reactor.getDelayedCalls()))
