"""
Merges the events of queued revisions, so that each watch receives a backlog in one batch.

A response costs far more than an event in it, so this clears a backlog quickly.  Catching up from history
would too, but a compaction cancels lagging watches, and they get no progress notifications.

etcd sends one response per revision to a watch that keeps up, and some programs read only the first event of
a response.  So a merged batch keeps its revisions as *parts*, and is *split* into one response per part if a
budget allows.  The quietest watches get the budget first, so that busier keys cannot take it from them.
"""

from enum import Enum, auto
from operator import itemgetter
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
PER_REVISION_DELIVERIES_MAX: Final = 1000
"""Merging saves a `ReceiverKind.PER_REVISION` receiver little work."""
RECEIVER_CALLS_MAX: Final = 5000
"""A receiver is called once for each of its groups.  Fewer calls would not span several busy prefixes."""
DELIVERED_BYTES_MAX: Final = 4 * 1024 * 1024
"""Bytes are copied once for each watch."""

SPLIT_COST_MAX: Final = 6000
"""
The budget for splitting one merge.  The unit is one event, or one KiB, that is copied for one watch.

It covers five simultaneous changes for a thousand watches, and is under a third of a slice's budget.
"""
CODING_COST: Final = 10
"""The cost of encoding or decoding an event, in units of copying it."""
QUIET_EVENTS_MAX: Final = 10
"""With more events in a merge, a watch is busy: decoding limits its client, so that cost counts too."""


class ReceiverKind(Enum):
    """What a receiver does with a batch.  A receiver may name its kind in the attribute ``receiver_kind``."""

    COPYING = auto()
    """It copies the encoded events, as a gRPC watch does, or ignores them, as a lock's waiter does."""
    TRANSCODING = auto()
    """It converts responses to JSON.  Watches share the conversion of a whole batch, but not of its parts."""
    PER_REVISION = auto()
    """It runs code for each revision, as an election's observer does."""
    IN_PROCESS = auto()
    """
    It runs an application's code for each revision, and counts as `PER_REVISION` in a merge.

    It gets history in slices as large as a gRPC watch does.  A busy application has few turns, so with
    smaller slices its watches would stay behind until a compaction cancels them.
    """


def get_receiver_kind(receiver: object) -> ReceiverKind:
    """Return the kind of an `IWatchReceiver`, which need not declare one."""
    return getattr(receiver, "receiver_kind", ReceiverKind.COPYING)


class WatchCounts(NamedTuple):
    """The number of a group's watches for each `ReceiverKind`."""

    copying: int
    transcoding: int
    per_revision: int


def _count_watches(group: WatchGroup) -> WatchCounts:
    copying = transcoding = per_revision = 0
    for receiver, watches in group.receivers.items():
        kind = get_receiver_kind(receiver)
        if kind is ReceiverKind.COPYING:
            copying += len(watches)
        elif kind is ReceiverKind.TRANSCODING:
            transcoding += len(watches)
        else:
            per_revision += len(watches)
    return WatchCounts(copying, transcoding, per_revision)


def estimate_split_cost(event_count: int, event_bytes: int, watches: WatchCounts) -> int:
    """Return the cost of sending a group's merged batch in parts, in the unit of `SPLIT_COST_MAX`."""
    if not watches.copying and not watches.transcoding:
        return 0  # No receiver uses the parts.
    cost_per_watch = 1 if event_count <= QUIET_EVENTS_MAX else CODING_COST
    encoding_count = 1 + watches.transcoding  # The first encoding serves the whole group.
    cost_per_event = encoding_count * CODING_COST + (watches.copying + watches.transcoding) * cost_per_watch
    return (event_count + event_bytes // 1024) * cost_per_event


class RevisionMerge:
    """
    Adds later revisions to the batches of one revision, which no receiver has seen yet.

    Attributes:
        change_count: The number of changes in the added revisions.
        per_revision_delivery_count: The deliveries of added revisions to `ReceiverKind.PER_REVISION` watches.
    """

    def __init__(self, batches: dict[WatchGroup, Batch]) -> None:
        self._batches = batches
        self._watch_counts: dict[WatchGroup, WatchCounts] = {}
        self.change_count = 0
        self.per_revision_delivery_count = 0
        self._event_count = 0
        self._receiver_call_count = 0
        self._delivered_bytes = 0

    @property
    def is_full(self) -> bool:
        """Whether the added revisions are as much work as one turn allows."""
        return (
            self.change_count >= CHANGES_MAX
            or self._event_count >= EVENTS_MAX
            or self.per_revision_delivery_count >= PER_REVISION_DELIVERIES_MAX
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
            self.per_revision_delivery_count += counts.per_revision
            self._delivered_bytes += addition.bytes * sum(counts)
            if group in self._batches:
                self._batches[group].extend(addition)
            else:
                self._batches[group] = addition
                self._receiver_call_count += len(group.receivers)

    def choose_batches_to_split(self) -> int:
        """Drop the parts of the batches that exceed the budget; return the cost of splitting the others."""
        candidates = []
        for group, batch in self._batches.items():
            if batch.parts:
                cost = estimate_split_cost(len(batch.events), batch.bytes, self._watch_counts[group])
                candidates.append((len(batch.events), cost, batch))
        total_cost = 0
        for _event_count, cost, batch in sorted(candidates, key=itemgetter(0, 1)):
            if total_cost + cost <= SPLIT_COST_MAX:
                total_cost += cost
            else:
                batch.parts = None
        return total_cost
