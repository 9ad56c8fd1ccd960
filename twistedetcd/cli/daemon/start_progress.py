"""
Detects whether a starting process is making progress, so that systemd can be asked for more time.

Converting etcd's data, restoring a backup, building the index and replaying the WAL each take time in
proportion to the data, and some block the reactor inside a backend or a plugin.  So a thread observes the
process's resource usage instead of each step reporting.  A member that waits for a quorum, a lock or a hung
disk uses next to nothing, and times out as etcd does.
"""

import resource
from collections.abc import Callable
from typing import NamedTuple

CPU_FRACTION_MIN = 0.05
"""Several times the share of a core that a member uses while it waits for a quorum."""
DISK_BYTES_PER_SECOND_MIN = 256 * 1024
"""Far more than the logs and votes of a waiting member, and less than a slow disk's random reads."""
FIRST_INTERVAL_SECONDS = 0.5
"""Short, because the unit's timeout is unknown.  Each further interval is twice as long."""
INTERVAL_SECONDS_MAX = 10.0
"""Long enough that a metrics scrape or a garbage collection does not look like progress."""
_BLOCK_BYTES = 512  # the unit of getrusage(2) on Linux


class Usage(NamedTuple):
    """The resources that the process has used so far."""

    cpu_seconds: float
    disk_bytes: int


def read_usage() -> Usage:
    """Return the usage of all threads of this process."""
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return Usage(usage.ru_utime + usage.ru_stime, (usage.ru_inblock + usage.ru_oublock) * _BLOCK_BYTES)


def has_progressed(before: Usage, after: Usage, seconds: float) -> bool:
    """Return whether the process worked, and did not just wait, between two readings ``seconds`` apart."""
    return (
        after.cpu_seconds - before.cpu_seconds >= CPU_FRACTION_MIN * seconds
        or after.disk_bytes - before.disk_bytes >= DISK_BYTES_PER_SECOND_MIN * seconds
    )


def monitor_progress(
    on_progress: Callable[[], None], wait: Callable[[float], bool], read: Callable[[], Usage] = read_usage
) -> None:
    """Call ``on_progress`` after each interval with progress, until ``wait``, which blocks, returns true."""
    before, seconds = read(), FIRST_INTERVAL_SECONDS
    while not wait(seconds):
        after = read()
        if has_progressed(before, after, seconds):
            on_progress()
        before = after
        seconds = min(2 * seconds, INTERVAL_SECONDS_MAX)
