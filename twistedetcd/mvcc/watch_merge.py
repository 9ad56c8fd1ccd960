"""
Merges the events of queued revisions, so that each watch receives a backlog in one response.

A response costs far more than an event in it, so this clears a backlog quickly.  Catching up from history
would too, but a compaction cancels lagging watches, and they get no progress notifications.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from twistedetcd.mvcc.events import Batch
from twistedetcd.mvcc.watch_index import WatchGroup

RESPONSE_BYTES_MAX: Final = 64 * 1024
"""The size of a merged response, with ``prev_kv``.  It is far below the message limit of any client."""
HEADER_BYTES_MAX: Final = 64
"""The most that a response's header and watch ID take."""
EVENT_PREFIX_BYTES_MAX: Final = 4
"""The most that the tag and the length of a merged event take."""

# A merge is delivered in one reactor turn, so each of its costs has a limit.
CHANGES_MAX: Final = 2000
"""Changes are matched against the watches, whether or not any watch receives them."""
EVENTS_MAX: Final = 10_000
"""Events are encoded once for each watch group."""
IN_PROCESS_DELIVERIES_MAX: Final = 1000
"""An in-process watch's consumer handles each revision in the same turn, so merging saves it little."""
RECEIVER_CALLS_MAX: Final = 5000
"""A receiver is called once for each of its groups.  Fewer calls would not span several busy prefixes."""
DELIVERED_BYTES_MAX: Final = 4 * 1024 * 1024
"""Bytes are copied once for each watch."""


class _WatchCounts(NamedTuple):
    total: int
    in_process: int


def _count_watches(group: WatchGroup) -> _WatchCounts:
    total = in_process = 0
    for receiver, watches in group.receivers.items():
        total += len(watches)
        if getattr(receiver, "is_in_process", False):  # `IWatchReceiver` does not require the attribute.
            in_process += len(watches)
    return _WatchCounts(total, in_process)


class RevisionMerge:
    """
    Adds later revisions to the batches of one revision, which no receiver has seen yet.

    Attributes:
        change_count: The number of changes in the added revisions.
        in_process_delivery_count: For each added revision, the in-process watches that receive it, in total.
    """

    def __init__(self, batches: dict[WatchGroup, Batch]) -> None:
        self._batches = batches
        self._watch_counts: dict[WatchGroup, _WatchCounts] = {}
        self.change_count = 0
        self.in_process_delivery_count = 0
        self._event_count = 0
        self._receiver_call_count = 0
        self._delivered_bytes = 0

    @property
    def is_full(self) -> bool:
        """Whether the added revisions are as much work as one turn allows."""
        return (
            self.change_count >= CHANGES_MAX
            or self._event_count >= EVENTS_MAX
            or self.in_process_delivery_count >= IN_PROCESS_DELIVERIES_MAX
            or self._receiver_call_count >= RECEIVER_CALLS_MAX
            or self._delivered_bytes >= DELIVERED_BYTES_MAX
        )

    def fits(self, additions: dict[WatchGroup, Batch]) -> bool:
        """Return whether the batches of the next revision keep every merged response within its limit."""
        for group, addition in additions.items():
            batch = self._batches.get(group)
            if batch is not None:
                prefix_bytes = (len(batch.events) + len(addition.events)) * EVENT_PREFIX_BYTES_MAX
                if HEADER_BYTES_MAX + prefix_bytes + batch.bytes + addition.bytes > RESPONSE_BYTES_MAX:
                    return False
        return True

    def add(self, additions: dict[WatchGroup, Batch], change_count: int) -> None:
        """Add the batches of the next revision, which has ``change_count`` changes."""
        self.change_count += change_count
        for group, addition in additions.items():
            if group not in self._watch_counts:
                self._watch_counts[group] = _count_watches(group)
            counts = self._watch_counts[group]
            self._event_count += len(addition.events)
            self.in_process_delivery_count += counts.in_process
            self._delivered_bytes += addition.bytes * counts.total
            if group in self._batches:
                self._batches[group].extend(addition)
            else:
                self._batches[group] = addition
                self._receiver_call_count += len(group.receivers)
