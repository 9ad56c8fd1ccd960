"""The timer that a component owns: at most one pending call, and one way to stop it."""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.interfaces import IDelayedCall, IReactorTime


class Timer:
    """
    Holds at most one pending call on a clock.

    An idle timer holds no reference to its function, so it forms no reference cycle with its owner.
    """

    __slots__ = ("_call", "_clock")

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._call: IDelayedCall | None = None

    @property
    def is_pending(self) -> bool:
        """Whether a call is scheduled. During a call that does not repeat, none is."""
        return self._call is not None

    def start(self, seconds: float, function: Callable[..., object], *arguments: object) -> None:
        """Call ``function`` once after ``seconds``, instead of any pending call."""
        self.stop()
        self._call = self._clock.callLater(seconds, self._fire, function, arguments)

    def repeat(self, seconds: float, function: Callable[[], object]) -> None:
        """Call ``function`` every ``seconds``, even if it raises, instead of any pending call."""
        self.start(seconds, self._fire_and_repeat, seconds, function)

    def stop(self) -> None:
        """Cancel the pending call, if any. The timer can be started again."""
        if self._call is not None:
            call, self._call = self._call, None
            # An application or a test may have cancelled all of its reactor's calls.
            if call.active():
                call.cancel()

    def _fire(self, function: Callable[..., object], arguments: tuple[object, ...]) -> None:
        self._call = None
        function(*arguments)

    def _fire_and_repeat(self, seconds: float, function: Callable[[], object]) -> None:
        # Scheduled first, so that the function can stop the timer.
        self.repeat(seconds, function)
        function()


class Countdown:
    """
    A single timeout that can be paused.

    Attributes:
        has_expired: Whether it has called its function.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self._now, self._timer = clock.seconds, Timer(clock)
        self._function: Callable[[], object] | None = None
        self._seconds_left = self._resumed_at = 0.0
        self.has_expired = False

    def start(self, seconds: float, function: Callable[[], object]) -> None:
        """Call ``function`` after ``seconds``, not counting pauses."""
        self._seconds_left, self._function = seconds, function
        self.set_paused(False)

    def set_paused(self, is_paused: bool) -> None:
        """Pause or resume, if it has been started."""
        if is_paused and self._timer.is_pending:
            self._seconds_left = max(0.0, self._seconds_left - (self._now() - self._resumed_at))
            self._timer.stop()
        elif not (is_paused or self._timer.is_pending or self._function is None):
            self._resumed_at = self._now()
            self._timer.start(self._seconds_left, self._expire, self._function)

    def stop(self) -> None:
        """Cancel it for good."""
        self._function = None
        self._timer.stop()

    def _expire(self, function: Callable[[], object]) -> None:
        self._function, self.has_expired = None, True
        function()
