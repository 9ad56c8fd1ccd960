"""
The space policy: when a member compacts, when it defragments, and when it is full.

A member has space; or it is making space, and writes that do not fit wait; or it is full, and they raise
NOSPACE. Estimates only choose what to try first. Unless its records alone exceed the quota, a member raises
the alarm only when every remedy has been tried.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from math import ceil, inf
from typing import NamedTuple

from twistedetcd.mvcc.sizes import RecordSizes

# Shares of the quota.
START_SHARE = 0.9
"""The last tenth takes the writes that arrive while space is made. NOSPACE is cleared below this too."""
TARGET_SHARE = 0.7
"""A compaction stops here, so that ``undo`` reaches about as far back as the quota allows."""
WORTHWHILE_SHARE = 0.05
"""A compaction scans the whole index, so it frees at least this while writes still fit."""
SPARSE_SHARE = 0.1
"""Gaps in pages that justify a copy before it is the last remedy. It copies at most 9 bytes to free one."""
NOTICEABLE_SHARE = 0.01
"""Less than this is not worth trying, or a full store would be scanned and copied for every few writes."""

INDEX_SHARE, INDEX_BYTES_MIN = 0.1, 32 * 1024 * 1024
"""The memory that history may take in the index. Below the minimum, the process itself takes more."""
INDEX_REVISIONS_SHARE = 0.25
"""The revisions that a compaction for memory discards. It waits for all of them, to be worth its scan."""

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
"""The pause between runs, and the time in which writes would have reused free pages that they need."""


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
    waiting_bytes: int = 0
    """The size of the first write that waits for space."""
    index_history_bytes: int = 0
    has_alarm: bool = False
    """Whether any member has the NOSPACE alarm."""

    @property
    def needs_space(self) -> bool:
        """Whether the store nears its quota."""
        return self.used_bytes + self.waiting_bytes >= START_SHARE * self.quota_bytes

    @property
    def needs_memory(self) -> bool:
        """Whether history takes too much of the index."""
        return self.index_history_bytes > max(INDEX_SHARE * self.quota_bytes, INDEX_BYTES_MIN)

    @property
    def is_blocked(self) -> bool:
        """Whether writes cannot proceed."""
        return self.has_alarm or self.used_bytes + self.waiting_bytes >= self.quota_bytes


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
    """At least what compactions have deleted since the last defragmentation; 0 if that is disabled."""
    seconds_since_failure: float = inf
    turn_wait_seconds: float = 0
    """For how long every decision has been to defragment."""
    full_peer_quota_bytes: int = 0
    """The quota of a peer that has raised NOSPACE and cannot compact by itself, or 0."""


class Decision(NamedTuple):
    """A member's state, the revision that it compacts or 0, and whether and how it defragments."""

    state: SpaceState
    revision: int = 0
    defragments: bool = False
    skips_turn: bool = False


def decide(demand: Demand, remedies: Remedies) -> Decision:
    """Choose the state and the next action."""
    quota, records, is_blocked = demand.quota_bytes, remedies.records, demand.is_blocked
    if not demand.needs_space:
        return Decision(SpaceState.HAS_SPACE, _revision_for_other_needs(demand, remedies))
    soon_old_bytes = records.bytes_freed_at(remedies.soon_old_revision)
    is_hopeless = records.total_bytes - soon_old_bytes + demand.waiting_bytes >= quota
    if is_hopeless and demand.waiting_bytes:
        return Decision(SpaceState.FULL)  # a write that cannot fit costs no history

    noticeable, overhead = NOTICEABLE_SHARE * quota, remedies.packed_overhead
    will_compact = soon_old_bytes * overhead >= noticeable
    # During an alarm, recent history is compacted in small steps as it ages. A copy after each would thrash,
    # so one that is not expected to end the alarm follows only the last step.
    is_copy_premature = (
        demand.has_alarm
        and records.bytes_freed_at(remedies.revision) * overhead >= noticeable
        and demand.used_bytes - remedies.sparse_bytes >= START_SHARE * quota
    )
    is_last_remedy = is_blocked and not (will_compact or is_copy_premature)
    defragments = (
        remedies.deleted_bytes >= noticeable
        and remedies.seconds_since_failure >= FAILURE_RETRY_SECONDS
        and (remedies.sparse_bytes >= SPARSE_SHARE * quota or is_last_remedy)
    )
    old_bytes = records.bytes_freed_at(remedies.old_revision) * overhead
    # A defragmentation costs no history, so it goes first while there is time.
    if old_bytes >= (noticeable if is_blocked else inf if defragments else WORTHWHILE_SHARE * quota):
        excess = demand.used_bytes + demand.waiting_bytes - TARGET_SHARE * quota
        revision = min(remedies.old_revision, records.revision_that_frees(excess / overhead))
    else:
        revision = _revision_for_other_needs(demand, remedies)

    if is_hopeless or (is_blocked and not (will_compact or defragments)):
        state = SpaceState.FULL
    else:
        state = SpaceState.MAKING_SPACE if is_blocked or revision or defragments else SpaceState.HAS_SPACE
    skips_turn = defragments and is_blocked and remedies.turn_wait_seconds >= TURN_WAIT_SECONDS_MAX
    return Decision(state, revision, defragments, skips_turn)


def _revision_for_other_needs(demand: Demand, remedies: Remedies) -> int:
    old_bytes = remedies.records.bytes_freed_at(remedies.old_revision)
    if 0 < NOTICEABLE_SHARE * remedies.full_peer_quota_bytes <= old_bytes:
        return remedies.old_revision
    compacted = max(0, remedies.compact_revision)
    revision = compacted + ceil(INDEX_REVISIONS_SHARE * (remedies.revision - compacted))
    return revision if demand.needs_memory and compacted < revision <= remedies.old_revision else 0


def has_much_free_space(file_bytes: int, used_bytes: int, threshold_percent: int) -> bool:
    """Return whether enough of a file is free to shrink it. ``threshold_percent`` is the flag's, or 0."""
    percent = threshold_percent or SHRINK_FREE_PERCENT
    return file_bytes >= SHRINK_FILE_BYTES_MIN and 100 * (file_bytes - used_bytes) >= percent * file_bytes
