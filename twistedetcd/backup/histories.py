"""
Compares the timelines of a source, to tell which one to restore.

Cluster IDs, terms and indexes repeat after a restore or a new bootstrap, and a later time does not mean a
better backup.  Only a request that two timelines have at the same index shows that they share a history.
"""

from __future__ import annotations

from collections.abc import Sequence

from twistedetcd.backup.catalog import Timeline
from twistedetcd.backup.coverage import Coverage
from twistedetcd.backup.segments import RequestFingerprint, last_request_fingerprint
from twistedetcd.errors import BackupError


def group_by_history(coverages: Sequence[Coverage]) -> list[list[Coverage]]:
    """
    Group the restorable timelines.  The first of each group has every write that the others in it have.

    Timelines are in different groups if they differ, or if they have no request in common that could tell.
    """
    restorable = [one for one in coverages if one.ranges]
    groups: list[list[Coverage]] = []
    for coverage in sorted(restorable, key=lambda one: (one.ranges[-1].last_index, one.end_ms), reverse=True):
        for group in groups:
            if any(_is_continued_by(coverage.timeline, longer.timeline) for longer in group):
                group.append(coverage)
                break
        else:
            groups.append([coverage])
    return groups


def _is_continued_by(shorter: Timeline, longer: Timeline) -> bool:
    try:
        request = _last_request(shorter)
        if request is None:
            return False
        entries = [entry for entry, _ in longer.read_entries(request.log_index - 1, request.log_index)]
        return request == (last_request_fingerprint(entries) if entries else _last_request(longer))
    except BackupError:
        return False  # A damaged file proves nothing, and ``backup verify`` reports it.


def _last_request(timeline: Timeline) -> RequestFingerprint | None:
    """Return a timeline's newest request, unless a snapshot or a gap may hide a later one."""
    index = timeline.last_index
    for file in reversed(timeline.segments):
        if file.snapshot_digest:
            continue
        if file.last_index < index:
            break
        segment = timeline.read_segment(file)
        if request := segment.last_request or last_request_fingerprint(segment.entries):
            return request
        index = file.first_index - 1
    return None
