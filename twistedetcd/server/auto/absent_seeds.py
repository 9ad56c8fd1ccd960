"""Warns of a seed that is not a member.  After a total loss, the other seeds would wait for it forever."""

import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping
from math import inf

from twisted.python.failure import Failure

from twistedetcd.cluster.member import Member
from twistedetcd.cluster.members import Cluster
from twistedetcd.config import Config
from twistedetcd.errors import EtcdError
from twistedetcd.server.auto.recognition import have_common_url
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.server.warning_list import MemberWarning, WarningKind

ABSENCE_SECONDS_MIN = 600.0
"""Longer than it takes to replace a seed, or for all seeds to join a restored member."""
CONFIRMATION_SECONDS_MAX = 30.0
"""Absence timers restart if no read has confirmed the member list for this long.  An election takes less."""
SUBJECT_PREFIX = "absent seed "


def find_absent_seeds(
    seeds: Mapping[str, tuple[str, ...]], members: Iterable[Member], advertised_urls: tuple[str, ...]
) -> list[str]:
    """
    Return the names of the seeds whose URLs belong to no member.

    Args:
        seeds: The peer URLs of each seed, by name.
        members: The voters and learners.
        advertised_urls: This member's advertised peer URLs.  They count even if the member list has other
            URLs for this member, because after a total loss it would start as the seed at the advertised
            URLs.  For example, a single member may still be listed at the address of its first start.
    """
    known_urls = (*advertised_urls, *(url for member in members for url in member.peer_urls))
    return [name for name, urls in seeds.items() if not have_common_url(urls, known_urls)]


class AbsentSeedCheck:
    """
    A warning source that compares this member's seeds with the member list.

    A member that is cut off or lags may have seen a seed leave, but not return.  So an absence counts only
    while linearizable reads confirm that the list is current.  No read is needed while all seeds are members.
    """

    def __init__(self, now: Callable[[], float], config: Config, cluster: Cluster, node: RaftNode) -> None:
        self._now = now
        self._config = config
        self._cluster = cluster
        self._node = node
        self._absent_since: dict[str, float] = {}
        self._confirmed_at = -inf

    def __call__(self) -> Iterator[MemberWarning]:
        absent = self._find_absent()
        is_current = self._now() - self._confirmed_at <= CONFIRMATION_SECONDS_MAX
        self._absent_since = {
            name: since for name, since in self._absent_since.items() if is_current and name in absent
        }
        for name, since in self._absent_since.items():
            if self._confirmed_at - since >= ABSENCE_SECONDS_MIN:
                yield self._describe(name)
        if absent and self._node.raft.lead:
            read = self._node.reads.wait_for_read_index(for_learners=True)
            read.addCallbacks(self._on_confirmed, self._on_read_failed)

    def _find_absent(self) -> list[str]:
        config = self._config
        members = self._cluster.members
        return find_absent_seeds(config.initial_cluster, members, config.initial_advertise_peer_urls)

    def _on_confirmed(self, _: None) -> None:
        now = self._now()
        self._confirmed_at = now
        self._absent_since = {name: self._absent_since.get(name, now) for name in self._find_absent()}

    def _on_read_failed(self, failure: Failure) -> None:
        """Ignore the error: the next poll reads again.  Other warnings report a lost leader, or lag."""
        failure.trap(EtcdError)

    def _describe(self, name: str) -> MemberWarning:
        urls = ",".join(self._config.initial_cluster[name])
        # Not "start that seed": a member that has moved still has the seed's name, and must keep its data.
        # URLs are compared without DNS, so the seed may be running.  That case comes first, because an
        # operator who followed the other advice would empty a healthy member.
        return MemberWarning(
            WarningKind.BACKUP,
            f"The address of the seed {name}, {urls}, is not in the member list. If a member already runs "
            "there, but is listed under another hostname or IP address, run "
            f"`twistedetcdctl member update ID --peer-urls={shlex.quote(urls)}` with its ID, and make sure "
            "that its --initial-advertise-peer-urls matches. If no member runs there, the other seeds would "
            "wait for it forever after a total loss. In that case, restart the members, one at a time, with "
            "the current addresses in --initial-cluster, or start a new member at that address with an empty "
            "data directory.",
            subject=SUBJECT_PREFIX + urls,
        )
