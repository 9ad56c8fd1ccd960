"""Reads the events a cohort of watches needs next, once for all of them: whole revisions, in slices."""

from __future__ import annotations

from bisect import bisect_left
from itertools import islice
from typing import Final

from twistedetcd.interfaces import Work
from twistedetcd.mvcc import revision as revisions
from twistedetcd.mvcc.events import Change
from twistedetcd.mvcc.interest import Group, Interests
from twistedetcd.mvcc.store import Store
from twistedetcd.util.work import SLICE_KEYS

REVISIONS_MAX: Final = 1000
"""Revisions sent to a watch at once (upstream's number)."""
RECORDS_BYTES_MAX: Final = 256 * 1024
"""Bytes of records sent to a watch at once, beyond which only the last one's revision is completed."""
OTHERS_MAX: Final = 5_000
"""Other cohorts that are checked for whether they can go on together with one."""
JOINING_MAX: Final = 300
"""Watches of other cohorts that may join one at once."""

Found = dict[Group, tuple[list[int], list[bytes]]]
"""By group: the revisions of the events that it wants, and these events."""


def find_events(
    store: Store, cohort: Interests, last: int, others: dict[int, Interests]
) -> Work[tuple[int, Found | None]]:
    """
    Read the revisions that a cohort needs next, and keep the events that any of its watches wants.

    Args:
        store: The store whose history is read.
        cohort: The watches to read for.
        last: The last revision to read, unless the records are too many.
        others: Other cohorts; those that need some of the revisions read here are merged into ``cohort``.

    Returns:
        The last revision that was read, all of it, and the events; ``None`` for these if a compaction came
        in between, as there may be gaps then.
    """
    found: Found = {}
    following = revisions.record_key(cohort.next, 0)
    first = size = 0
    while True:
        size_max = RECORDS_BYTES_MAX - size if size < RECORDS_BYTES_MAX else RECORDS_BYTES_MAX
        records, complete = store.history(following, last, SLICE_KEYS, size_max)
        size += sum(len(record) for _, record in records)
        changes = [_change(*item) for item in records]
        main = last if complete else changes[-1].main
        if not first:
            first = changes[0].main if changes else last
            _take_along(cohort, others, main)
        _find(store, cohort, changes, found)
        if complete:
            return last, found
        if size >= RECORDS_BYTES_MAX and main > first:
            # The last revision may be incomplete: it is read again.
            for mains, events in found.values():
                at = bisect_left(mains, main)
                del mains[at:], events[at:]
            return main - 1, found
        following = records[-1][0] + b"\0"
        yield
        if cohort.next < store.compact_revision:
            return main, None


def _take_along(cohort: Interests, others: dict[int, Interests], reached: int) -> None:
    """Merge other cohorts that need a revision that was read, up to `JOINING_MAX` watches."""
    room = JOINING_MAX
    for number, other in list(islice(others.items(), OTHERS_MAX)):
        if cohort.next <= other.next <= reached and other.count <= room:
            room -= other.count
            del others[number]
            for group in list(other.groups()):
                cohort.bring(group)


def _find(store: Store, cohort: Interests, changes: list[Change], found: Found) -> None:
    """Add the events that the cohort's groups want to ``found``."""
    for group, wanted in cohort.concerned(changes).items():
        mains, events = found.setdefault(group, ([], []))
        mains += [change.main for change in wanted]
        events += [group.event(change, store.record_before) for change in wanted]


def _change(record_key: bytes, record: bytes) -> Change:
    main, _, tombstone = revisions.parse(record_key)
    return Change(main, revisions.key_of(record), None if tombstone else record)
