"""
Paces the backend's writer thread, so that a large commit does not delay requests.

The reactor thread releases the GIL for every system call, several times per request.  Python lets a busy
thread keep it for 5 ms each time, so the writer pauses much sooner of its own accord.
"""

from collections.abc import Iterable, Iterator
from itertools import islice
from threading import active_count
from time import perf_counter, sleep

ITEMS_PER_PART = 250
"""Processing this many small records takes about `WORK_SECONDS_MIN`."""
WORK_SECONDS_MIN = 0.0001
_PAUSE_SECONDS = 0.00002  # releasing the GIL is not enough: the waiting thread needs time to wake up


def paced_parts[ItemT](items: Iterable[ItemT]) -> Iterator[list[ItemT]]:
    """
    Yield ``items`` in short lists, and pause between them for other threads, if any, to take the GIL.

    The caller gets to work for as long as the last pause took, so that a saturated reactor cannot starve it.
    """
    remaining = iter(items)
    part = list(islice(remaining, ITEMS_PER_PART))
    pause_at = perf_counter() + WORK_SECONDS_MIN
    while part:
        yield part
        part = list(islice(remaining, ITEMS_PER_PART))
        # No pause follows the last part, so a small batch is never delayed.
        if part and (paused_at := perf_counter()) >= pause_at and active_count() > 1:
            sleep(_PAUSE_SECONDS)
            resumed_at = perf_counter()
            pause_at = resumed_at + max(WORK_SECONDS_MIN, resumed_at - paused_at)
