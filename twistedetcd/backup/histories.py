"""
Groups the timelines of a target by history.  All of this blocks.

Cluster IDs, terms and indexes repeat after a restore or a new bootstrap, so each member records the ID of its
history.  A cluster whose data directories were all rolled back keeps that ID.  Timelines that contradict each
other are therefore different histories, even if they have the same ID.  A timeline without a record shares a
history with another only if both have the same client request at the same log index.
"""

from collections.abc import Sequence
from functools import cached_property
from typing import NamedTuple

from twistedetcd.backup.coverage import Coverage
from twistedetcd.backup.records import HistoryRecord
from twistedetcd.backup.segments import RequestFingerprint, last_request_fingerprint
from twistedetcd.backup.time_spans import STALENESS_MS_MAX
from twistedetcd.conventions.history import ANCESTORS_MAX
from twistedetcd.errors import BackupError

CLOCK_SKEW_MS_MAX = 60_000
"""How far a member's clock may be set back before two of its timelines seem to contradict each other."""


class BackupHistory(NamedTuple):
    """
    The backup of one history.

    Attributes:
        timelines: The most complete comes first, and those that cannot restore anything last.
        records: The history records of all these timelines; empty if a release without records wrote them.
    """

    timelines: Sequence[Coverage]
    records: Sequence[HistoryRecord]

    @property
    def lineage_ids(self) -> tuple[str, ...]:
        """This history's own IDs, then its ancestors'.  A restore of it takes these as ``ancestor_ids``."""
        records = sorted(self.records, key=lambda record: record.time_ms, reverse=True)
        # Its own IDs come before those of its ancestors, so that the limit drops the oldest.
        ids = [record.history_id for record in records] + [
            name for record in records for name in record.ancestor_ids
        ]
        return tuple(dict.fromkeys(ids))[:ANCESTORS_MAX]

    @property
    def has_snapshot(self) -> bool:
        """Whether one of its timelines has a verified snapshot."""
        return any(coverage.timeline.snapshots for coverage in self.timelines)

    @property
    def end_ms(self) -> int:
        """The last time at which the backup was known to be complete."""
        return max(timeline.end_ms for timeline in self.timelines)

    @property
    def upload_counts(self) -> dict[str, int]:
        """The number of segments ever uploaded, by timeline ID.  A branch or copy counts as its original."""
        counts: dict[str, int] = {}
        for timeline in (coverage.timeline for coverage in self.timelines):
            name = timeline.id.partition(".")[0]  # A branch has the ID of its timeline, with a suffix.
            last_sequence = timeline.all_segments[-1].sequence if timeline.all_segments else 0
            counts[name] = max(counts.get(name, 0), last_sequence)
        return counts


def group_by_history(coverages: Sequence[Coverage]) -> list[BackupHistory]:
    """
    Group timelines by history.

    Two timelines stay apart if they contradict each other, or if nothing shows that they belong together.
    """
    groups: list[list[_Candidate]] = []
    for coverage in sorted(coverages, key=_completeness, reverse=True):
        candidate = _Candidate(coverage, _equivalent_ids(coverage, coverages))
        group = next(filter(candidate.belongs_to, groups), None)
        if group is None:
            groups.append([candidate])
        else:
            group.append(candidate)
    return [
        BackupHistory(
            [candidate.coverage for candidate in group],
            [record for candidate in group for record in candidate.coverage.records],
        )
        for group in groups
    ]


def _completeness(coverage: Coverage) -> tuple[int, int, bool]:
    """
    Rank a timeline: by the last index that it can restore, then by its end, and an original above a copy.
    """
    last_index = coverage.ranges[-1].last_index if coverage.ranges else -1
    return last_index, coverage.end_ms, not coverage.timeline.is_copy


def _equivalent_ids(coverage: Coverage, coverages: Sequence[Coverage]) -> set[str]:
    """Return all IDs of a timeline's history.  There are several if two leaders each drew an ID for it."""
    ids = {record.history_id for record in coverage.records}
    id_sets = [{record.history_id for record in other.records} for other in coverages]
    # A timeline that has recorded two IDs shows that they are equivalent.  Follow such links until none adds
    # an ID.
    while linked := [id_set for id_set in id_sets if id_set & ids and not id_set <= ids]:
        ids.update(*linked)
    return ids


class _Candidate:
    """A timeline that `group_by_history` compares with others, and all the IDs of its history."""

    def __init__(self, coverage: Coverage, ids: set[str]) -> None:
        self.coverage, self.timeline, self.ids = coverage, coverage.timeline, ids

    def belongs_to(self, group: Sequence[_Candidate]) -> bool:
        """Return whether this timeline is of the same history as a group of more complete ones."""
        has_other_recorded_id = self.ids and any(other.ids and other.ids != self.ids for other in group)
        if has_other_recorded_id:
            return False
        # This timeline must contradict none of the group, and must be shown to be related to at least one.
        is_related = False
        for other in group:
            shorter, longer = sorted((self, other), key=lambda candidate: candidate.timeline.last_index)
            is_continued = shorter._is_continued_by(longer)
            # Requests decide if they can.  Revisions and times are the weaker evidence.
            if is_continued is False or (is_continued is None and shorter._contradicts(longer)):
                return False
            is_same_timeline = self.timeline.id == other.timeline.id
            is_related = is_related or bool(is_continued or self.ids & other.ids or is_same_timeline)
        return is_related

    def _is_continued_by(self, longer: _Candidate) -> bool | None:
        """
        Return whether ``longer`` continues this timeline's log, or ``None`` if the archives do not show that.

        It does if it has this timeline's last client request at the same log index.
        """
        request, is_last = self._newest_request
        if request is None:
            return None
        longer_request, _ = longer._newest_request
        # Unless both end with the same request, look at what the longer timeline has at that index.
        if request != longer_request:
            try:
                found = list(longer.timeline.read_entries(request.log_index - 1, request.log_index))
            except BackupError:
                return None  # A damaged file proves nothing, and ``backup verify`` reports it.
            if not found:
                return None  # The longer timeline has not archived that index, or no longer keeps it.
            if request != last_request_fingerprint([entry for entry, _ in found]):
                return False
        # If this timeline has a gap after the request, the two may have diverged in that gap.
        return True if is_last else None

    def _contradicts(self, longer: _Candidate) -> bool:
        """
        Return whether revisions or times show that this timeline and a longer one are different histories.

        Within one history, both grow with the log index.  So a later revision, or a later confirmed time, at
        a lower index is a contradiction.
        """
        has_later_revision = self.timeline.highest_revision > longer.timeline.highest_revision
        # A timeline without records may be in format 1, whose segments have no revision in their names.
        if has_later_revision and longer.coverage.records:
            return True
        # A rollback keeps the member's ID.  The timeline of a replaced member can look later too, if the
        # clocks were set back since, and must not become a second candidate for a restore.
        if self.timeline.member_id != longer.timeline.member_id:
            return False
        # Without its key, a timeline has no requests or periods to compare, but its records and the names of
        # its snapshots have times.  Otherwise the longer log from before a rollback would seem the latest.
        if self.timeline.missing_key and longer._had_passed(
            self.timeline.last_index, self.coverage.last_activity_ms
        ):
            return True
        return self._ends_later_with_shorter_log(longer) or self._had_passed_start_of(longer)

    def _ends_later_with_shorter_log(self, longer: _Candidate) -> bool:
        """Return whether a quorum confirmed this shorter log well after the other timeline had ended."""
        if not self.coverage.periods:
            return False
        last = self.coverage.periods[-1]
        # A last activity of 0 is unknown, and proves nothing.
        is_later = last.end_ms - CLOCK_SKEW_MS_MAX > longer.coverage.last_activity_ms > 0
        return last.is_confirmed and is_later and last.end_index < longer.timeline.last_index

    def _had_passed_start_of(self, other: _Candidate) -> bool:
        """
        Return whether this log was longer, at an earlier time, than ``other``'s first confirmed log.

        A member's log never shrinks within one history, so that shows a rollback of its data directory.
        """
        if not other.coverage.periods:
            return False
        first = other.coverage.periods[0]
        # Even a confirmed member may lag by `STALENESS_MS_MAX`, so only a lead before that counts.
        return first.is_confirmed and self._had_passed(first.start_index, first.start_ms - STALENESS_MS_MAX)

    def _had_passed(self, index: int, time_ms: int) -> bool:
        """Return whether the log was longer than ``index`` before a time."""
        positions = [(period.end_index, period.end_ms) for period in self.coverage.periods]
        positions += [(snapshot.last_index, snapshot.time_ms) for snapshot in self.timeline.snapshots]
        return any(reached > index and at_ms < time_ms for reached, at_ms in positions)

    @cached_property
    def _newest_request(self) -> tuple[RequestFingerprint | None, bool]:
        """
        The newest archived client request, and whether it is certainly the timeline's last request.

        That is not certain if later entries are missing from the segments, as when only a snapshot has them.
        The request is ``None`` if there is none, or if an unreadable segment ends the search.
        """
        unsearched_index, is_last = self.timeline.last_index, True
        for file in reversed(self.timeline.segments):
            if file.snapshot_digest:
                continue  # The link of a snapshot has no entries.
            if file.last_index < unsearched_index:
                is_last = False  # The entries in between are not archived.
            try:
                segment = self.timeline.read_segment(file)
            except BackupError:
                break
            if request := segment.last_request or last_request_fingerprint(segment.entries):
                return request, is_last
            unsearched_index = file.first_index - 1
        return None, False
