"""Simulation of a member embedded in an application whose reactor uses the wall clock."""

from collections.abc import Callable
from typing import Any

from twistedetcd.testing.clock import MachineClock
from twistedetcd.util.call_heap import TimedCall, Timers
from twistedetcd.util.monotonic import WATCHDOG_INTERVAL_SECONDS, MonotonicTimers


class WallClockReactor(Timers):
    """
    A simulated reactor whose timers follow the wall clock, so setting the clock back delays them.

    Args:
        clock: The machine's monotonic clock.
        offset: How far the wall clock is ahead of it.

    Attributes:
        running: Always true; mirrors ``IReactorCore.running``.
    """

    running = True

    def __init__(self, clock: MachineClock, offset: float) -> None:
        super().__init__()
        self._monotonic_clock = clock
        self._wall_clock_offset = offset
        self._wakeup_call: TimedCall | None = None

    def seconds(self) -> float:
        return self._monotonic_clock.seconds() + self._wall_clock_offset

    def shift_wall_clock(self, seconds: float) -> None:
        """Set the clock forward, or back by a negative number."""
        self._wall_clock_offset += seconds
        self._schedule_wakeup()

    def push(self, call: TimedCall) -> None:
        super().push(call)
        if self._wakeup_call is None or call.time - self._wall_clock_offset < self._wakeup_call.time:
            self._schedule_wakeup()

    def callFromThread(self, function: Callable[..., object], *arguments: Any) -> None:
        """Schedule a call immediately, regardless of wall clock changes."""
        self._monotonic_clock.callLater(0, function, *arguments)

    def _schedule_wakeup(self) -> None:
        if self._wakeup_call is not None and self._wakeup_call.active():
            self._wakeup_call.cancel()
        time = self.next_deadline
        self._wakeup_call = (
            None
            if time is None
            else self._monotonic_clock.callLater(max(0.0, time - self.seconds()), self._run_due_calls)
        )

    def _run_due_calls(self) -> None:
        self._wakeup_call = None
        now, newest = self.seconds(), self._last_sequence_number
        while (call := self.take(now, newest)) is not None:
            call.function(*call.arguments, **call.keywords)
        if self._wakeup_call is None:
            self._schedule_wakeup()


def monotonic_timers(reactor: WallClockReactor, clock: MachineClock) -> MonotonicTimers:
    """Return monotonic timers for an embedded member and start their periodic clock check."""
    timers = MonotonicTimers(reactor, clock.seconds)

    def check_overdue_timers() -> None:
        clock.callLater(WATCHDOG_INTERVAL_SECONDS, check_overdue_timers)
        timers.wake_if_overdue()

    check_overdue_timers()
    return timers
