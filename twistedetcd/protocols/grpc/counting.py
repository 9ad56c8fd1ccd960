"""
Counts gRPC calls, for metrics.

A call that goes well costs one addition.  A unary one has one message each way, and those that ended with OK
are what is left of all that began without the others and without those in progress.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable
from typing import TYPE_CHECKING, NamedTuple

from twistedetcd.errors import Code

if TYPE_CHECKING:
    from twistedetcd.protocols.grpc.calls import Call, Request

LABELS_MAX = 1000
"""How many labels there may be, since clients have a say in them; calls with further ones are not counted."""


class Calls:
    """
    The calls with one label.

    Attributes:
        started: How many began.
        received: How many messages streams brought.
        sent: How many messages were sent on streams.
        refused: How many ended with another status than OK, by that.
    """

    __slots__ = ("received", "refused", "sent", "started")

    def __init__(self) -> None:
        self.started = self.received = self.sent = 0
        self.refused: Counter[Code] = Counter()


class Totals(NamedTuple):
    """What became of the calls with one label."""

    started: int
    received: int
    """Messages from clients."""
    sent: int
    """Messages to clients."""
    handled: dict[Code, int]
    """How many have ended with each status."""


UNCOUNTED = Calls()
"""For calls that are not counted: its numbers mean nothing."""


class CallCounters:
    """
    The calls at all ports of a server.

    Args:
        label: Returns the label that a request is counted under, or ``None`` if it is not to be counted.
            Called once for each distinct header list of a connection.

    Attributes:
        received_bytes: What clients sent, framing included.
        sent_bytes: What was sent to them.
        in_progress: Functions that return the calls in progress, one of each port.
    """

    def __init__(self, label: Callable[[Request], Hashable] = lambda request: None) -> None:
        self._label = label
        self._calls: dict[Hashable, Calls] = {}
        self.received_bytes = self.sent_bytes = 0
        self.in_progress: list[Callable[[], Iterable[Call]]] = []

    def calls(self, request: Request) -> Calls:
        """Return the counts that the calls with this request belong to."""
        label = self._label(request)
        if label is None or (label not in self._calls and len(self._calls) >= LABELS_MAX):
            return UNCOUNTED
        return self._calls.setdefault(label, Calls())

    def totals(self) -> dict[Hashable, Totals]:
        """Return what has become of all calls so far, by label."""
        running = Counter(
            id(call.request.calls) for port in self.in_progress for call in port() if not call.done
        )
        return {label: _totals(calls, running[id(calls)]) for label, calls in self._calls.items()}


def _totals(calls: Calls, running: int) -> Totals:
    served = calls.started - running - calls.refused.total()
    handled = {Code.OK: served, **calls.refused}
    return Totals(calls.started, calls.received, calls.sent, handled)
