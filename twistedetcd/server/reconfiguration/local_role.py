"""This member's place in the cluster's configuration."""

from twistedetcd.cluster.members import Cluster
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.types import ConfState


class LocalRole:
    """
    This member's role as of the last applied entry, cached because every request depends on it.

    Attributes:
        is_sole_voter: Whether this member is the only voter, and so needs no quorum round trips.
        is_learner: Whether it is a learner.
        configuration: The raft configuration. Raft's own is newer while a snapshot is being installed.
    """

    def __init__(self, raft: RawNode, cluster: Cluster) -> None:
        self._raft = raft
        self._cluster = cluster
        self.is_sole_voter = self.is_learner = False
        self.configuration = ConfState()

    def update(self) -> None:
        """Read the role again, at startup and after a change of membership."""
        self.is_sole_voter = self._raft.is_sole_voter
        self.configuration = self._raft.status().configuration
        member = self._cluster.member(self._raft.id)
        self.is_learner = member is not None and member.is_learner
