"""
Chooses how far a restore or a recovery raises the revision.

Clients compare revisions to resume watches and to fence locks, so a revision must never be issued twice.
"""

from typing import NamedTuple

from twistedetcd.backup.restore_decision import REVISION_BUMP
from twistedetcd.cluster.member import cluster_id

_CLOCK_EPOCH_SECONDS = 1_767_225_600  # 2026-01-01
_CLOCK_REVISIONS_PER_SECOND = 10_000
"""Above a cluster's average rate.  Even a clock that is a century ahead stays within Lua's 14 digits."""


class BumpFacts(NamedTuple):
    """
    What a command knows about the state from which the new cluster begins.

    Attributes:
        known_lag: How far the highest revision in the backup target, or the clock's, is above the state's.
        lost_voter_count: For a recovery, the number of other voters.  ``None`` for a restore.
        is_voter: For a recovery, whether the survivor had a vote.
    """

    known_lag: int = 0
    lost_voter_count: int | None = None
    is_voter: bool = True


def choose_bump(given: int | None, facts: BumpFacts) -> int:
    """Return the amount to add to the revision.  ``given`` is ``--bump-revision``, if that was set."""
    if given is not None:
        return given
    if facts.lost_voter_count is not None:
        quorum = (facts.lost_voter_count + facts.is_voter) // 2 + 1
        if facts.lost_voter_count < quorum:
            return 0  # No write was committed without the survivor.
    return sufficient_bump(facts.known_lag)


def clock_revision(now_seconds: float) -> int:
    """
    Return a revision that grows faster than a cluster's.

    A snapshot file does not show that the cluster was restored after it was saved.  A second restore that
    begins above the clock still passes the revisions of the first.
    """
    return int((now_seconds - _CLOCK_EPOCH_SECONDS) * _CLOCK_REVISIONS_PER_SECOND)


def bumped_cluster_id(original_id: int) -> int:
    """Return the ID of several members that are restored without ``--bump-revision``."""
    return cluster_id([original_id])


def sufficient_bump(known_lag: int) -> int:
    """Return the amount that passes the known revisions, and those that were never uploaded."""
    return max(0, known_lag) + REVISION_BUMP


def format_bump_flags(known_lag: int) -> str:
    """Return the flags that ask for `sufficient_bump`."""
    return f"--bump-revision={sufficient_bump(known_lag)} --mark-compacted"
