"""
Deterministic simulated clocks: one for global time, and one for each machine.

These use `Timers` because ``task.Clock`` sorts all pending calls at every step, and a simulated cluster
schedules about a thousand calls per second.
"""

from collections.abc import Callable
from math import inf
from typing import Any

from twisted.internet.interfaces import IReactorTime

from twistedetcd.util.call_heap import TimedCall, Timers

__all__ = ["MachineClock", "SimulatedClock", "soon"]

ROUNDING_ERROR_SECONDS = 1e-6
"""Upper bound on the rounding error of converting global time to machine time and back."""


def soon(clock: IReactorTime, function: Callable[..., object], *arguments: Any) -> None:
    """Call a function through `MachineClock.soon`, or through ``callLater(0)`` on any other clock."""
    if isinstance(clock, MachineClock):
        clock.soon(function, *arguments)
    else:
        clock.callLater(0, function, *arguments)


class SimulatedClock(Timers):
    """The global clock of a simulation, starting at 0."""

    def __init__(self) -> None:
        super().__init__()
        self._current_time_seconds = 0.0

    def seconds(self) -> float:
        return self._current_time_seconds

    def advance(self, seconds: float) -> None:
        """Advance the clock, running each scheduled call at its due time."""
        self.run_until(self._current_time_seconds + seconds)

    def run_until(self, until: float, done: Callable[[], bool] | None = None) -> bool:
        """
        Advance the clock to a given time, or until ``done`` returns true.

        Args:
            until: The absolute time at which to stop.
            done: Predicate evaluated after each scheduled call.

        Returns:
            Whether ``done`` returned true.
        """
        while (call := self.take(until)) is not None:
            if call.time > self._current_time_seconds:
                self._current_time_seconds = call.time
            call.function(*call.arguments, **call.keywords)
            if done is not None and done():
                return True
        self._current_time_seconds = max(self._current_time_seconds, until)
        return False

    def pump(self, timings: list[float]) -> None:
        """Advance the clock by each interval in turn, like ``task.Clock.pump``."""
        for seconds in timings:
            self.advance(seconds)


class MachineClock(Timers):
    """
    The monotonic clock and scheduler of one simulated machine.

    The clock runs at its own rate and stops while the machine is suspended, but never jumps.  The wall clock
    is not simulated.

    Args:
        world: The global clock.
        rate: Seconds on this clock per second of global time.
        shown: The initial reading.

    Attributes:
        paused: Whether scheduled calls are held back.
        failed: Called in the ``except`` clause when a call raises.  If unset,
            the exception propagates from `run_until`.
    """

    def __init__(self, world: SimulatedClock, rate: float = 1.0, shown: float = 0.0) -> None:
        super().__init__()
        self._world = world
        self._nominal_clock_rate = self._current_clock_rate = rate
        self._offset_from_global_seconds = shown - world.seconds() * rate
        self._simulation_wakeup_timer: TimedCall | None = None
        self._is_running_callbacks = self._is_stopped = False
        # Lower bound on the reading, so that rounding never lets a call observe a time before it was due.
        self._reading_floor_seconds = -inf
        self.paused = False
        self.suspended_seconds = self._suspended_since = 0.0
        self.failed: Callable[[], None] | None = None

    def seconds(self) -> float:
        now = self._world._current_time_seconds * self._current_clock_rate + self._offset_from_global_seconds
        return now if now > self._reading_floor_seconds else self._reading_floor_seconds

    def pause(self) -> None:
        """Hold back scheduled calls until `resume`, while the clock keeps running."""
        self.paused = True

    def suspend(self) -> None:
        """Hold back scheduled calls and freeze the clock until `resume`."""
        self.paused = True
        if self._current_clock_rate:
            self._suspended_since = self._world.seconds()
        self._offset_from_global_seconds, self._current_clock_rate = self.seconds(), 0.0

    def resume(self) -> None:
        """End a pause or suspension and schedule the overdue calls."""
        self.paused = False
        if not self._current_clock_rate:
            self._current_clock_rate = self._nominal_clock_rate
            self.suspended_seconds += self._world.seconds() - self._suspended_since
            self._offset_from_global_seconds -= self._world.seconds() * self._nominal_clock_rate
        self._schedule_wakeup()

    def stop(self) -> None:
        """Discard all pending calls and ignore any that are scheduled later."""
        self._is_stopped = True
        self.clear()
        if self._simulation_wakeup_timer is not None:
            self._simulation_wakeup_timer.cancel()
            self._simulation_wakeup_timer = None

    def soon(self, function: Callable[..., object], *arguments: Any) -> None:
        """Run the handler of an external event now, or queue it if the machine is busy or paused."""
        if self._is_running_callbacks or self._is_stopped or self.paused:
            self.callLater(0, function, *arguments)
            return
        # Fast path for most events: bypass the timer queue.
        self._is_running_callbacks = True
        try:
            self._run_and_report_exceptions(function, arguments, {})
            self._run_due_calls()
        finally:
            self._is_running_callbacks = False
        self._schedule_wakeup()

    def push(self, call: TimedCall) -> None:
        if self._is_stopped:
            return
        super().push(call)
        if self._is_running_callbacks or self.paused:
            return
        if (
            self._simulation_wakeup_timer is None
            or (call.time - self._offset_from_global_seconds) / self._current_clock_rate
            < self._simulation_wakeup_timer.time
        ):
            self._schedule_wakeup()

    def _schedule_wakeup(self) -> None:
        """Schedule a wakeup on the global clock for the earliest pending call."""
        armed, time = self._simulation_wakeup_timer, self.next_deadline
        if time is None or self.paused:
            if armed is not None:
                armed.cancel()
                self._simulation_wakeup_timer = None
            return
        true_time = max(
            (time - self._offset_from_global_seconds) / self._current_clock_rate,
            self._world._current_time_seconds,
        )
        if armed is not None:
            if armed.time == true_time and armed.arguments[0] == time:
                return
            armed.cancel()
        self._simulation_wakeup_timer = TimedCall(self._world, true_time, self._on_wakeup, (time,), {})
        self._world.push(self._simulation_wakeup_timer)

    def _on_wakeup(self, due: float) -> None:
        """Run the scheduled calls that are due, even if rounding left the clock just short of ``due``."""
        self._simulation_wakeup_timer = None
        self._is_running_callbacks = True
        try:
            if due - self.seconds() < ROUNDING_ERROR_SECONDS:
                self._reading_floor_seconds = max(self._reading_floor_seconds, due)
            self._run_due_calls()
        finally:
            self._is_running_callbacks = False
        self._schedule_wakeup()

    def _run_due_calls(self) -> None:
        now = self.seconds()
        while not self.paused and (call := self.take(now)) is not None:
            self._run_and_report_exceptions(call.function, call.arguments, call.keywords)

    def _run_and_report_exceptions(
        self, function: Callable[..., Any], arguments: tuple[Any, ...], keywords: dict[str, Any]
    ) -> None:
        try:
            function(*arguments, **keywords)
        except Exception:
            if self.failed is None:
                raise
            self.failed()
