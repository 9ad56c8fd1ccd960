"""
The checks that a member makes before it proposes a change of membership (``--strict-reconfig-check``).

A change that loses quorum cannot be undone, because undoing it needs a quorum.  A change is therefore
rejected up front if too few members have started or are connected.  The rules follow etcd's
``membership.RaftCluster`` and ``etcdserver`` (3.6.11 and later).

``active`` holds the IDs of the members connected now, and ``stable`` those connected continuously for
`PEER_CONNECTED_SECONDS_MIN`.  Both sets include the local member.
"""

from collections.abc import Sequence, Set

from twistedetcd.cluster.member import Member
from twistedetcd.errors import EtcdError, LearnerNotReadyError, MemberNotEnoughStartedError, UnhealthyError

PEER_CONNECTED_SECONDS_MIN = 5.0


def quorum(count: int) -> int:
    """Return the size of a majority of ``count`` voters."""
    return count // 2 + 1


def check_add_member(members: Sequence[Member], stable: Set[int], learner: bool) -> EtcdError | None:
    """Return an error if adding a voter, or a ``learner``, now would endanger quorum, otherwise ``None``."""
    voters = _voting_members(members)
    started = _count_started_members(voters)
    # A single-member cluster is exempt, or it could never grow.
    is_sole_voter = len(voters) == 1
    if not learner and started < quorum(len(voters) + 1) and not (is_sole_voter and started == 1):
        return MemberNotEnoughStartedError()
    if not is_sole_voter and _count_voters_among(voters, stable) < quorum(len(voters) + 1):
        return UnhealthyError()
    return None


def check_remove_member(
    member_id: int, members: Sequence[Member], active: Set[int], stable: Set[int]
) -> EtcdError | None:
    """
    Return an error if removing a member now would endanger quorum, otherwise ``None``.

    Whether the member exists is not checked.
    """
    if any(member.id == member_id and member.is_learner for member in members):
        return None  # learners do not affect quorum
    voters = _voting_members(members)
    remaining = [voter for voter in voters if voter.id != member_id]
    if _count_started_members(remaining) < quorum(len(remaining)):
        return MemberNotEnoughStartedError()
    if member_id not in active:
        return None  # a disconnected member does not contribute to quorum
    if _count_voters_among(voters, stable) - 1 < quorum(len(remaining)):
        return UnhealthyError()
    return None


def check_promote_learner(members: Sequence[Member]) -> EtcdError | None:
    """
    Return an error if too few voters have started to promote a learner safely, otherwise ``None``.

    The learner itself counts as started, which `check_learner_caught_up` guarantees.
    """
    voters = _voting_members(members)
    enough = _count_started_members(voters) + 1 >= quorum(len(voters) + 1)
    return None if enough else MemberNotEnoughStartedError()


def check_learner_caught_up(match: int, leader_match: int) -> EtcdError | None:
    """
    Return an error if a learner has too little of the leader's log (under 90%) for promotion, else ``None``.

    Only the leader knows both match indexes.
    """
    return LearnerNotReadyError() if 10 * match < 9 * leader_match else None


def _voting_members(members: Sequence[Member]) -> list[Member]:
    return [member for member in members if not member.is_learner]


def _count_started_members(members: Sequence[Member]) -> int:
    return sum(member.is_started for member in members)


def _count_voters_among(voters: Sequence[Member], ids: Set[int]) -> int:
    return sum(voter.id in ids for voter in voters)
