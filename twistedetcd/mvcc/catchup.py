"""Reads past events for a cohort of lagging watches, in whole revisions and bounded slices of work."""

from bisect import bisect_left
from itertools import islice
from typing import Final

from twistedetcd.interfaces import Work
from twistedetcd.mvcc import revision as revisions
from twistedetcd.mvcc.events import Change
from twistedetcd.mvcc.store import Store
from twistedetcd.mvcc.watch_index import WatchGroup, WatchIndex
from twistedetcd.util.work import SLICE_KEYS

CATCH_UP_REVISIONS_MAX: Final = 1000
"""Maximum revisions sent to a watch in one batch, as in etcd."""
CATCH_UP_BATCH_BYTES_MAX: Final = 256 * 1024
"""Maximum record bytes per batch, exceeded only to complete a revision."""
COHORT_MERGE_CANDIDATES_MAX: Final = 5_000
"""Maximum number of other cohorts examined for merging per read."""
COHORT_MERGE_WATCHES_MAX: Final = 300
"""Maximum number of watches merged into a cohort per read."""

EventsByGroup = dict[WatchGroup, tuple[list[int], list[bytes]]]
"""For each watch group, parallel lists of revisions and matching events."""


def skip_unused_revisions(store: Store, first: int, last: int) -> int:
    """Return the first revision from ``first`` with a record, or ``last``.  A bump leaves billions unused."""
    records, _ = store.history(revisions.record_key(first, 0), last, 1, CATCH_UP_BATCH_BYTES_MAX)
    return revisions.main_revision_of(records[0][0]) if records else last


def find_past_events(
    store: Store, cohort: WatchIndex, last: int, other_cohorts: dict[int, WatchIndex]
) -> Work[tuple[int, EventsByGroup | None]]:
    """
    Read past revisions up to ``last`` or a size limit, and collect events for a set of lagging watches.

    Those of ``other_cohorts`` that need some of the same revisions are merged into ``cohort``.

    Returns:
        The last fully read revision, and the events (``None`` if a concurrent compaction may have left gaps).
    """
    found: EventsByGroup = {}
    next_record_key = revisions.record_key(cohort.next, 0)
    first = size = 0
    while True:
        size_max = (
            CATCH_UP_BATCH_BYTES_MAX - size if size < CATCH_UP_BATCH_BYTES_MAX else CATCH_UP_BATCH_BYTES_MAX
        )
        records, complete = store.history(next_record_key, last, SLICE_KEYS, size_max)
        size += sum(len(record) for _, record in records)
        changes = [_change_from_record(*item) for item in records]
        main = last if complete else changes[-1].main
        if not first:
            first = changes[0].main if changes else last
            _merge_watch_cohorts(cohort, other_cohorts, main)
        _collect_events_by_group(store, cohort, changes, found)
        if complete:
            return last, found
        if size >= CATCH_UP_BATCH_BYTES_MAX and main > first:
            # The last revision may be incomplete: it is read again.
            for event_revisions, events in found.values():
                position = bisect_left(event_revisions, main)
                del event_revisions[position:], events[position:]
            return main - 1, found
        next_record_key = records[-1][0] + b"\0"
        yield
        if cohort.next < store.compact_revision:
            return main, None


def _merge_watch_cohorts(
    cohort: WatchIndex, other_cohorts: dict[int, WatchIndex], last_read_revision: int
) -> None:
    """
    Merge other sets of lagging watches into ``cohort``, so that they share one read of past revisions.

    A set qualifies if its next revision is between ``cohort.next`` and ``last_read_revision``. At most
    `COHORT_MERGE_WATCHES_MAX` watches are moved.
    """
    capacity = COHORT_MERGE_WATCHES_MAX
    for number, other in list(islice(other_cohorts.items(), COHORT_MERGE_CANDIDATES_MAX)):
        if cohort.next <= other.next <= last_read_revision and other.count <= capacity:
            capacity -= other.count
            del other_cohorts[number]
            for group in list(other.groups()):
                cohort.bring(group)


def _collect_events_by_group(
    store: Store, cohort: WatchIndex, changes: list[Change], found: EventsByGroup
) -> None:
    """Add to ``found``, for each group of lagging watches, the events for the changes that it watches."""
    for group, matching in cohort.concerned(changes).items():
        event_revisions, events = found.setdefault(group, ([], []))
        event_revisions += [change.main for change in matching]
        events += [group.event(change, store.record_before) for change in matching]


def _change_from_record(record_key: bytes, record: bytes) -> Change:
    main, _, tombstone = revisions.parse_record_key(record_key)
    return Change(main, revisions.user_key_of(record), None if tombstone else record)
