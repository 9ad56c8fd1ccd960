"""
The bounds of the soak, and whether a member stayed within them.

The live heap is what ``malloc`` has allocated after a full garbage collection, less the unused space of
dictionaries.  The soak measures the live heap in the middle of the run and at its end.  Both times, the
cluster has the same leader, a compacted store and a complete backup.
"""

from collections.abc import Sequence
from typing import NamedTuple

MB = 1_000_000


class Sample(NamedTuple):
    """What a member uses at the end of a minute, and the lines that it logged in that minute."""

    heap_mb: int
    descriptors: int
    threads: int
    data_mb: int
    backup_mb: int
    log_lines: int


class Checkpoint(NamedTuple):
    """A member's heap after a full collection.  The writes and the garbage are totals since its start."""

    writes: int
    live_bytes: int
    garbage_bytes: int


SAMPLE_MAX = Sample(
    heap_mb=300,  # about 120 in good health, 64 MiB of queued segments, garbage and fragmentation
    descriptors=64,  # so that one lost each minute shows within the hour
    threads=24,  # likewise
    data_mb=300,  # twice what the retained WAL files and two minutes of history take
    backup_mb=480,  # seven snapshots and the entries between them; an hour's entries alone are more
    log_lines=60,  # one line per second is a loop that logs at each attempt
)
LEAK_BYTES_PER_WRITE_MAX = 2
"""Not 0, because the index of revision times fills for 18 hours, and hash tables are resized in steps."""
LEAK_WRITES_MIN = 400_000
"""With fewer writes in a half, caches are still filling, and one resized table would look like a leak."""
OUTAGE_GARBAGE_BYTES_PER_WRITE_MAX = 200
"""Retries that leave their segment to the collector cost twice this.  The start costs up to half of it."""


def leak_bytes_per_write(middle: Checkpoint, end: Checkpoint) -> float:
    """Return the growth of the live heap in the second half."""
    return (end.live_bytes - middle.live_bytes) / (end.writes - middle.writes)


def outage_garbage_bytes_per_write(middle: Checkpoint, end: Checkpoint) -> float:
    """Return how much more garbage the first half left, in which the backup target refused writes."""
    healthy = (end.garbage_bytes - middle.garbage_bytes) / (end.writes - middle.writes)
    return middle.garbage_bytes / middle.writes - healthy


def exceeded_bounds(samples: Sequence[Sample], middle: Checkpoint, end: Checkpoint) -> list[str]:
    """Describe each bound that a member exceeded."""
    peaks = map(max, zip(*samples, strict=True))
    rows = list(zip(Sample._fields, peaks, SAMPLE_MAX, strict=True))
    garbage = outage_garbage_bytes_per_write(middle, end)
    rows.append(("outage_garbage_bytes_per_write", garbage, OUTAGE_GARBAGE_BYTES_PER_WRITE_MAX))
    if middle.writes >= LEAK_WRITES_MIN:
        rows.append(("leak_bytes_per_write", leak_bytes_per_write(middle, end), LEAK_BYTES_PER_WRITE_MAX))
    return [f"{name} reached {value:g}; the bound is {bound}" for name, value, bound in rows if value > bound]
