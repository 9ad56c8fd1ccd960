"""
The timer that a component owns: at most one pending call, and one way to stop it.

Waking the process costs more than most periodic jobs do, so the jobs on one clock count their periods from a
common origin.  Jobs of 0.1 s, 0.5 s and 5 s then take ten wake-ups a second together.  The origin is not the
clock's zero, because the members on one machine would share that, and would do everything at the same moment.
"""

from collections.abc import Callable
from contextlib import suppress
from weakref import WeakKeyDictionary

from twisted.internet.interfaces import IDelayedCall, IReactorTime

_ROUNDING_ERROR_SECONDS = 1e-6

_origins: WeakKeyDictionary[IReactorTime, float] = WeakKeyDictionary()


def set_origin(clock: IReactorTime, origin: float) -> None:
    """Make the periodic jobs on a clock count their periods from a time, by default the first one's."""
    with suppress(TypeError):  # see `_seconds_since_origin`
        _origins[clock] = origin


def _seconds_since_origin(clock: IReactorTime) -> float:
    now = clock.seconds()
    try:
        return now - _origins.setdefault(clock, now)
    except TypeError:
        return now  # An application's own clock need not be hashable, or allow weak references.


def aligned_delay(period_seconds: float, seconds_since_origin: float) -> float:
    """
    Return the time until a periodic job's next call.

    It is at most one period, so a late call does not delay those after it.  It is at least half a period, so
    calls never come in a burst, and those that a pause has missed are not made up for.
    """
    # Any whole second will do for a long period, which therefore is never cut by more than that.
    step = period_seconds if period_seconds % 1 else 1.0
    lateness = (seconds_since_origin + _ROUNDING_ERROR_SECONDS) % step - _ROUNDING_ERROR_SECONDS
    if lateness < _ROUNDING_ERROR_SECONDS:
        return period_seconds
    return max(period_seconds - lateness, period_seconds / 2)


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

    def start_aligned(self, seconds: float, function: Callable[..., object], *arguments: object) -> None:
        """Like `start`, for the next call of a periodic job, which may come early: see `aligned_delay`."""
        self.start(aligned_delay(seconds, _seconds_since_origin(self._clock)), function, *arguments)

    def repeat(self, seconds: float, function: Callable[[], object]) -> None:
        """
        Call ``function`` every ``seconds``, even if it raises, instead of any pending call.

        The first call comes after a full period, and the others as with `start_aligned`.
        """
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
        self.start_aligned(seconds, self._fire_and_repeat, seconds, function)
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
