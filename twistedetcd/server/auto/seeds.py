"""The seeds of a self-managing cluster, and the rules that keep a second cluster from forming beside it."""

from collections.abc import Iterable, Sequence

from twistedetcd.cluster.member import Member, member_id
from twistedetcd.cluster.reconfig import quorum
from twistedetcd.cluster.urls import are_equivalent_urls


def derive_member_id(identity: str) -> int:
    """Return the ID of the member on a data directory.  A new directory gives a new ID."""
    return member_id((), identity)


class Seeds:
    """
    The members that ``--initial-cluster`` lists, recognized by their peer URLs.

    Empty seeds form a new cluster.  That is safe only if the old one cannot work without them.  If the voters
    that are not seeds had a quorum by themselves, they would continue the old cluster beside the new cluster.

    With three seeds, `may_vote` allows six voters: the quorum is four, and only three voters are not seeds.
    Even so, the manual asks for at most five.  While a cluster of six replaces one of its seeds, it has only
    five voters, so the quorum drops to three.  The three voters that are not seeds are then a quorum.  If the
    other two seeds lost their disks at that moment, there could be two clusters.

    Attributes:
        peer_urls: The URLs of each seed, sorted.  The first seed forms the cluster.
        all_urls: The same URLs in one list.
    """

    def __init__(self, peer_urls: Iterable[Sequence[str]]) -> None:
        self.peer_urls = tuple(sorted(map(tuple, peer_urls)))
        self.all_urls = tuple(url for urls in self.peer_urls for url in urls)

    def is_seed(self, peer_urls: Sequence[str]) -> bool:
        """Return whether these are the peer URLs of a seed."""
        return any(are_equivalent_urls(seed, peer_urls) for seed in self.peer_urls)

    def may_vote(self, peer_urls: Sequence[str], voters: Sequence[Member]) -> bool:
        """Return whether a member may become a voter: it is a seed, or non-seeds would not be a quorum."""
        return self.is_seed(peer_urls) or self._count_non_seeds(voters) + 1 < quorum(len(voters) + 1)

    def may_be_replaced(self, member: Member, voters: Sequence[Member]) -> bool:
        """
        Return whether a member may be removed from these voters until its replacement is promoted.

        Removing a seed can make the non-seeds a quorum.  Such a removal waits until all seeds are voters, and
        is then allowed.  Otherwise a cluster with as many non-seeds as seeds could never replace a seed.
        """
        if member.is_learner or not self.is_seed(member.peer_urls):
            return True
        non_seeds = self._count_non_seeds(voters)
        return non_seeds < quorum(len(voters) - 1) or len(voters) - non_seeds == len(self.peer_urls)

    def _count_non_seeds(self, voters: Sequence[Member]) -> int:
        return sum(not self.is_seed(voter.peer_urls) for voter in voters)
