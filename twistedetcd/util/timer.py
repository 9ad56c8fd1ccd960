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
