"""Bounds on when each revision was committed, derived from client observations."""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import accumulate
from math import inf

from twistedetcd.testing.checks.effects import is_linearizable
from twistedetcd.testing.checks.history import History


class RunningMaximum:
    """The running maximum of a series of timestamped numbers."""

    def __init__(self, numbers: Sequence[tuple[float, int]]) -> None:
        ordered = sorted(numbers)
        self._sorted_timestamps = [at for at, _ in ordered]
        self._running_maxima = list(accumulate((number for _, number in ordered), max))

    def maximum_before_time(self, at: float) -> int | None:
        """Return the maximum recorded strictly before time ``at``, or ``None``."""
        position = bisect_left(self._sorted_timestamps, at)
        return self._running_maxima[position - 1] if position else None

    def maximum_at_or_before(self, at: float) -> int | None:
        """Return the maximum recorded at or before time ``at``, or ``None``."""
        position = bisect_right(self._sorted_timestamps, at)
        return self._running_maxima[position - 1] if position else None

    def first_time_reaching(self, number: int) -> float:
        """Return the time at which the maximum first reached ``number``; infinity if it never did."""
        position = bisect_left(self._running_maxima, number)
        return self._sorted_timestamps[position] if position < len(self._sorted_timestamps) else inf


class CommitTimeline:
    """
    Lower and upper bounds on the commit time of each revision.

    A revision is known to be committed once any member has returned it to a client.
    """

    def __init__(self, history: History) -> None:
        observed: list[tuple[float, int]] = []
        missed: list[tuple[int, float]] = []
        for operation in history.operations:
            revision = operation.revision
            if revision and operation.returned_at is not None:
                observed.append((operation.returned_at, revision))
                if is_linearizable(operation.request):
                    missed.append((revision, operation.called_at))
        for watch in history.watches:
            for at, response in watch.received:
                last = response.events[-1].kv.mod_revision if response.events else 0
                observed.append((at, max(response.header.revision, last)))
        self._highest_observed_revision = RunningMaximum(observed)
        missed.sort()
        self._uncommitted_revisions = [revision for revision, _ in missed]
        self._earliest_commit_times = list(accumulate((at for _, at in missed), max))

    def highest_revision_seen_before(self, at: float) -> int:
        """Return the highest revision that any client observed before time ``at``, or 0."""
        return self._highest_observed_revision.maximum_before_time(at) or 0

    def latest_commit_time(self, revision: int) -> float:
        """Return a revision's latest possible commit time: when it or a later one was first observed."""
        return self._highest_observed_revision.first_time_reaching(revision)

    def earliest_commit_time(self, revision: int) -> float:
        """
        Return a revision's earliest possible commit time.

        This is the start of the last linearizable call that still saw an older revision.
        """
        position = bisect_left(self._uncommitted_revisions, revision)
        return self._earliest_commit_times[position - 1] if position else -inf
