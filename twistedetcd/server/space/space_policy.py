"""
The space policy: when a member compacts, when it defragments, and when it is full.

A member has space; or it is making space, and writes that do not fit wait; or it is full, and they raise
NOSPACE. Estimates only choose what to try first. Unless its records alone exceed the quota, a member raises
the alarm only when every remedy has been tried.

Three tables decide whether to defragment, how far to compact, and the state. In each, the first row whose
condition holds applies. A table may use the outcomes of those before it.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from math import ceil, inf
from typing import NamedTuple

from twistedetcd.mvcc.sizes import RecordSizes
from twistedetcd.server.storage.quota import HEADROOM_LIMIT_SHARE

# Shares of the quota.
START_SHARE = HEADROOM_LIMIT_SHARE
"""
The last tenth takes the writes that arrive while space is made.

NOSPACE is cleared below this too. With less free space, the next writes would raise the alarm again.
"""
TARGET_SHARE = 0.7
"""A compaction stops here, so that ``undo`` reaches about as far back as the quota allows."""
WORTHWHILE_SHARE = 0.05
"""A compaction scans the whole index, so it frees at least this while writes still fit."""
SPARSE_SHARE = 0.1
"""
With this much in gaps inside pages, a member defragments before its writes are blocked.

The copy then writes at most nine bytes for each byte that it frees.
"""
NOTICEABLE_SHARE = 0.01
"""Less than this is not worth trying, or a full store would be scanned and copied for every few writes."""

INDEX_SHARE, INDEX_BYTES_MIN = 0.1, 32 * 1024 * 1024
"""The memory that history may take in the index. Below the minimum, the process itself takes more."""
INDEX_REVISIONS_SHARE = 0.25
"""
The share of the revisions that a compaction for memory discards.

It waits until all of them are old enough, because a smaller step would not be worth a scan of the index.
"""

WRITE_WAIT_SECONDS = 5.0
"""Writes wait for history that may be compacted within this time, which is below the request timeout."""
FAILURE_RETRY_SECONDS = 60.0
"""A defragmentation that has failed counts as tried for so long. Disk space may have been freed since."""
TURN_WAIT_SECONDS_MAX = 30.0
"""Blocked writes wait no longer for a peer's defragmentation, whose disk may have stalled."""

SHRINK_FILE_BYTES_MIN = 32 * 1024 * 1024
"""A smaller file is not worth shrinking."""
SHRINK_FREE_PERCENT = 50
"""Without ``--auto-defrag-threshold``, the free part of the file. Ordinary compactions leave less."""
SHRINK_SECONDS = 600.0
"""
How long pages must stay free before the file is shrunk, and the least time between two such runs.

Writes that needed those pages would have reused them by then.
"""


class SpaceState(Enum):
    """The states of a member."""

    HAS_SPACE = auto()
    MAKING_SPACE = auto()
    FULL = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class Demand:
    """What a member always knows about its store."""

    quota_bytes: float
    """Infinite without a quota."""
    used_bytes: int
    exempt_bytes: int = 0
    """
    The part of that which is tombstones at the compact revision.

    They can be compacted only once a later write is old enough, so they must not block writes. They still
    count towards `needs_space`, so that they are compacted as soon as they may be.
    """
    waiting_bytes: int = 0
    """The size of the first write that waits for space."""
    index_history_bytes: int = 0
    largest_deletion_bytes: int = 0
    """The largest part of that which the deletions of one revision have added."""
    has_alarm: bool = False
    """Whether any member has the NOSPACE alarm."""

    @property
    def needs_space(self) -> bool:
        """Whether the store nears its quota."""
        return self.used_bytes + self.waiting_bytes >= START_SHARE * self.quota_bytes

    @property
    def needs_memory(self) -> bool:
        """Whether history takes too much of the index."""
        # One large deletion is the mistake that `undo` exists for, and its keys were in memory before it too.
        accumulated_bytes = self.index_history_bytes - self.largest_deletion_bytes
        return accumulated_bytes > max(INDEX_SHARE * self.quota_bytes, INDEX_BYTES_MIN)

    @property
    def is_blocked(self) -> bool:
        """Whether writes cannot proceed."""
        return self.has_alarm or self.used_bytes - self.exempt_bytes + self.waiting_bytes >= self.quota_bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Remedies:
    """What a member has found out about its store, once it has applied every committed compaction."""

    records: RecordSizes
    packed_overhead: float = 1.0
    """Stored bytes per byte of a record, when the pages last had no gaps."""
    sparse_bytes: float = 0
    """The size in use beyond that overhead."""
    revision: int
    compact_revision: int
    old_revision: int
    """The newest revision that may be compacted."""
    soon_old_revision: int
    """The same in `WRITE_WAIT_SECONDS`."""
    deleted_bytes: float = 0
    """An upper bound on what compactions have deleted since the last defragmentation; 0 if that is off."""
    seconds_since_failure: float = inf
    turn_wait_seconds: float = 0
    """For how long the member has wanted to defragment, for example while a peer has the turn."""
    full_peer_quota_bytes: int = 0
    """The quota of a peer that has raised NOSPACE and cannot compact by itself, or 0."""


class Decision(NamedTuple):
    """A member's state, the revision that it compacts or 0, and whether and how it defragments."""

    state: SpaceState
    revision: int = 0
    defragments: bool = False
    skips_turn: bool = False


@dataclass(frozen=True, slots=True)
class Situation:
    """The facts, in the terms that the tables use."""

    demand: Demand
    remedies: Remedies

    def frees(self, share: float, revision: int) -> bool:
        """Return whether a compaction at a revision is expected to free a share of the quota."""
        freed_bytes = self.remedies.records.bytes_freed_at(revision) * self.remedies.packed_overhead
        return freed_bytes >= share * self.demand.quota_bytes

    @property
    def can_compact_soon(self) -> bool:
        """Whether a compaction frees space within the time for which a write waits."""
        return self.frees(NOTICEABLE_SHARE, self.remedies.soon_old_revision)

    @property
    def records_exceed_quota(self) -> bool:
        """Whether the records that must stay, and the waiting write, exceed the quota in any backend."""
        records = self.remedies.records
        # Any compaction that frees something also frees the kept tombstones, so the two do not add up.
        freed_bytes = records.bytes_freed_at(self.remedies.soon_old_revision)
        kept_bytes = records.total_bytes - max(freed_bytes, records.kept_tombstone_bytes)
        return kept_bytes + self.demand.waiting_bytes >= self.demand.quota_bytes

    @property
    def write_cannot_fit(self) -> bool:
        """Whether a write waits for more space than any remedy can make."""
        return self.demand.waiting_bytes > 0 and self.records_exceed_quota

    @property
    def alarm_outlasts_copy(self) -> bool:
        """Whether there is an alarm that closing the measured gaps would not end."""
        packed_bytes = self.demand.used_bytes - self.demand.exempt_bytes - self.remedies.sparse_bytes
        return self.demand.has_alarm and packed_bytes >= START_SHARE * self.demand.quota_bytes

    @property
    def can_help_full_peer(self) -> bool:
        """Whether a compaction frees space on a full peer that cannot compact by itself."""
        old_bytes = self.remedies.records.bytes_freed_at(self.remedies.old_revision)
        return 0 < NOTICEABLE_SHARE * self.remedies.full_peer_quota_bytes <= old_bytes

    def can_compact_for_space(self, share: float) -> bool:
        """Return whether space is needed, and the history that is old enough takes a share of the quota."""
        return self.demand.needs_space and self.frees(share, self.remedies.old_revision)

    @property
    def defragments(self) -> bool:
        """The outcome of `DEFRAGMENTATION_ROWS`."""
        return _first_match(DEFRAGMENTATION_ROWS, self)

    @property
    def revision_to_compact(self) -> int:
        """The outcome of `COMPACTION_ROWS`: a revision, or 0."""
        return _first_match(COMPACTION_ROWS, self)(self)


def _nothing(it: Situation) -> int:
    return 0


def _down_to_target(it: Situation) -> int:
    excess_bytes = it.demand.used_bytes + it.demand.waiting_bytes - TARGET_SHARE * it.demand.quota_bytes
    revision = it.remedies.records.revision_that_frees(excess_bytes / it.remedies.packed_overhead)
    return min(revision, it.remedies.old_revision)


def _all_old_history(it: Situation) -> int:
    return it.remedies.old_revision


def _oldest_revisions(it: Situation) -> int:
    compacted = max(0, it.remedies.compact_revision)
    revision = compacted + ceil(INDEX_REVISIONS_SHARE * (it.remedies.revision - compacted))
    return revision if compacted < revision <= it.remedies.old_revision else 0


type Rows[Outcome] = Sequence[tuple[Callable[[Situation], object], Outcome]]

DEFRAGMENTATION_ROWS: Rows[bool] = (
    (lambda it: not it.demand.needs_space, False),
    (lambda it: it.write_cannot_fit, False),
    # Only a compaction leaves gaps, so a second copy without one would change nothing. A store that was only
    # filled with new keys therefore raises NOSPACE without a defragmentation.
    (lambda it: it.remedies.deleted_bytes < NOTICEABLE_SHARE * it.demand.quota_bytes, False),
    (lambda it: it.remedies.seconds_since_failure < FAILURE_RETRY_SECONDS, False),
    (lambda it: it.remedies.sparse_bytes >= SPARSE_SHARE * it.demand.quota_bytes, True),
    # The gaps seem small. That is an estimate, so a copy is still tried as the last remedy.
    (lambda it: not it.demand.is_blocked, False),
    (lambda it: it.can_compact_soon, False),
    # During an alarm, recent history is compacted in small steps as it ages. A copy after each would thrash,
    # so one that is not expected to end the alarm follows only the last step.
    (lambda it: it.alarm_outlasts_copy and it.frees(NOTICEABLE_SHARE, it.remedies.revision), False),
    (lambda it: True, True),
)
COMPACTION_ROWS: Rows[Callable[[Situation], int]] = (
    # A write that will be refused anyway costs no history.
    (lambda it: it.demand.needs_space and it.write_cannot_fit, _nothing),
    (lambda it: it.demand.is_blocked and it.can_compact_for_space(NOTICEABLE_SHARE), _down_to_target),
    # A defragmentation costs no history, so it goes first while writes still fit.
    (lambda it: not it.defragments and it.can_compact_for_space(WORTHWHILE_SHARE), _down_to_target),
    (lambda it: it.can_help_full_peer, _all_old_history),
    (lambda it: it.demand.needs_memory, _oldest_revisions),
    (lambda it: True, _nothing),
)
STATE_ROWS: Rows[SpaceState] = (
    (lambda it: not it.demand.needs_space, SpaceState.HAS_SPACE),
    (lambda it: it.records_exceed_quota, SpaceState.FULL),
    (lambda it: it.defragments, SpaceState.MAKING_SPACE),
    (lambda it: it.demand.is_blocked and it.can_compact_soon, SpaceState.MAKING_SPACE),
    (lambda it: it.demand.is_blocked, SpaceState.FULL),
    (lambda it: it.revision_to_compact, SpaceState.MAKING_SPACE),
    (lambda it: True, SpaceState.HAS_SPACE),
)


def _first_match[Outcome](rows: Rows[Outcome], situation: Situation) -> Outcome:
    return next(outcome for applies, outcome in rows if applies(situation))


def decide(demand: Demand, remedies: Remedies) -> Decision:
    """Choose the state and the next action."""
    situation = Situation(demand, remedies)
    is_turn_overdue = demand.is_blocked and remedies.turn_wait_seconds >= TURN_WAIT_SECONDS_MAX
    return Decision(
        state=_first_match(STATE_ROWS, situation),
        revision=situation.revision_to_compact,
        defragments=situation.defragments,
        skips_turn=situation.defragments and is_turn_overdue,
    )


def has_much_free_space(file_bytes: int, used_bytes: int, threshold_percent: int) -> bool:
    """Return whether enough of a file is free to shrink it. ``threshold_percent`` is the flag's, or 0."""
    percent = threshold_percent or SHRINK_FREE_PERCENT
    return file_bytes >= SHRINK_FILE_BYTES_MIN and 100 * (file_bytes - used_bytes) >= percent * file_bytes
