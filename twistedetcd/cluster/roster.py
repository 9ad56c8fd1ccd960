"""
In-memory cluster membership, and the validation and application of membership changes.

A change's outcome depends only on the current members and the IDs of removed ones, so members that start from
the same membership and apply the same log stay identical.
"""

import json
from collections.abc import Iterable, Sequence

from twistedetcd.cluster.member import Member
from twistedetcd.errors import (
    EtcdError,
    MemberExistError,
    MemberNotFoundError,
    MemberNotLearnerError,
    PeerURLExistError,
    TooManyLearnersError,
)
from twistedetcd.raft.types import NO_MEMBER, ConfChange, ConfChangeType

LEARNERS_MAX = 1


def is_learner_promotion(change: ConfChange) -> bool:
    """
    Return whether a configuration change promotes a learner to a voter.

    Raises:
        ValueError: Its context is not JSON.
    """
    if change.type != ConfChangeType.ADD_NODE or not change.context:
        return False
    fields = json.loads(change.context)
    return isinstance(fields, dict) and bool(fields.get("isPromote"))


class MemberRegistry:
    """
    A cluster's current members and the IDs of its removed members.

    Args:
        members: The initial members.
        removed: The IDs of previously removed members.
        learners_max: How many learners there may be.  It is checked when changes are applied, so it must be
            the same on all members.
    """

    def __init__(
        self, members: Iterable[Member] = (), removed: Iterable[int] = (), learners_max: int = LEARNERS_MAX
    ) -> None:
        self._learners_max = learners_max
        self._members = {member.id: member for member in members}
        self._removed_member_ids = set(removed)

    def copy(self) -> MemberRegistry:
        """Return an independent, in-memory copy of the membership."""
        return MemberRegistry(self.members, self._removed_member_ids, self._learners_max)

    # Lookups.

    @property
    def members(self) -> list[Member]:
        """All members, by ascending id."""
        return [self._members[node_id] for node_id in sorted(self._members)]

    @property
    def voters(self) -> list[Member]:
        """All members that vote, by ascending id."""
        return [member for member in self.members if not member.is_learner]

    @property
    def learners(self) -> list[Member]:
        """All members that do not vote, by ascending id."""
        return [member for member in self.members if member.is_learner]

    @property
    def removed(self) -> list[int]:
        """The ids of all members that ever were removed, ascending."""
        return sorted(self._removed_member_ids)

    def is_removed(self, node_id: int) -> bool:
        """Return whether a member ID was removed; such an ID is never reused."""
        return node_id in self._removed_member_ids

    def name_of(self, node_id: int) -> str:
        """Return a member's name, if it has one, and its ID for a message.  Names need not be unique."""
        member = self.member(node_id)
        return f"{member.name} ({node_id:x})" if member and member.name else f"{node_id:x}"

    def member(self, node_id: int) -> Member | None:
        """Return the member with this ID, or ``None``."""
        return self._members.get(node_id)

    def member_by_peer_url(self, url: str) -> Member | None:
        """Return the member that has exactly this peer URL, or ``None``."""
        return next((member for member in self.members if url in member.peer_urls), None)

    # Changes of membership.

    def validate_conf_change(self, change: ConfChange) -> EtcdError | None:
        """
        Validate a committed membership change deterministically; return the error, or ``None`` if valid.

        Args:
            change: The change.  One without a member ID is a valid no-op.

        Raises:
            ValueError: The change's context is malformed, which means that the log is corrupt.
        """
        node_id = change.node_id
        if node_id == NO_MEMBER:
            return None
        member = self._members.get(node_id)
        if node_id in self._removed_member_ids:
            return MemberNotFoundError()
        if change.type == ConfChangeType.REMOVE_NODE or is_learner_promotion(change):
            if member is None:
                return MemberNotFoundError()
            if change.type != ConfChangeType.REMOVE_NODE and not member.is_learner:
                return MemberNotLearnerError()
            return None
        urls = _member_from_conf_change(change).peer_urls
        in_use = self._is_peer_url_in_use(urls, node_id)
        if change.type == ConfChangeType.UPDATE_NODE:
            if member is None:
                return MemberNotFoundError()
            return PeerURLExistError() if in_use else None
        if member is not None:
            return MemberExistError()
        if in_use:
            return PeerURLExistError()
        if change.type == ConfChangeType.ADD_LEARNER_NODE and len(self.learners) >= self._learners_max:
            return TooManyLearnersError()
        return None

    def _is_peer_url_in_use(self, urls: Sequence[str], node_id: int) -> bool:
        """Return whether a member other than ``node_id`` has one of the peer URLs."""
        url_set = frozenset(urls)
        others = (member for member in self._members.values() if member.id != node_id)
        return any(not url_set.isdisjoint(other.peer_urls) for other in others)

    def apply(self, change: ConfChange) -> EtcdError | None:
        """
        Apply a committed membership change if it is valid.  The caller must also apply it to Raft.

        Returns:
            ``None``, or the validation error, in which case Raft must be given a change without a member ID.

        Raises:
            ValueError: The change's context is malformed.
        """
        error = self.validate_conf_change(change)
        if error is not None or change.node_id == NO_MEMBER:
            return error
        member = self._members.get(change.node_id)
        if change.type == ConfChangeType.REMOVE_NODE:
            self._remove_member(change.node_id)
        elif member is None:
            learner = change.type == ConfChangeType.ADD_LEARNER_NODE
            self._store_member(_member_from_conf_change(change)._replace(is_learner=learner))
        elif change.type == ConfChangeType.UPDATE_NODE:
            self._store_member(member._replace(peer_urls=_member_from_conf_change(change).peer_urls))
        else:
            self._store_member(member._replace(is_learner=False))
        return None

    def _remove_member(self, node_id: int) -> None:
        del self._members[node_id]
        self._removed_member_ids.add(node_id)

    def _store_member(self, member: Member) -> None:
        self._members[member.id] = member


def _member_from_conf_change(change: ConfChange) -> Member:
    member = Member.from_json(change.context)
    if member.id != change.node_id:
        raise ValueError(
            f"invalid membership change: it targets member {change.node_id:x}, but its context describes "
            f"member {member.id:x}"
        )
    return member
