"""
gRPC call counters for metrics.

A successful unary call costs one increment: OK calls are derived as started minus failed minus in flight.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable
from typing import TYPE_CHECKING, NamedTuple

from twistedetcd.errors import Code

if TYPE_CHECKING:
    from twistedetcd.protocols.grpc.calls import Call, Request, ServerCall

METRIC_LABELS_MAX = 1000
"""Limit on label cardinality, which clients influence. Calls with further labels are not counted."""


class CallCountsForLabel:
    """
    Counters for one label: calls started, stream messages received and sent, and failures by code.

    ``running`` counts the calls in flight that no port lists in ``CallCounters.active_call_getters``.
    """

    __slots__ = ("received", "refused", "running", "sent", "started")

    def __init__(self) -> None:
        self.started = self.running = self.received = self.sent = 0
        self.refused: Counter[Code] = Counter()


class CallTotals(NamedTuple):
    """Call and message totals for one label."""

    started: int
    received: int
    """Messages from clients."""
    sent: int
    """Messages to clients."""
    handled: dict[Code, int]
    """Completed calls by status code."""


UNREPORTED_CALL_COUNTS = CallCountsForLabel()
"""Placeholder counters for calls that are excluded from metrics; never reported."""


class ClientTrafficCounters:
    """
    Counters for one client.

    Attributes:
        requests: Calls, plus the request messages of streams.
        watches: Open subscriptions, which the application counts.
        peer: The address that last sent something.
        is_stale: Whether a connection must look up its counters again for its next call.
    """

    __slots__ = ("is_stale", "peer", "received_bytes", "requests", "sent_bytes", "watches")

    def __init__(self, is_stale: bool = False) -> None:
        self.requests = self.received_bytes = self.sent_bytes = self.watches = 0
        self.peer: object = None
        self.is_stale = is_stale


ClientTrafficLookup = Callable[["ServerCall"], ClientTrafficCounters]
"""Returns the counters of a call's client."""
UNATTRIBUTED_TRAFFIC_COUNTERS = ClientTrafficCounters(is_stale=True)
"""Placeholder counters for traffic from an unidentified client; never reported."""


def get_unattributed_counters(call: ServerCall) -> ClientTrafficCounters:
    """Return one shared set of traffic counters for every call, when clients are not tracked separately."""
    return UNATTRIBUTED_TRAFFIC_COUNTERS


class CallCounters:
    """
    Call counters shared by all ports of a server.

    Args:
        label: Returns the label that a request is counted under, or ``None`` if it is not to be counted.
            Called once for each distinct header list of a connection.
        traffic_of: Called when a call's metadata differs from the previous call's on its connection.
        record_refusal: Called with the name of a limit, for each call that is refused or ended at it.

    Attributes:
        received_bytes: The size of the clients' messages as uncompressed protobuf, without any framing.
        sent_bytes: The same for the messages to clients.
        active_call_getters: Functions that return the calls in progress, one of each port.
    """

    def __init__(
        self,
        label: Callable[[Request], Hashable] = lambda request: None,
        traffic_of: ClientTrafficLookup = get_unattributed_counters,
        record_refusal: Callable[[str], object] = lambda limit: None,
    ) -> None:
        self.record_refusal = record_refusal
        self.traffic_of = traffic_of
        self._label_for_request = label
        self._call_counts_by_label: dict[Hashable, CallCountsForLabel] = {}
        self.received_bytes = self.sent_bytes = 0
        self.active_call_getters: list[Callable[[], Iterable[Call]]] = []

    def counts_for_request(self, request: Request) -> CallCountsForLabel:
        """Return the call counters for a request's metric label, creating them on first use."""
        label = self._label_for_request(request)
        is_full = len(self._call_counts_by_label) >= METRIC_LABELS_MAX
        if label is None or (is_full and label not in self._call_counts_by_label):
            return UNREPORTED_CALL_COUNTS
        return self._call_counts_by_label.setdefault(label, CallCountsForLabel())

    def totals(self) -> dict[Hashable, CallTotals]:
        """Return the current totals by label."""
        # The calls in flight are counted only here, so that no call pays for a gauge.
        active_calls = (call for get_calls in self.active_call_getters for call in get_calls())
        running_by_counts = Counter(call.request.calls for call in active_calls if not call.done)
        return {
            label: _compute_call_totals(counts, running_by_counts[counts])
            for label, counts in self._call_counts_by_label.items()
        }


def _compute_call_totals(calls: CallCountsForLabel, running: int) -> CallTotals:
    """Derive the number of OK calls.  ``running`` counts those calls in flight that the ports list."""
    served = calls.started - running - calls.running - calls.refused.total()
    handled = {Code.OK: served, **calls.refused}
    return CallTotals(calls.started, calls.received, calls.sent, handled)
