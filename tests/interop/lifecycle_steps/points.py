"""The points at which an application can act: between reactor callbacks, and inside its own callbacks."""

from collections.abc import Callable
from typing import Any

from twisted.internet.epollreactor import EPollReactor

from twistedetcd.util.call_heap import TimedCall
from twistedetcd.util.monotonic import MonotonicTimers


class Points:
    """
    Counts the points of a phase, and acts at one of them.

    Attributes:
        is_in_phase: Points count only while this is set.
    """

    def __init__(self, chosen: int | str | None, act: Callable[[], None]) -> None:
        self._chosen = chosen
        self._act = act
        self.is_in_phase = False
        self.has_acted = False
        self.step_count = 0
        self.callbacks: list[str] = []

    def after_step(self) -> None:
        """Note that a reactor callback has ended."""
        if self.is_in_phase:
            self.step_count += 1
            self._reach(self.step_count - 1)

    def in_callback(self, name: str) -> None:
        """Note that a callback of the application is running.  Only its first call is a point."""
        if self.is_in_phase and name not in self.callbacks:
            self.callbacks.append(name)
            self._reach(name)

    def _reach(self, point: int | str) -> None:
        if point == self._chosen:
            self.has_acted = True
            self._act()


class SteppingReactor(EPollReactor):
    """
    Calls ``after_step`` after each socket event, each call from a thread, and each timer of a member.

    A member keeps its timers in a `MonotonicTimers`, and the test's own timers are no steps.  So creating
    this reactor changes that class for the rest of the process.
    """

    def __init__(self) -> None:
        super().__init__()
        self.after_step: Callable[[], None] = lambda: None
        self._member_timers: set[MonotonicTimers] = set()
        push = MonotonicTimers.push

        def push_step(timers: MonotonicTimers, call: TimedCall) -> None:
            self._member_timers.add(timers)
            if not isinstance(call.function, _Step):  # A timer that is reset is pushed again.
                call.function = _Step(self, call.function)
            push(timers, call)

        MonotonicTimers.push = push_step

    def callFromThread(self, function: Callable[..., Any], *arguments: Any, **keywords: Any) -> None:
        super().callFromThread(_Step(self, function), *arguments, **keywords)

    def _doReadOrWrite(self, selectable: Any, descriptor: int, event: int) -> None:
        super()._doReadOrWrite(selectable, descriptor, event)
        if selectable is not self.waker:
            self.after_step()

    def take_member_timers(self) -> list[TimedCall]:
        """Return the pending timers of the members that have run since the last call."""
        calls = [call for timers in self._member_timers for call in timers.getDelayedCalls()]
        self._member_timers.clear()
        return calls


class _Step:
    def __init__(self, reactor: SteppingReactor, function: Callable[..., Any]) -> None:
        self._reactor = reactor
        self._function = function

    def __call__(self, *arguments: Any, **keywords: Any) -> None:
        try:
            self._function(*arguments, **keywords)
        finally:
            self._reactor.after_step()

    def __repr__(self) -> str:
        return getattr(self._function, "__qualname__", repr(self._function))
