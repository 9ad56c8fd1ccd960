"""
Cooperative execution of long-running operations.

Reading, deleting or hashing a million keys at once would block the reactor.  Such an operation is a
generator: each ``next()`` runs one bounded slice, and the generator's return value is the result.  The
caller decides what runs between slices.  Most operations finish in their first slice.

A member runs such operations in six schedulers (``server/scheduler.py``): for long reads and hashes,
compactions, large requests, large entries, watches, and snapshots. They are separate so that each gets its
own slice per turn, and because installing a snapshot must abort only the first two.

Twisted's ``Cooperator`` does not suffice, because it advances all its iterators in one rotation. It neither
limits how many jobs hold memory or a read transaction, nor rotates among connections. It also defers every
job, whereas a job within its share runs at once.
"""

from collections.abc import Generator, Iterable, Iterator
from typing import Final

SLICE_KEYS: Final = 1000
"""Number of keys read or changed before yielding to the reactor; this takes a few milliseconds."""

SLICE_BYTES: Final = 4 * 1024 * 1024
"""Bytes of records processed before yielding to the reactor; takes about as long as `SLICE_KEYS` keys."""

type Work[ResultT] = Generator[None, None, ResultT]
"""
A long-running task written as a generator, whose return value is the task's result.

Each ``next()`` runs one step, short enough for a reactor iteration.  Close the generator to cancel the task.
"""


class SliceBudget:
    """
    A budget of keys that decides when a long-running operation should yield to the reactor.

    All steps of an operation share one budget, so that many small steps also cause a yield.
    """

    __slots__ = ("_remaining_key_count",)

    def __init__(self) -> None:
        self._remaining_key_count = SLICE_KEYS

    def exhausted(self) -> bool:
        """Return whether the key budget is spent.  If so, it is reset and the caller must ``yield``."""
        if self._remaining_key_count > 0:
            return False
        self._remaining_key_count = SLICE_KEYS
        return True

    def spend(self, keys: int) -> None:
        """Deduct the keys that were read or changed from the time slice's work budget."""
        self._remaining_key_count -= keys


def run_to_completion[ResultT](work: Work[ResultT]) -> ResultT:
    """Run a generator-based operation to completion and return its result."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            result: ResultT = end.value
            return result


def begin[ResultT](work: Work[ResultT]) -> ResultT | Work[ResultT]:
    """Advance a generator-based operation once; return its result if it finished, else the generator."""
    try:
        next(work)
    except StopIteration as end:
        result: ResultT = end.value
        return result
    return work


def split_into_parts(
    pairs: Iterable[tuple[bytes, bytes]], count_max: int, bytes_max: int
) -> Iterator[tuple[list[tuple[bytes, bytes]], int]]:
    """Yield pairs in at least one list, each with its size. A list ends at the pair that reaches a limit."""
    part: list[tuple[bytes, bytes]] = []
    size = 0
    for pair in pairs:
        part.append(pair)
        size += len(pair[0]) + len(pair[1])
        if size >= bytes_max or len(part) == count_max:
            yield part, size
            part, size = [], 0
    yield part, size
