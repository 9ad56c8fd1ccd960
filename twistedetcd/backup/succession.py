"""Whether a history has continued after another one began with its data, as beside a drill."""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto

from twistedetcd.backup.records import HistoryRecord

LATE_UPLOADS_MAX = 1
"""One late file may have been in flight when its member died.  A second proves that the member is alive."""
OVERLAP_MS_MIN, OVERLAP_MS_MAX = 1000, 60_000
"""Without counts, two members' clocks are compared, whose difference can explain an overlap in this range."""


class Continuation(Enum):
    """The answers of `has_continued`."""

    NO = auto()
    UNCLEAR = auto()
    YES = auto()


def has_continued(end_ms: int, upload_counts: Mapping[str, int], successor: HistoryRecord) -> Continuation:
    """
    Return whether a history has continued after a successor began.

    Args:
        end_ms: The end of its backup.
        upload_counts: The number of segments that each of its timelines has received.
        successor: The record of the automatic restore, or else the successor's first record.
    """
    if known := dict(successor.upload_counts):
        excess = max((count - known.get(name, 0) for name, count in upload_counts.items()), default=0)
        lower, upper = 0, LATE_UPLOADS_MAX
    else:
        excess, lower, upper = end_ms - successor.time_ms, OVERLAP_MS_MIN, OVERLAP_MS_MAX
    return (
        Continuation.NO if excess <= lower else Continuation.YES if excess > upper else Continuation.UNCLEAR
    )
