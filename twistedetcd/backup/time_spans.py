"""
Records the periods in which a member's clock tells when each log entry was committed.

Entries carry no time.  A member notes when it learns of each commit, but that can be much later if the member
was down, cut off or lagging.  So it keeps making linearizable reads:

1. When a read that was sent at time S completes, the member has every entry that was committed before S.
2. Take any later time T up to `STALENESS_MS_MAX` after S.  The entries that the member has by T give a state
   that is at most that much older than T, and they include no write made after T.
3. Consecutive reads extend these periods into a `TimeSpan`.  Outside the spans, times are unknown.
"""

from collections import deque
from collections.abc import Callable, Sequence
from math import ceil
from typing import NamedTuple

from google.protobuf.message import DecodeError

from twistedetcd.apply import request as kinds
from twistedetcd.raft.types import Entry
from twistedetcd.server.revisions.revision_times import RevisionSample

STALENESS_MS_MAX = 2000
BUFFERED_SPANS_MAX = 1000  # during an outage of the target; a dropped span only makes its times unknown
_KEY_KINDS = {kinds.PUT, kinds.DELETE_RANGE, kinds.TXN}
_KINDS_WITHOUT_RESTORED_STATE = {
    kinds.AUTHENTICATE,
    kinds.CLUSTER_MEMBER_ATTR_SET,
    kinds.CLUSTER_VERSION_SET,
    kinds.LEASE_CHECKPOINT,
}


class TimeSpan(NamedTuple):
    """
    A period in which a member was up to date.  Times are Unix milliseconds on its clock.

    Attributes:
        start_ms: The start of the period.
        end_ms: Its end.
        start_index: The last entry that the member had at the start.
        end_index: The last entry that it had at the end.
        change_index: The entries after this one, up to ``start_index``, do not change the state.  If the
            previous span reaches this index, the state stayed the same between the two spans.
        non_key_change_index: Like ``change_index``, but only for changes other than to keys, as to leases.
        leader_samples: The revisions that the leader saw before the span began, with their times.
    """

    start_ms: int
    end_ms: int
    start_index: int
    end_index: int
    change_index: int
    non_key_change_index: int
    leader_samples: Sequence[RevisionSample] = ()

    @classmethod
    def continuation(cls, start_ms: int, end_ms: int, start_index: int, end_index: int) -> TimeSpan:
        """Return a span that says nothing about the time before it, as the rest of a split span does."""
        return cls(start_ms, end_ms, start_index, end_index, start_index, start_index)


class ClockReading(NamedTuple):
    """One moment on two clocks.  The wall clock can be set, and the monotonic one stops in a suspension."""

    wall_ms: int
    monotonic_seconds: float

    def is_shortly_after(self, earlier: ClockReading) -> bool:
        """Return whether both clocks agree that at most `STALENESS_MS_MAX` have passed."""
        return (
            0 <= self.wall_ms - earlier.wall_ms <= STALENESS_MS_MAX
            and self.monotonic_seconds - earlier.monotonic_seconds <= STALENESS_MS_MAX / 1000
        )


class TimeSpanTracker:
    """
    Builds `TimeSpan` records from the entries that a member learns and the reads that a quorum confirms.

    Args:
        wall_clock: Returns Unix time in seconds.
        monotonic_clock: Returns monotonic time in seconds.
        start_index: The entries after this index will be recorded.

    Attributes:
        confirmed_at: When the last read that a quorum confirmed was sent; ``None`` before the first.
    """

    def __init__(
        self, wall_clock: Callable[[], float], monotonic_clock: Callable[[], float], start_index: int
    ) -> None:
        self._wall_clock, self._monotonic_clock = wall_clock, monotonic_clock
        self.confirmed_at: ClockReading | None = None
        self._closed_spans: deque[TimeSpan] = deque(maxlen=BUFFERED_SPANS_MAX)
        self._open_span: TimeSpan | None = None
        """The growing span.  Its end changes often, so `_span_end_ms` and `_span_end_index` hold the end."""
        self._span_end_ms = 0
        self._span_end_index = self._last_index = start_index
        self._change_index = self._non_key_change_index = start_index
        self._has_span_grown = False

    def read_clocks(self) -> ClockReading:
        """Return the current time."""
        return ClockReading(ceil(self._wall_clock() * 1000), self._monotonic_clock())

    def is_up_to_date(self, now: ClockReading) -> bool:
        """Return whether a read was confirmed recently enough for the open span to extend to ``now``."""
        return (
            self._open_span is not None
            and self.confirmed_at is not None
            # A span ends if the clock is set back.
            and now.wall_ms >= self._span_end_ms
            and now.is_shortly_after(self.confirmed_at)
        )

    @property
    def has_undated_changes(self) -> bool:
        """Whether the state changed after the last span, at times that this member does not know."""
        return self._change_index > self._span_end_index

    @property
    def has_spans(self) -> bool:
        """Whether `take_spans` has anything to return."""
        return self._has_span_grown or bool(self._closed_spans)

    def record_entries(self, entries: Sequence[Entry], now: ClockReading) -> None:
        """Note that the member has just learned of the commit of consecutive entries."""
        self._last_index = entries[-1].index
        if self.is_up_to_date(now):
            self._change_index = self._non_key_change_index = self._last_index
            self._extend_span(now)
            return
        # These entries have no reliable times, so the next span must name the last that changed the state.
        self._close_span()
        # Search from the end.  The last change to anything but keys settles both indexes.
        for entry in reversed(entries):
            if kind := state_change_kind(entry):
                self._change_index = max(self._change_index, entry.index)
                if kind not in _KEY_KINDS:
                    self._non_key_change_index = entry.index
                    break

    def skip_to_index(self, index: int) -> None:
        """Note that the member got the state at ``index`` without the entries that led to it."""
        self._close_span()
        self._last_index = self._change_index = self._non_key_change_index = index

    def confirm(self, sent_at: ClockReading, leader_samples: Sequence[RevisionSample] = ()) -> bool:
        """
        Note that the linearizable read sent at ``sent_at`` has completed, and extend or open a span.

        Return false, and change nothing, if the read took longer than `STALENESS_MS_MAX`.  ``leader_samples``
        are used only if a new span opens.
        """
        now = self.read_clocks()
        if not now.is_shortly_after(sent_at):
            return False
        if not self.is_up_to_date(now):
            self._close_span()
            self._open_span = TimeSpan(
                start_ms=now.wall_ms,
                end_ms=now.wall_ms,
                start_index=self._last_index,
                end_index=self._last_index,
                change_index=self._change_index,
                non_key_change_index=self._non_key_change_index,
                leader_samples=leader_samples,
            )
        self.confirmed_at = sent_at
        self._extend_span(now)
        return True

    def take_spans(self, last_index: int) -> list[TimeSpan]:
        """Remove and return the spans that need no entry after ``last_index``."""
        if self._open_span is not None and self._span_end_index <= last_index:
            # The open span is split: its past can be uploaded, and the rest continues from its end.
            self._close_span()
            end_ms, end_index = self._span_end_ms, self._span_end_index
            self._open_span = TimeSpan.continuation(end_ms, end_ms, end_index, end_index)
        spans = []
        while self._closed_spans and self._closed_spans[0].end_index <= last_index:
            spans.append(self._closed_spans.popleft())
        return spans

    def _extend_span(self, now: ClockReading) -> None:
        self._span_end_ms, self._span_end_index, self._has_span_grown = now.wall_ms, self._last_index, True

    def _close_span(self) -> None:
        """End the open span.  A continuation that was never extended says nothing, and is dropped."""
        if self._open_span is not None and self._has_span_grown:
            self._closed_spans.append(
                self._open_span._replace(end_ms=self._span_end_ms, end_index=self._span_end_index)
            )
        self._open_span, self._has_span_grown = None, False


def changes_restored_state(entry: Entry) -> bool:
    """Return whether an entry affects a restored store.  Membership changes do not: a restore resets them."""
    return not entry.type and bool(state_change_kind(entry))


def state_change_kind(entry: Entry) -> str:
    """Return the kind of request with which an entry changes the state; empty if it changes nothing."""
    if entry.type:
        return "membership"  # It may stem from --force-new-cluster, which discards the others' later writes.
    if not entry.data:
        return ""
    try:
        kind = kinds.decode(entry.data).kind
    except DecodeError, ValueError:
        return "unknown"  # The apply loop reports it.
    return "" if kind in _KINDS_WITHOUT_RESTORED_STATE else kind
