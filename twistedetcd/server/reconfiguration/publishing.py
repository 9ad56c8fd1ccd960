"""Publishes a member's name and client URLs through raft, which marks the member as started."""

from collections.abc import Callable
from typing import Any

from twisted.internet.interfaces import IReactorTime

from twistedetcd.apply import request as kinds
from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.errors import Code
from twistedetcd.pb.membership_pb2 import ClusterMemberAttrSetRequest
from twistedetcd.raft.types import NO_MEMBER
from twistedetcd.server.wait import Waiter
from twistedetcd.util.log_events import log_event
from twistedetcd.util.log_limit import LogLimiter
from twistedetcd.util.logger import Logger
from twistedetcd.util.timer import Timer

PUBLISH_RETRY_SECONDS = 1.0
"""Initial delay before proposing again. It doubles, because installing a snapshot can take minutes."""
PUBLISH_RETRY_SECONDS_MAX = 4.0
"""Below the shortest request timeout, so that a proposal is in flight when the member has caught up."""


class AttributePublisher:
    """
    Proposes this member's name and client URLs until it has applied its own proposal.

    As in etcd, that happens at every start: the entry follows every write that was acknowledged earlier. A
    leader's first entry proves the same, so a leader proposes only attributes that have changed.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        local_member: Member,
        cluster: Cluster,
        propose: Callable[[str, Any, Waiter | None], None],
    ) -> None:
        self._local_member = local_member
        self._cluster = cluster
        self._propose = propose
        self._retry_timer = Timer(clock)
        self._log_limiter = LogLimiter(clock)
        self._retry_delay_seconds = PUBLISH_RETRY_SECONDS
        self._leader_id = NO_MEMBER
        self._is_proposal_awaiting_leader = self._has_applied_own_proposal = False
        self._is_stopped = self._has_logged_publication = False

    @property
    def is_published(self) -> bool:
        """Whether the cluster state has this member's current name and client URLs."""
        known = self._cluster.member(self._local_member.id)
        return known is not None and known[3:] == self._local_member[3:]

    @property
    def is_caught_up(self) -> bool:
        """Whether this member has every earlier write, provided that it has applied an entry of this term."""
        return self._has_applied_own_proposal or self._leader_id == self._local_member.id

    def start(self) -> None:
        """Queue changed attributes before the election, so that they share the leader's first fsync."""
        if not self.is_published:
            self._is_proposal_awaiting_leader = True
            self._propose_attributes()

    def on_leader_changed(self, leader_id: int) -> None:
        """Propose again without backoff, because a proposal sent to the previous leader may be lost."""
        self._leader_id = leader_id
        if self._is_proposal_awaiting_leader and leader_id != NO_MEMBER and not self._is_stopped:
            self._is_proposal_awaiting_leader = False
            self._retry_timer.start(PUBLISH_RETRY_SECONDS, self._propose_until_applied)
        else:
            self.retry_now()

    def retry_now(self) -> None:
        """Propose again unless that is unnecessary, and reset the backoff."""
        self._retry_delay_seconds = PUBLISH_RETRY_SECONDS
        self._propose_until_applied()

    def _propose_until_applied(self) -> None:
        if self._is_finished or self._leader_id == NO_MEMBER:
            self._retry_timer.stop()
            return
        self._retry_timer.start(self._retry_delay_seconds, self._propose_until_applied)
        self._retry_delay_seconds = min(2 * self._retry_delay_seconds, PUBLISH_RETRY_SECONDS_MAX)
        self._propose_attributes()

    @property
    def _is_finished(self) -> bool:
        return self._is_stopped or self._has_logged_publication or (self.is_published and self.is_caught_up)

    def _propose_attributes(self) -> None:
        attributes = ClusterMemberAttrSetRequest(member_ID=self._local_member.id)
        attributes.member_attributes.name = self._local_member.name
        attributes.member_attributes.client_urls.extend(self._local_member.client_urls)
        self._propose(kinds.CLUSTER_MEMBER_ATTR_SET, attributes, self)

    def stop(self) -> None:
        """Stop retrying the proposal that publishes the member's attributes."""
        self._is_stopped = True
        self._retry_timer.stop()

    def reply(self, message: bytes) -> None:
        """
        Record that this member has applied its own proposal.

        For a removed member, the proposal succeeds without effect.
        """
        self._has_applied_own_proposal = True
        self.log_attributes_published()

    def log_attributes_published(self) -> None:
        """Log, once per start, that the cluster has this member's attributes."""
        if self.is_published and not self._has_logged_publication:
            self._has_logged_publication = True
            log_event(
                self._log.info,
                "published local member to cluster through raft",
                local_member_id=f"{self._local_member.id:x}",
                local_member_attributes=f"{{Name:{self._local_member.name} ClientURLs:"
                f"[{' '.join(self._local_member.client_urls)}]}}",
            )

    def fail(self, code: Code, message: str) -> None:
        """Log a failed attempt to publish the member's attributes."""
        self._is_proposal_awaiting_leader = False
        if not self._is_finished and self._log_limiter.should_log("publish", message):
            self._log.warn("failed to publish this member's name and client URLs: {reason}", reason=message)
