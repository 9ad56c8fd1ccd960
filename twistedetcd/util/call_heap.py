"""
A heap of delayed calls, ordered by time and then by scheduling order.

Subclasses supply the clock and run the calls: `twistedetcd.util.monotonic` for real reactors, and
`twistedetcd.testing.clock` for simulations.
"""

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from math import inf, nextafter
from typing import Any

from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from zope.interface import implementer

STALE_HEAP_ENTRIES_MAX = 50
"""The timer heap is compacted when stale entries exceed both this number and half of the heap."""


@implementer(IDelayedCall)
class TimedCall:
    """A delayed call scheduled on `Timers`."""

    __slots__ = (
        "_timers",
        "arguments",
        "error_type_once_inactive",
        "function",
        "keywords",
        "sequence",
        "time",
    )

    def __init__(
        self,
        timers: Timers,
        time: float,
        function: Callable[..., Any],
        arguments: tuple[Any, ...],
        keywords: dict[str, Any],
    ) -> None:
        self._timers = timers
        self.time = time
        self.function = function
        self.arguments = arguments
        self.keywords = keywords
        self.error_type_once_inactive: type[Exception] | None = None
        self.sequence = 0
        """The sequence number of this call's current heap entry; entries with other numbers are stale."""

    def __repr__(self) -> str:
        return f"<call of {self.function} at {self.time}>"

    def getTime(self) -> float:
        """Return the time at which the call is scheduled to run."""
        return self.time

    def active(self) -> bool:
        """Return whether the call is still pending."""
        return self.error_type_once_inactive is None

    def cancel(self) -> None:
        self._raise_if_inactive()
        self.error_type_once_inactive = AlreadyCancelled
        # The heap entry may stay until its time, and must not keep a closed connection alive.
        self.function, self.arguments, self.keywords = _cancelled_call, (), {}
        self._timers.record_stale_heap_entry()

    def reset(self, secondsFromNow: float) -> None:
        """Reschedule the call to run ``secondsFromNow`` seconds from now."""
        self._reschedule(self._timers.seconds() + secondsFromNow)

    def delay(self, secondsLater: float) -> None:
        """Postpone the call by ``secondsLater`` seconds."""
        self._reschedule(self.time + secondsLater)

    def _reschedule(self, time: float) -> None:
        self._raise_if_inactive()
        sooner = time < self.time
        self.time = time
        if sooner:  # a postponed call is requeued lazily by `take`, since some are postponed repeatedly
            self._timers.push(self)
            self._timers.record_stale_heap_entry()

    def _raise_if_inactive(self) -> None:
        if self.error_type_once_inactive is not None:
            raise self.error_type_once_inactive


@implementer(IReactorTime)
class Timers:
    """A base class for clocks that keeps delayed calls in a min-heap."""

    def __init__(self) -> None:
        self._timed_call_heap: list[tuple[float, int, TimedCall]] = []
        self._last_sequence_number = self._stale_entry_count = 0

    def seconds(self) -> float:
        """Return the current time in seconds; subclasses implement this."""
        raise NotImplementedError

    def callLater(self, delay: float, callable: Callable[..., object], *args: Any, **kw: Any) -> TimedCall:
        """Schedule a function call after a delay in seconds."""
        assert delay >= 0, f"negative delay: {delay} seconds"
        now = self.seconds()
        time = now + delay
        if delay and time <= now:
            time = nextafter(now, inf)  # a nonzero delay must advance the clock despite rounding
        call = TimedCall(self, time, callable, args, kw)
        self.push(call)
        return call

    def getDelayedCalls(self) -> list[TimedCall]:
        """Return the scheduled calls that are still pending."""
        return [call for _, _, call in filter(_is_live_heap_entry, self._timed_call_heap)]

    def push(self, call: TimedCall) -> None:
        """Add a heap entry for a call at its scheduled time."""
        self._last_sequence_number = call.sequence = self._last_sequence_number + 1
        heappush(self._timed_call_heap, (call.time, self._last_sequence_number, call))

    def record_stale_heap_entry(self) -> None:
        """Count a stale heap entry, and compact the heap once most entries are stale."""
        self._stale_entry_count += 1
        if self._stale_entry_count > STALE_HEAP_ENTRIES_MAX and 2 * self._stale_entry_count > len(
            self._timed_call_heap
        ):
            self._stale_entry_count = 0
            self._timed_call_heap[:] = [
                entry for entry in self._timed_call_heap if _is_live_heap_entry(entry)
            ]
            heapify(self._timed_call_heap)

    def take(self, until: float, newest: float = inf) -> TimedCall | None:
        """
        Remove and return the next call if it is due; the caller must run it immediately.

        Args:
            until: The call must be due at or before this time.
            newest: The highest sequence number to accept, to exclude calls that were scheduled later.
        """
        heap = self._timed_call_heap
        while heap and heap[0][0] <= until and heap[0][1] <= newest:
            time, sequence, call = heappop(heap)
            if call.error_type_once_inactive is not None or sequence != call.sequence:
                continue
            if call.time > time:
                heappush(heap, (call.time, sequence, call))
                continue
            call.error_type_once_inactive = AlreadyCalled
            return call
        return None

    @property
    def next_deadline(self) -> float | None:
        """The earliest time at which a call may be due; ``None`` if no call is pending."""
        heap = self._timed_call_heap
        while heap and not _is_live_heap_entry(heap[0]):
            heappop(heap)
        return heap[0][0] if heap else None

    def clear(self) -> None:
        """Drop all scheduled calls; cancelling one afterwards is harmless."""
        self._timed_call_heap.clear()


def _is_live_heap_entry(entry: tuple[float, int, TimedCall]) -> bool:
    _, sequence, call = entry
    return call.error_type_once_inactive is None and sequence == call.sequence


def _cancelled_call() -> None:
    """Stand in for the function of a cancelled call."""
