"""
Quorum calculations for majority and joint configurations.

A joint configuration has two halves and agrees only when both do; an empty half agrees with everything.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum

INFINITE_INDEX = 2**64 - 1
"""The commit index of an empty voter set, so that it never limits a joint quorum."""


class VoteResult(IntEnum):
    """The outcome of a Raft vote: pending, won or lost."""

    PENDING = 1
    LOST = 2
    WON = 3


def majority_acked_index(voters: Sequence[int], acknowledged: Mapping[int, int]) -> int:
    """
    Return the highest index that more than half of the voters have acknowledged.

    Args:
        voters: Ids, without repetition.
        acknowledged: Index by id; a missing one counts as 0.
    """
    if not voters:
        return INFINITE_INDEX
    indexes = sorted([acknowledged.get(voter, 0) for voter in voters])
    return indexes[len(indexes) - (len(indexes) // 2 + 1)]


def joint_acked_index(voters: Sequence[int], outgoing: Sequence[int], acknowledged: Mapping[int, int]) -> int:
    """Return the highest index acknowledged by majorities of both the incoming and outgoing voters."""
    if not outgoing:
        return majority_acked_index(voters, acknowledged)
    return min(majority_acked_index(voters, acknowledged), majority_acked_index(outgoing, acknowledged))


def majority_vote_result(voters: Sequence[int], votes: Mapping[int, bool]) -> VoteResult:
    """Return the outcome of a majority vote; an empty voter set always wins."""
    if not voters:
        return VoteResult.WON
    needed = len(voters) // 2 + 1
    granted = sum(votes.get(voter, False) for voter in voters)
    if granted >= needed:
        return VoteResult.WON
    missing = sum(voter not in votes for voter in voters)
    return VoteResult.PENDING if granted + missing >= needed else VoteResult.LOST


def joint_vote_result(
    voters: Sequence[int], outgoing: Sequence[int], votes: Mapping[int, bool]
) -> VoteResult:
    """Return the outcome of a joint vote: won if both voter sets win, lost if either loses."""
    first, second = majority_vote_result(voters, votes), majority_vote_result(outgoing, votes)
    if first == second:
        return first
    return VoteResult.LOST if VoteResult.LOST in (first, second) else VoteResult.PENDING
