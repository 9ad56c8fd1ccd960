"""
Lower bounds on the age of revisions, for compaction by time.

`RevisionTimes` is exact, but it follows the wall clock, and reaches back only 18 hours under continuous
writes. This summary of it reaches back for years, because old samples are thinned out.
It errs only towards keeping history:

- A revision counts as written when it, or a later one, was first seen.
- Ages grow with the monotonic clock. The wall clock measures only the time for which the member was down.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Mapping
from math import inf
from operator import itemgetter
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.errors import DataDamagedError
from twistedetcd.server.revisions.revision_times import SAMPLE_RESOLUTION_MS, RevisionTimes
from twistedetcd.util.logger import Logger
from twistedetcd.util.timer import Timer

SAMPLE_INTERVAL_SECONDS = 0.25
SAVE_INTERVAL_SECONDS = 60.0
CLOCK_STEP_SECONDS_MIN = 0.5
AGE_ERROR_SHARE_MAX = 0.05
"""Thinning lowers an age by at most this share, which leaves fewer than 900 samples in ten years."""
SAMPLES_BEFORE_THINNING = 1000


class SavedAges(NamedTuple):
    """The file that keeps the ages across restarts."""

    read: Callable[[], Mapping[str, Any] | None]
    save: Callable[[Mapping[str, Any]], Deferred[None]]


class RevisionAges:
    """
    Samples the store's revision, to find the revision that was current some time ago.

    Args:
        times: Supplies the store's revision, and the samples that were not saved here.
        is_caught_up: Returns whether the store has all revisions that existed when the member started.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        wall_clock: Callable[[], float],
        times: RevisionTimes,
        saved: SavedAges,
        is_caught_up: Callable[[], bool],
    ) -> None:
        self._clock, self._wall_clock = clock, wall_clock
        self._get_revision, self._is_caught_up = times.get_local_revision, is_caught_up
        self._saved = saved
        self._timer = Timer(clock)
        self._samples: list[tuple[int, float]] = []
        """Revisions, each with a monotonic time at which it existed. Both ascend."""
        self._wall_clock_offset = wall_clock() - clock.seconds()
        self._downtime_seconds = 0.0
        """The part of the ages that was measured with the wall clock at startup."""
        self._has_unsaved_changes = self._is_saving_failing = False
        self._next_save_at = -inf
        self._load(times)

    def start(self) -> None:
        self._timer.repeat(SAMPLE_INTERVAL_SECONDS, self._sample_and_save)

    def stop(self) -> None:
        """Stop sampling. `RevisionTimes` has what was not saved."""
        self._timer.stop()

    def revision_of_age(self, seconds: float) -> int:
        """Return the newest revision that is known to be at least so old, or 0."""
        if not self._is_caught_up():
            return 0
        self._sample()
        position = bisect_right(self._samples, self._clock.seconds() - seconds, key=itemgetter(1))
        return self._samples[position - 1][0] if position else 0

    def _load(self, times: RevisionTimes) -> None:
        try:
            saved = self._saved.read() or {}
        except OSError, DataDamagedError:
            self._log.warn("cannot read the saved revision ages; history is kept as if it were new")
            return
        now, wall_now = self._clock.seconds(), self._wall_clock()
        downtime = max(0.0, wall_now - saved.get("saved_at", times.oldest_sample_time_ms / 1000 or wall_now))
        self._downtime_seconds = downtime
        self._add((revision, now - downtime - age) for revision, age in saved.get("ages", ()))
        newer = times.first_seen_times_after(self._samples[-1][0] if self._samples else 0)
        ages = ((revision, wall_now - (ms + SAMPLE_RESOLUTION_MS) / 1000) for revision, ms in newer)
        # These were written after the save, whatever the wall clock showed.
        self._add((revision, now - min(max(0.0, age), downtime)) for revision, age in ages)

    def _add(self, samples: Iterable[tuple[int, float]]) -> None:
        self._samples += samples
        self._has_unsaved_changes = True
        if len(self._samples) > SAMPLES_BEFORE_THINNING:
            now, kept = self._clock.seconds(), self._samples[:2]
            for sample in self._samples[2:]:
                if sample[1] - kept[-2][1] <= AGE_ERROR_SHARE_MAX * (now - sample[1]):
                    kept.pop()
                kept.append(sample)
            self._samples = kept

    def _sample(self) -> None:
        now, revision = self._clock.seconds(), self._get_revision()
        step_seconds = self._wall_clock() - now - self._wall_clock_offset
        if abs(step_seconds) >= CLOCK_STEP_SECONDS_MIN:
            self._on_clock_step(step_seconds)
        if self._samples and revision < self._samples[-1][0] and self._is_caught_up():
            # --force-new-cluster has discarded revisions, whose numbers will be used again.
            del self._samples[bisect_right(self._samples, revision, key=itemgetter(0)) :]
            self._has_unsaved_changes, self._next_save_at = True, -inf
        if not self._samples or revision > self._samples[-1][0]:
            self._add([(revision, now)])

    def _on_clock_step(self, seconds: float) -> None:
        self._wall_clock_offset += seconds
        # Otherwise the next start would take the step for downtime.
        self._has_unsaved_changes, self._next_save_at = True, -inf
        if seconds < 0:  # the clock may have been ahead at startup
            excess, now = min(-seconds, self._downtime_seconds), self._clock.seconds()
            self._downtime_seconds -= excess
            self._samples = [(revision, min(now, at + excess)) for revision, at in self._samples]

    def _sample_and_save(self) -> None:
        self._sample()
        now = self._clock.seconds()
        if self._has_unsaved_changes and now >= self._next_save_at:
            self._has_unsaved_changes, self._next_save_at = False, now + SAVE_INTERVAL_SECONDS
            ages = [(revision, int(1000 * (now - at)) / 1000) for revision, at in self._samples]
            saving = self._saved.save({"saved_at": self._wall_clock(), "ages": ages})
            saving.addCallbacks(self._on_saved, self._on_save_failed)

    def _on_saved(self, _: None) -> None:
        self._is_saving_failing = False

    def _on_save_failed(self, failure: Failure) -> None:
        if not self._is_saving_failing:
            self._log.warn("cannot save the revision ages: {error}", error=failure.getErrorMessage())
        self._is_saving_failing = self._has_unsaved_changes = True
