"""
Decides whether a history kept running after another was restored from it, as happens in a test restore.

Suppose that history B was restored from A.  B replaces A only if A has really ended, and was not just cut
off.  To find that out, an automatic restore records how many files each of A's members had uploaded.  So does
``backup keep``.  If no member of A has uploaded a later file, A has ended.  One later file from a member
leaves that unclear, and two or more show that A has continued.

A manual restore and a recovery record no counts, so times are compared instead.  A has ended if its backup
stops at most `OVERLAP_MS_MIN` after B began, and has continued if it stops over `OVERLAP_MS_MAX` after.
"""

from collections.abc import Mapping
from enum import Enum, auto

from twistedetcd.backup.records import HistoryRecord

LATE_UPLOADS_MAX = 1
"""One file after a restore may have been in flight when its member died.  Two prove that the member runs."""
OVERLAP_MS_MIN, OVERLAP_MS_MAX = 1000, 60_000
"""If a history's backup ends this long after its successor began, the reason may be a skew of the clocks."""


class Continuation(Enum):
    """Whether a history kept running after its successor began; see `has_continued`."""

    NO = auto()
    UNCLEAR = auto()
    YES = auto()


def has_continued(end_ms: int, upload_counts: Mapping[str, int], successor: HistoryRecord) -> Continuation:
    """
    Return whether a history has continued after a successor began.

    Args:
        end_ms: The end of the older history's backup.
        upload_counts: The number of segments that each of its timelines has received.
        successor: The record of the automatic restore, or else the successor's first record.
    """
    if known := dict(successor.upload_counts):
        late_uploads = max((count - known.get(name, 0) for name, count in upload_counts.items()), default=0)
        return _classify(late_uploads, no_max=0, unclear_max=LATE_UPLOADS_MAX)
    overlap_ms = end_ms - successor.time_ms
    return _classify(overlap_ms, no_max=OVERLAP_MS_MIN, unclear_max=OVERLAP_MS_MAX)


def _classify(evidence: int, no_max: int, unclear_max: int) -> Continuation:
    if evidence <= no_max:
        return Continuation.NO
    return Continuation.UNCLEAR if evidence <= unclear_max else Continuation.YES
