"""Works out which revisions and times a timeline can restore.  It reads few files besides the listing."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from functools import cached_property
from itertools import zip_longest
from typing import NamedTuple

from twistedetcd.backup.catalog import Timeline
from twistedetcd.backup.names import SegmentFile, SnapshotFile
from twistedetcd.backup.records import HistoryRecord
from twistedetcd.backup.time_spans import TimeSpan
from twistedetcd.errors import BackupError, BackupKeyError
from twistedetcd.server.revisions.revision_times import SAMPLE_INTERVAL_SECONDS, SAMPLE_RESOLUTION_MS

UNIX_EPOCH = datetime.fromtimestamp(0, UTC)
MILLISECOND = timedelta(milliseconds=1)
_SAMPLE_VALIDITY_MS = round(3000 * SAMPLE_INTERVAL_SECONDS)
"""How long the state may be taken from one of the leader's samples.  It outlasts the next two."""

Interval = tuple[int, int]
"""The first and last millisecond of a period."""


class DatedPeriod(NamedTuple):
    """
    A period for which the state is known.  It includes the entries up to ``start_index``, and then:

    - with a ``revision``, the entries that lead to it;
    - otherwise those up to ``end_index`` that the member had learned at the time.
    """

    start_ms: int
    end_ms: int
    start_index: int
    end_index: int
    revision: int = 0
    is_confirmed: bool = True
    """False in format 1, which does not record whether the member was up to date."""


class RestorableRange(NamedTuple):
    """Snapshots and the unbroken log between and after them.  ``times`` are in ascending order."""

    snapshots: Sequence[SnapshotFile]
    last_index: int
    last_revision: int
    times: Sequence[Interval]

    @property
    def first_revision(self) -> int:
        return self.snapshots[0].revision


class Coverage:
    """
    The restorable points of a timeline.

    Args:
        timeline: The timeline.
        warn: Receives a description of each unusable file that this object had to leave out.
    """

    def __init__(self, timeline: Timeline, warn: Callable[[str], None]) -> None:
        self.timeline = timeline
        self._warn = warn

    def _report_unusable(self, error: BackupError) -> None:
        # A key that the listing shows to be missing is no damage, and the callers report it once.
        if not (isinstance(error, BackupKeyError) and self.timeline.missing_key):
            self._warn(str(error))

    @cached_property
    def records(self) -> list[HistoryRecord]:
        """The intact history records, oldest first."""
        records = []
        for name in self.timeline.record_names:
            try:
                records.append(self.timeline.read_record(name))
            except BackupError as error:
                self._report_unusable(error)
        return records

    @property
    def window_seconds(self) -> float:
        """The retention window that the writer recorded last; 0 if that is unknown."""
        if not self.records or len(self.records) < len(self.timeline.record_names):
            return 0
        newest = self.records[-1]
        return newest.encrypted_window_seconds if self.timeline.key_id else newest.window_seconds

    @property
    def last_activity_ms(self) -> int:
        """The last time at which the writer is known to have run, or 0."""
        times_ms = [one.time_ms for one in self.timeline.snapshots] + [one.time_ms for one in self.records]
        return max([0, *times_ms, *(one.end_ms for one in self.periods)])

    @cached_property
    def periods(self) -> list[DatedPeriod]:
        """The dated periods, in log order.  They overlap only where the clock was set back."""
        periods = list(self._format_1_periods())
        inferred: set[DatedPeriod] = set()
        for span in self._read_time_spans():
            if periods and span.start_ms < periods[-1].end_ms:
                # The clock was set back, so what looked like a long wait may have been a step forward.
                periods = [one for one in periods if one.end_ms < span.start_ms or one not in inferred]
            elif periods and periods[-1].end_index <= span.start_index:
                previous = periods[-1]
                periods += (between := list(self._periods_between(previous, span)))
                inferred.update(between)
                span = span._replace(start_ms=max(span.start_ms, previous.end_ms + 1))
            # A span that has become empty still marks how far the log was confirmed.
            periods.append(DatedPeriod(span.start_ms, span.end_ms, span.start_index, span.end_index))
        return periods

    @property
    def end_ms(self) -> int:
        """The last time at which the backup was known to be complete, or 0."""
        last_index = self.ranges[-1].last_index if self.ranges else -1
        ends = [period.end_ms for period in self.periods if period.end_index <= last_index]
        return ends[-1] if ends else self.ranges[-1].snapshots[-1].time_ms if self.ranges else 0

    @property
    def highest_revision(self) -> int:
        """The highest revision that the cluster is known to have issued."""
        return max([self.timeline.highest_revision, *(one.last_revision for one in self.ranges)])

    def is_entry_dated(self, index: int) -> bool:
        """Return whether the member learned of an entry's commit promptly, as far as the backup tells."""
        return any(one.start_index < index <= one.end_index and not one.revision for one in self.periods)

    @cached_property
    def ranges(self) -> list[RestorableRange]:
        """The restorable ranges, oldest first."""
        ranges, snapshots = [], self.timeline.present_snapshots
        while snapshots:
            last_index, revision = self.last_reachable_state(snapshots[0])
            covered: list[SnapshotFile] = []
            while snapshots and snapshots[0].last_index <= last_index:
                covered.append(snapshots.pop(0))
                last_index, revision = max((last_index, revision), self.last_reachable_state(covered[-1]))
            times = subtract_intervals(
                self._times_between(covered[0].last_index, last_index), self.ambiguous_times
            )
            ranges.append(RestorableRange(covered, last_index, revision, times))
        return ranges

    def last_reachable_state(self, snapshot: SnapshotFile) -> tuple[int, int]:
        """Return the last index and revision that a replay from a snapshot can reach."""
        for file in reversed(self.timeline.segments_after(snapshot)):
            if file.sequence:
                return file.last_index, file.revision
            if (end := self._format_1_segment_end(file)) is not None:
                return file.last_index, end[0]
        return snapshot.last_index, snapshot.revision

    def _format_1_segment_end(self, file: SegmentFile) -> tuple[int, int] | None:
        """Return the revision and the time at the end of a segment, or ``None`` if it is unusable."""
        try:
            segment = self.timeline.read_segment(file)
        except BackupError as error:
            self._report_unusable(error)
            return None
        return segment.revision, segment.times_ms[-1]

    def _format_1_periods(self) -> Iterator[DatedPeriod]:
        snapshots = [one for one in self.timeline.snapshots if not one.digest]
        for snapshot, following in zip_longest(snapshots, snapshots[1:]):
            files = [file for file in self.timeline.segments_after(snapshot) if not file.sequence]
            end_ms, end_index = snapshot.time_ms, files[-1].last_index if files else snapshot.last_index
            if following is not None and following.last_index <= end_index:
                end_ms, end_index = following.time_ms - 1, following.last_index
            elif files and (end := self._format_1_segment_end(files[-1])) is not None:
                end_ms = max(end_ms, end[1])
            yield DatedPeriod(snapshot.time_ms, end_ms, snapshot.last_index, end_index, is_confirmed=False)

    def _read_time_spans(self) -> Iterator[TimeSpan]:
        for file in self.timeline.segments:
            if file.time_span_ms is not None:
                yield TimeSpan.continuation(*file.time_span_ms, file.first_index - 1, file.last_index)
            elif file.sequence and not file.snapshot_digest:
                try:
                    yield from self.timeline.read_segment(file).time_spans
                except BackupError as error:
                    self._report_unusable(error)

    def _periods_between(self, previous: DatedPeriod, span: TimeSpan) -> Iterator[DatedPeriod]:
        """Yield what is known about a time in which the member was down, cut off or lagging."""
        start_ms, end_ms, index = previous.end_ms + 1, span.start_ms - 1, previous.end_index
        if start_ms > end_ms:
            return
        if span.change_index <= index:
            yield DatedPeriod(start_ms, end_ms, index, index)
            return
        known_revision = max(
            (one.revision for one in self.timeline.segments if one.last_index <= index), default=0
        )
        samples = span.leader_samples
        for at, sample in enumerate(samples):
            # If leases or users changed too, a revision identifies the state only when it has just appeared.
            if span.non_key_change_index <= index:
                valid_from_ms = sample.last_seen_ms
            elif at:
                valid_from_ms = samples[at - 1].last_seen_ms
            else:
                continue
            first_ms = max(start_ms, sample.first_seen_ms + SAMPLE_RESOLUTION_MS)
            last_ms = min(end_ms, valid_from_ms + _SAMPLE_VALIDITY_MS)
            if at + 1 < len(samples):
                last_ms = min(last_ms, samples[at + 1].first_seen_ms + SAMPLE_RESOLUTION_MS - 1)
            if first_ms <= last_ms and sample.revision >= known_revision:
                yield DatedPeriod(first_ms, last_ms, index, span.start_index, sample.revision)

    def _times_between(self, first_index: int, last_index: int) -> Iterator[Interval]:
        """Yield the times whose states lie within a range of indexes."""
        for period in self.periods:
            if not first_index <= period.end_index <= last_index:
                continue
            if period.start_index >= first_index:
                yield period.start_ms, period.end_ms
            elif not period.revision:
                try:
                    for _, time_ms in self.timeline.read_entries(first_index - 1, first_index):
                        yield max(time_ms, period.start_ms), period.end_ms
                except BackupError as error:
                    self._report_unusable(error)

    @cached_property
    def ambiguous_times(self) -> list[Interval]:
        """The times that the clock showed before it was set back, and so may have shown again."""
        ambiguous, later_start_ms = [], None
        for period in reversed(self.periods):
            if later_start_ms is not None:
                ambiguous.append((max(period.start_ms, later_start_ms), period.end_ms))
            later_start_ms = (
                period.start_ms if later_start_ms is None else min(later_start_ms, period.start_ms)
            )
        return _merge(ambiguous)


def _merge(intervals: Iterable[Interval]) -> list[Interval]:
    """Return the union of intervals, in ascending order and without empty ones."""
    merged: list[Interval] = []
    for start, end in sorted(one for one in intervals if one[0] <= one[1]):
        if merged and start <= merged[-1][1] + 1:
            merged[-1] = merged[-1][0], max(end, merged[-1][1])
        else:
            merged.append((start, end))
    return merged


def subtract_intervals(intervals: Iterable[Interval], removed: Iterable[Interval]) -> list[Interval]:
    """Return what is in ``intervals`` but not in ``removed``, in ascending order."""
    remaining = _merge(intervals)
    for first, last in removed:
        before = [(start, min(end, first - 1)) for start, end in remaining]
        remaining = _merge([*before, *((max(start, last + 1), end) for start, end in remaining)])
    return remaining


def format_time(time_ms: int) -> str:
    """Return a Unix time in milliseconds as a timestamp in UTC, which ``--to`` accepts."""
    return (UNIX_EPOCH + time_ms * MILLISECOND).isoformat(timespec="milliseconds").replace("+00:00", "Z")
