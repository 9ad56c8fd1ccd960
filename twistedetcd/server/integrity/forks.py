"""
Finds out whether a leader's snapshot continues this member's keys, or belongs to another history.

In one history, two stores agree on every record up to the lower of their revisions, unless a compaction has
removed the record.  After a fork, the newest of those records are the likeliest to differ.  So only a few
records are read, whatever the size of the stores.

A fork is missed if the leader has compacted every record that would show it.
"""

from bisect import bisect_left

from twistedetcd.interfaces import IReadTransaction
from twistedetcd.mvcc.revision import RECORD_KEY_BYTES, main_revision_of, record_key
from twistedetcd.mvcc.store import Store
from twistedetcd.record_checksum import Pair
from twistedetcd.schema import FINISHED_COMPACTION_KEY, KEY, META, SCHEDULED_COMPACTION_KEY


def has_other_history(store: Store, snapshot: IReadTransaction) -> bool:
    """Return whether a snapshot from further on in the raft log contradicts the store."""
    scheduled = snapshot.get(META, SCHEDULED_COMPACTION_KEY)
    compact_revision = 0 if scheduled is None else main_revision_of(scheduled)
    if store.revision > compact_revision and not _has_latest_record(snapshot, store):
        return True
    theirs = _find_latest_record(snapshot, store.revision)
    if theirs is None:
        return False
    key, _ = theirs
    ours = _first_record_from(store, key)
    if ours is not None and ours[0] == key:
        return ours != theirs
    if main_revision_of(key) > store.compact_revision:
        return True
    # This member may have compacted the record.  So has the leader, unless its compaction is unfinished, or
    # the record is a deletion: not all versions of etcd keep those at the compact revision.
    return scheduled == snapshot.get(META, FINISHED_COMPACTION_KEY) and len(key) == RECORD_KEY_BYTES


def _has_latest_record(snapshot: IReadTransaction, store: Store) -> bool:
    ours = _first_record_from(store, record_key(store.revision, 0))
    return ours is None or snapshot.get(KEY, ours[0]) == ours[1]


def _first_record_from(store: Store, key: bytes) -> Pair | None:
    """Return the first record from a record key on, within that key's revision."""
    records, _ = store.history(key, main_revision_of(key), limit=1, bytes_max=1)
    return records[0] if records else None


def _find_latest_record(snapshot: IReadTransaction, revision_max: int) -> Pair | None:
    """Return the first record of the highest revision that has one.  A backend cannot read backwards."""
    end = record_key(revision_max + 1, 0)

    def first_from(revision: int) -> Pair | None:
        return next(snapshot.range(KEY, record_key(revision, 0), end), None)

    first_empty_revision = bisect_left(
        range(revision_max + 1), True, key=lambda candidate: first_from(candidate) is None
    )
    return first_from(first_empty_revision - 1) if first_empty_revision else None
