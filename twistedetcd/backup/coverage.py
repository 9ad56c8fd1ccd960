"""Works out which revisions and times a timeline can restore.  It reads few files besides the listing."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from functools import cached_property
from itertools import zip_longest
from typing import NamedTuple

from twistedetcd.backup.catalog import Timeline
from twistedetcd.backup.names import SegmentFile, SnapshotFile
from twistedetcd.backup.records import HistoryRecord
from twistedetcd.backup.segments import Segment
from twistedetcd.backup.time_spans import TimeSpan
from twistedetcd.errors import BackupError, BackupKeyError
from twistedetcd.server.revisions.revision_times import SAMPLE_INTERVAL_SECONDS, SAMPLE_RESOLUTION_MS

UNIX_EPOCH = datetime.fromtimestamp(0, UTC)
MILLISECOND = timedelta(milliseconds=1)
_SAMPLE_VALIDITY_MS = round(3 * SAMPLE_INTERVAL_SECONDS * 1000)
"""How long a sample of the leader's revision stays valid.  That is long enough for two more samples."""

Interval = tuple[int, int]
"""The first and last millisecond of a period."""


class DatedPeriod(NamedTuple):
    """
    A period for which the backup can give the cluster's state at any time.

    That state has the log entries up to ``start_index``, and some later ones:

    - If the period has a ``revision``, which the leader sampled, the entries that lead to that revision.
    - Otherwise, the entries up to ``end_index`` whose commit the member had learned of by that time.
    """

    start_ms: int
    end_ms: int
    start_index: int
    end_index: int
    revision: int = 0
    is_confirmed: bool = True
    """False in format 1, which does not record whether the member was up to date."""


class RestorableRange(NamedTuple):
    """Snapshots with an unbroken log between and after them, and the ``times`` that they restore, sorted."""

    snapshots: Sequence[SnapshotFile]
    last_index: int
    last_revision: int
    times: Sequence[Interval]

    @property
    def first_revision(self) -> int:
        return self.snapshots[0].revision


class Coverage:
    """The revisions and times that a timeline can restore.  ``warn`` receives each unusable file's error."""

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
        # A damaged record may be the newest one.
        if not self.records or len(self.records) < len(self.timeline.record_names):
            return 0
        newest = self.records[-1]
        return newest.encrypted_window_seconds if self.timeline.key_id else newest.window_seconds

    @property
    def last_activity_ms(self) -> int:
        """The last time at which the writer is known to have run, or 0."""
        times_ms = [snapshot.time_ms for snapshot in self.timeline.snapshots] + [
            record.time_ms for record in self.records
        ]
        return max([0, *times_ms, *(period.end_ms for period in self.periods)])

    @cached_property
    def periods(self) -> list[DatedPeriod]:
        """The periods whose state is known, in log order.  They overlap only if the clock was set back."""
        periods = list(self._format_1_periods())
        inferred: set[DatedPeriod] = set()  # the periods between spans, which the member did not observe
        for span in self._read_time_spans():
            previous = periods[-1] if periods else None
            if previous and span.start_ms < previous.end_ms:
                # The clock was set back.  An earlier jump forward would have looked like a long time between
                # two spans.  So drop the inferred periods that end at or after the new span's start.
                periods = [
                    period for period in periods if period.end_ms < span.start_ms or period not in inferred
                ]
            elif previous and previous.end_index <= span.start_index:
                between = list(self._periods_between(previous, span))
                periods += between
                inferred.update(between)
                # A span that continues another begins in its last millisecond, but periods must not overlap.
                span = span._replace(start_ms=max(span.start_ms, previous.end_ms + 1))
            # A span that has become empty still marks how far the log was confirmed.
            periods.append(DatedPeriod(span.start_ms, span.end_ms, span.start_index, span.end_index))
        return periods

    @property
    def end_ms(self) -> int:
        """
        The last time at which the backup was known to be complete; 0 if it can restore nothing.

        That is the end of the last period that a replay can reach, or else the time of the newest snapshot.
        """
        if not self.ranges:
            return 0
        newest = self.ranges[-1]
        ends = [period.end_ms for period in self.periods if period.end_index <= newest.last_index]
        return ends[-1] if ends else newest.snapshots[-1].time_ms

    @property
    def highest_revision(self) -> int:
        """The highest revision that the cluster is known to have issued."""
        return max(
            [self.timeline.highest_revision, *(restorable.last_revision for restorable in self.ranges)]
        )

    def is_entry_dated(self, index: int) -> bool:
        """Return whether the member learned of an entry's commit promptly, as far as the backup tells."""
        # A period with a revision comes from the leader's samples, not from the member's own clock.
        return any(
            period.start_index < index <= period.end_index and not period.revision for period in self.periods
        )

    @cached_property
    def ranges(self) -> list[RestorableRange]:
        """The stretches of the log that can be restored, oldest first.  Gaps in the archive separate them."""
        ranges, snapshots = [], self.timeline.present_snapshots
        while snapshots:
            last_index, revision = self.last_reachable_state(snapshots[0])
            covered: list[SnapshotFile] = []
            # A snapshot that the range reaches belongs to it, and a replay from there may reach further.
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
            if not file.is_format_1:
                return file.last_index, file.revision
            # In format 1, the revision is only inside the file.  If that is unusable, try the one before.
            if (segment := self._read_usable_segment(file)) is not None:
                return file.last_index, segment.revision
        return snapshot.last_index, snapshot.revision

    def _read_usable_segment(self, file: SegmentFile) -> Segment | None:
        """Return a segment, or report it and return ``None`` if it is unusable."""
        try:
            return self.timeline.read_segment(file)
        except BackupError as error:
            self._report_unusable(error)
            return None

    def _format_1_periods(self) -> Iterator[DatedPeriod]:
        """Format 1 has no spans, so a period lasts from a snapshot to the next, or to the end of its log."""
        snapshots = [snapshot for snapshot in self.timeline.snapshots if snapshot.is_format_1]
        for snapshot, following in zip_longest(snapshots, snapshots[1:]):
            files = [file for file in self.timeline.segments_after(snapshot) if file.is_format_1]
            end_ms = snapshot.time_ms
            end_index = files[-1].last_index if files else snapshot.last_index
            if following is not None and following.last_index <= end_index:
                end_ms, end_index = following.time_ms - 1, following.last_index
            elif files and (last_segment := self._read_usable_segment(files[-1])) is not None:
                end_ms = max(end_ms, last_segment.times_ms[-1])
            yield DatedPeriod(snapshot.time_ms, end_ms, snapshot.last_index, end_index, is_confirmed=False)

    def _read_time_spans(self) -> Iterator[TimeSpan]:
        """Yield all time spans in log order.  A segment is read only if its name does not give its spans."""
        for file in self.timeline.segments:
            if file.time_span_ms is not None:
                yield TimeSpan.continuation(*file.time_span_ms, file.first_index - 1, file.last_index)
            elif file.is_format_1 or file.snapshot_digest:
                continue  # Neither format 1 nor the link of a snapshot has spans.
            elif (segment := self._read_usable_segment(file)) is not None:
                yield from segment.time_spans

    def _periods_between(self, previous: DatedPeriod, span: TimeSpan) -> Iterator[DatedPeriod]:
        """
        Yield the periods between two spans, while the member was down, cut off or lagging.

        If no entry changed the state meanwhile, the earlier state held throughout.  Otherwise only the
        leader's samples can tell when it changed.
        """
        start_ms, end_ms, index = previous.end_ms + 1, span.start_ms - 1, previous.end_index
        if start_ms > end_ms:
            return
        has_state_changed = span.change_index > index
        if has_state_changed:
            yield from self._periods_from_leader_samples(span, index, start_ms, end_ms)
        else:
            yield DatedPeriod(start_ms, end_ms, index, index)

    def _periods_from_leader_samples(
        self, span: TimeSpan, index: int, start_ms: int, end_ms: int
    ) -> Iterator[DatedPeriod]:
        """
        Yield the periods within a member's outage whose state is known from the leader's revision samples.

        A sample is a revision, with the first and last time at which the leader saw it as the current one.

        Args:
            span: The time span after the outage, which holds the samples.
            index: The last log entry before the outage.
            start_ms: The first millisecond of the outage.
            end_ms: Its last millisecond.
        """
        # A sample below the revision that the member already had is from before its outage, and is ignored.
        known_revision = max(
            (segment.revision for segment in self.timeline.segments if segment.last_index <= index), default=0
        )
        samples, have_only_keys_changed = span.leader_samples, span.non_key_change_index <= index
        for at, sample in enumerate(samples):
            # Changes to leases or users take no revision.  If there were any, a revision identifies the state
            # only just after it appeared, which was after the previous sample was last seen.  The first
            # sample has no such bound.
            if have_only_keys_changed:
                valid_from_ms = sample.last_seen_ms
            elif at > 0:
                valid_from_ms = samples[at - 1].last_seen_ms
            else:
                continue
            # The leader truncates its times, so a revision is certain only one resolution step later.
            first_ms = max(start_ms, sample.first_seen_ms + SAMPLE_RESOLUTION_MS)
            last_ms = min(end_ms, valid_from_ms + _SAMPLE_VALIDITY_MS)
            if at + 1 < len(samples):
                last_ms = min(last_ms, samples[at + 1].first_seen_ms + SAMPLE_RESOLUTION_MS - 1)
            if first_ms <= last_ms and sample.revision >= known_revision:
                yield DatedPeriod(first_ms, last_ms, index, span.start_index, sample.revision)

    def _times_between(self, first_index: int, last_index: int) -> Iterator[Interval]:
        """Yield the intervals of time in which the member's last log index was within a range."""
        for period in self.periods:
            if not first_index <= period.end_index <= last_index:
                continue
            if period.start_index >= first_index:
                yield period.start_ms, period.end_ms
            elif not period.revision:
                # The range begins within this period, at the time when the member learned of its first entry.
                # A period with a revision cannot be split like this: its one state may precede the range.
                try:
                    for _, time_ms in self.timeline.read_entries(first_index - 1, first_index):
                        yield max(time_ms, period.start_ms), period.end_ms
                except BackupError as error:
                    self._report_unusable(error)

    @cached_property
    def ambiguous_times(self) -> list[Interval]:
        """The times that the clock showed before it was set back, and so may have shown again."""
        ambiguous = []
        later_start_ms = None  # the earliest start among the periods that follow in the log
        for period in reversed(self.periods):
            if later_start_ms is not None:
                # This interval is empty, and `_merge` drops it, unless a later period starts before this one
                # ends.
                ambiguous.append((max(period.start_ms, later_start_ms), period.end_ms))
            later_start_ms = (
                period.start_ms if later_start_ms is None else min(later_start_ms, period.start_ms)
            )
        return _merge(ambiguous)


def _merge(intervals: Iterable[Interval]) -> list[Interval]:
    """Return the union of intervals, in ascending order and without empty ones."""
    merged: list[Interval] = []
    for start, end in sorted(interval for interval in intervals if interval[0] <= interval[1]):
        if merged and start <= merged[-1][1] + 1:
            merged[-1] = merged[-1][0], max(end, merged[-1][1])
        else:
            merged.append((start, end))
    return merged


def subtract_intervals(intervals: Iterable[Interval], removed: Iterable[Interval]) -> list[Interval]:
    """Return what is in ``intervals`` but not in ``removed``, in ascending order."""
    remaining = _merge(intervals)
    for first, last in removed:
        # A part that does not exist gets a start above its end, so `_merge` drops it.
        before = [(start, min(end, first - 1)) for start, end in remaining]
        after = [(max(start, last + 1), end) for start, end in remaining]
        remaining = _merge([*before, *after])
    return remaining


def format_time(time_ms: int) -> str:
    """Return a Unix time in milliseconds as a timestamp in UTC, which ``--to`` accepts."""
    return (UNIX_EPOCH + time_ms * MILLISECOND).isoformat(timespec="milliseconds").replace("+00:00", "Z")
