"""Collects a member's committed entries into segments, in a bounded buffer."""

from collections import deque
from collections.abc import Callable, Sequence
from typing import NamedTuple

from twistedetcd.backup.segments import RequestFingerprint, Segment, last_request_fingerprint
from twistedetcd.backup.time_spans import ClockReading, TimeSpanTracker
from twistedetcd.raft.sizes import entries_payload_size
from twistedetcd.raft.types import Entry
from twistedetcd.server.member import EtcdServer

SEGMENT_BYTES = 4 * 1024 * 1024
QUEUE_BYTES_MAX = 64 * 1024 * 1024
_ENTRY_OVERHEAD_BYTES = 200  # the memory that an entry takes in addition to its data


class QueuedSegment(NamedTuple):
    """A segment that awaits upload, and the monotonic time since which it has waited."""

    segment: Segment
    size_bytes: int
    buffered_since: float


class EntryRecorder:
    """
    Buffers a member's committed entries, and cuts them into segments.  Create it before the member starts.

    Args:
        wall_clock: Returns Unix time in seconds.
        lease_ttl_min_seconds: See `Segment`.
        recovered: The last applied entries of the previous run, which may not have been archived.

    Attributes:
        time_spans: Dates the entries.  The caller reports each confirmed read to it.
        queued_segments: Complete segments, oldest first.  The caller removes each one after uploading it.
        start_index: Recording began after this index.
        last_dropped_index: The highest index that was dropped, or skipped by a snapshot from the leader.
        last_drop_time: The earliest monotonic time at which the last dropped entries may have been committed.
        unconfirmed_since: The monotonic time from which lag counts until a quorum first confirms a read.
        on_full: Called when a segment has reached `SEGMENT_BYTES`.
    """

    def __init__(
        self,
        member: EtcdServer,
        wall_clock: Callable[[], float],
        lease_ttl_min_seconds: int,
        recovered: Sequence[Entry],
    ) -> None:
        self._member = member
        self._lease_ttl_min_seconds = lease_ttl_min_seconds
        self._buffered_entries: list[Entry] = []
        self._entry_times_ms: list[int] = []
        self._buffered_bytes = 0
        self._buffered_since = 0.0
        self._applied_position = member.applied_index, member.store.revision
        self._last_index = self.start_index = member.applied_index - len(recovered)
        self._last_request: RequestFingerprint | None = None
        self.time_spans = TimeSpanTracker(wall_clock, member.clock.seconds, self.start_index)
        self.queued_segments: deque[QueuedSegment] = deque()
        self.last_dropped_index = 0
        self.last_drop_time = self.unconfirmed_since = member.clock.seconds()
        self.on_full: Callable[[], None] = lambda: None
        if recovered:
            self._record_entries(recovered)
        member.apply_loop.on_committed.append(self._record_entries)
        member.apply_loop.on_batch_applied.append(self._on_entries_applied)

    @property
    def oldest_unarchived_time(self) -> float | None:
        """The monotonic time of the oldest buffered entry, if there is one."""
        if self.queued_segments:
            return self.queued_segments[0].buffered_since
        return self._buffered_since if self._buffered_entries else None

    def _earliest_commit_time(self, now: ClockReading) -> float:
        """
        Return the earliest monotonic time at which the entries that arrive now may have been committed.

        An up-to-date member learns of a commit promptly.  Any other member may be catching up on everything
        since a quorum last confirmed one of its reads.
        """
        confirmed_at = self.time_spans.confirmed_at
        if confirmed_at is None:
            return self.unconfirmed_since
        if self.time_spans.is_up_to_date(now):
            return now.monotonic_seconds
        return confirmed_at.monotonic_seconds

    def _record_entries(self, entries: Sequence[Entry]) -> None:
        """Buffer entries that were just committed.  They can go into a segment once they are applied."""
        if entries[0].index != self._last_index + 1:
            # A snapshot from the leader took the place of the entries in between.
            self._skip_to_index(entries[0].index - 1)
        now = self.time_spans.read_clocks()
        self.time_spans.record_entries(entries, now)
        if not self._buffered_entries:
            self._buffered_since = self._earliest_commit_time(now)
        self._buffered_entries += entries
        self._entry_times_ms += [now.wall_ms] * len(entries)
        self._buffered_bytes += _entries_memory_bytes(entries)
        self._last_index = entries[-1].index

    def _on_entries_applied(self) -> None:
        index = self._member.apply_loop.index
        if index > self._last_index:  # A snapshot from the leader was applied.
            self._skip_to_index(index)
        self._applied_position = index, self._member.store.revision
        if self._buffered_bytes >= SEGMENT_BYTES:
            self.cut_segment()
            self.on_full()

    def _skip_to_index(self, index: int) -> None:
        """Continue after a snapshot from the leader at ``index``, which leaves a gap in the archive."""
        # The cut takes the applied entries.  The snapshot supersedes the rest, so they are discarded.
        self.cut_segment()
        self._buffered_entries, self._entry_times_ms, self._buffered_bytes = [], [], 0
        self._last_index = self.last_dropped_index = index
        self._last_request = None  # The newest request may now be in the gap.
        self.last_drop_time = self._earliest_commit_time(self.time_spans.read_clocks())
        self.time_spans.skip_to_index(index)

    def cut_segment(self) -> None:
        """Queue the applied entries and their time spans as a segment, or drop them if the queue is full."""
        index, revision = self._applied_position
        unapplied_count = self._last_index - index
        count = len(self._buffered_entries) - unapplied_count
        if count < 0:
            return  # The state that was skipped to is not in place yet.
        spans = self.time_spans.take_spans(index)
        if not count and not spans:
            return
        now = self._member.clock.seconds()
        entries, times_ms, size = self._take_buffered_entries(count)
        self._last_request = last_request_fingerprint(entries) or self._last_request
        # A segment with only time spans has the size 0, so it is queued even if the queue is full.
        if entries and sum(queued.size_bytes for queued in self.queued_segments) >= QUEUE_BYTES_MAX:
            self.last_dropped_index, self.last_drop_time = index, self._buffered_since
        else:
            segment = Segment(
                first_index=index + 1 - count,
                entries=entries,
                times_ms=times_ms,
                revision=revision,
                lease_ttl_min_seconds=self._lease_ttl_min_seconds,
                time_spans=spans,
                last_request=self._last_request,
            )
            self.queued_segments.append(QueuedSegment(segment, size, self._buffered_since if count else now))
        # The entries that remain are recent, unless the member is catching up.
        if entries and self.time_spans.is_up_to_date(self.time_spans.read_clocks()):
            self._buffered_since = now

    def _take_buffered_entries(self, count: int) -> tuple[list[Entry], list[int], int]:
        """Remove the oldest entries from the buffer, and return them with their times and their size."""
        entries, times_ms = self._buffered_entries, self._entry_times_ms
        # Only the remainder is copied and measured, because it is usually much shorter.
        self._buffered_entries, self._entry_times_ms = entries[count:], times_ms[count:]
        del entries[count:], times_ms[count:]
        size = self._buffered_bytes - _entries_memory_bytes(self._buffered_entries)
        self._buffered_bytes -= size
        return entries, times_ms, size


def _entries_memory_bytes(entries: Sequence[Entry]) -> int:
    return entries_payload_size(entries) + _ENTRY_OVERHEAD_BYTES * len(entries)
