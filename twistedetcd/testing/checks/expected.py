"""The expected events of each watch, derived from the committed history."""

from typing import NamedTuple

from twistedetcd.pb.kv_pb2 import Event, KeyValue
from twistedetcd.pb.rpc_pb2 import WatchCreateRequest
from twistedetcd.testing.checks.history import Witness
from twistedetcd.testing.checks.ranges import is_in_range


class ExpectedWatchEvent(NamedTuple):
    """
    An event that matching watches must receive.

    Attributes:
        event: The event, without ``prev_kv``.
        previous_key_value: The expected ``prev_kv``; ``None`` if the event creates the key.
        is_superseded_in_revision: Whether the key changes again, so that compaction may drop this event.
    """

    event: Event
    previous_key_value: KeyValue | None
    is_superseded_in_revision: bool

    @property
    def revision(self) -> int:
        return self.event.kv.mod_revision


def expected_events(witness: Witness) -> list[ExpectedWatchEvent]:
    """Return the events that a watch on all keys must receive for the committed changes in ``witness``."""
    live = {item.key: item for item in witness.base}
    result = []
    for change in witness.changes:
        last = {event.kv.key: position for position, event in enumerate(change.events)}
        for position, event in enumerate(change.events):
            created = event.kv.create_revision == event.kv.mod_revision
            previous = None if created else live.get(event.kv.key)
            result.append(ExpectedWatchEvent(event, previous, last[event.kv.key] != position))
        for event in change.events:
            if event.type == Event.DELETE:
                live.pop(event.kv.key, None)
            else:
                live[event.kv.key] = event.kv
    return result


class ExpectedEventCache:
    """A cache of expected watch events, keyed by key range and filters."""

    def __init__(self, witness: Witness | None) -> None:
        self._witness = witness
        self._unfiltered_events: list[ExpectedWatchEvent] | None = None
        self._events_by_filter: dict[tuple[bytes, bytes, frozenset[int]], list[ExpectedWatchEvent]] = {}

    def events_matching_request(self, request: WatchCreateRequest) -> list[ExpectedWatchEvent]:
        """Return all events that match a watch request, ignoring its start revision."""
        key, range_end, filters = request.key or b"\0", request.range_end, frozenset(request.filters)
        selected = self._events_by_filter.get((key, range_end, filters))
        if selected is None:
            if self._unfiltered_events is None:
                self._unfiltered_events = expected_events(self._witness) if self._witness is not None else []
            # Indexed by event type.
            filtered_out = [
                each in filters for each in (WatchCreateRequest.NOPUT, WatchCreateRequest.NODELETE)
            ]
            selected = self._events_by_filter[key, range_end, filters] = [
                expected
                for expected in self._unfiltered_events
                if is_in_range(expected.event.kv.key, key, range_end)
                and not filtered_out[expected.event.type]
            ]
        return selected
