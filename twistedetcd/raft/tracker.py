"""The configuration a member acts under, its view of each member in it, and the votes of a campaign."""

from collections.abc import Mapping

from twistedetcd.raft.progress import Progress
from twistedetcd.raft.quorum import VoteResult, joint_acked_index, joint_vote_result
from twistedetcd.raft.types import ConfState


class ProgressTracker:
    """The current configuration, the progress of its members, and the votes of this member's campaign."""

    __slots__ = ("configuration", "members", "votes")

    def __init__(self) -> None:
        self.configuration = ConfState()
        self.members: dict[int, Progress] = {}
        """Every member in any part of the configuration, ids ascending."""
        self.votes: dict[int, bool] = {}

    def voters(self) -> list[int]:
        """Return the sorted IDs of all voters, incoming and outgoing."""
        configuration = self.configuration
        return sorted({*configuration.voters, *configuration.voters_outgoing})

    def is_single_voter(self) -> bool:
        """Return whether the configuration has exactly one voter and is not joint."""
        return len(self.configuration.voters) == 1 and not self.configuration.voters_outgoing

    def committed(self) -> int:
        """Return the highest log index replicated on a quorum."""
        if self.is_single_voter():
            [voter] = self.configuration.voters
            return self.members[voter].match
        return self.quorum_acknowledged_index(
            {member: progress.match for member, progress in self.members.items()}
        )

    def quorum_acknowledged_index(self, acknowledged: Mapping[int, int]) -> int:
        """Return the highest log index or read count that a quorum has acknowledged."""
        return joint_acked_index(self.configuration.voters, self.configuration.voters_outgoing, acknowledged)

    def vote_result(self, votes: dict[int, bool]) -> VoteResult:
        """Return whether ``votes`` win, lose or are still pending under the current configuration."""
        return joint_vote_result(self.configuration.voters, self.configuration.voters_outgoing, votes)

    def is_quorum_active(self) -> bool:
        """Return whether the leader has heard from a quorum of voters since the last CheckQuorum round."""
        active = {
            member: progress.recent_active
            for member, progress in self.members.items()
            if not progress.is_learner
        }
        return self.vote_result(active) is VoteResult.WON

    def record_vote(self, member: int, granted: bool) -> None:
        """Record a member's vote; only its first one counts."""
        self.votes.setdefault(member, granted)

    def tally_votes(self) -> tuple[int, int, VoteResult]:
        """Return the numbers of grants and rejections, and the result.  Only votes of voters count."""
        votes = self.votes
        counted = [
            votes[member]
            for member, progress in self.members.items()
            if member in votes and not progress.is_learner
        ]
        granted = sum(counted)
        return granted, len(counted) - granted, self.vote_result(votes)
