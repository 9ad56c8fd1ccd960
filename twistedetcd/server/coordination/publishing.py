"""Publishes a member's name and client URLs through raft, which marks the member as started."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedetcd.apply import request as kinds
from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.errors import Code
from twistedetcd.pb.membership_pb2 import ClusterMemberAttrSetRequest
from twistedetcd.server.wait import Waiter
from twistedetcd.util.log_events import log_event
from twistedetcd.util.timer import Timer

PUBLISH_RETRY_SECONDS = 1.0
"""Initial delay before proposing again. It doubles, because installing a snapshot can take minutes."""


class AttributePublisher:
    """Proposes this member's name and client URLs until they are applied."""

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        identity: Member,
        cluster: Cluster,
        propose: Callable[[str, Any, Waiter | None], None],
    ) -> None:
        self._local_member = identity
        self._cluster = cluster
        self._propose_request = propose
        self._retry_timer = Timer(clock)
        self._retry_delay_seconds = PUBLISH_RETRY_SECONDS
        self._is_stopped = self._has_logged_publication = False

    @property
    def is_published(self) -> bool:
        """Whether the cluster state has this member's current name and client URLs."""
        known = self._cluster.member(self._local_member.id)
        return known is not None and known[3:] == self._local_member[3:]

    def start(self) -> None:
        """Propose the member's attributes, retrying with backoff until they are applied."""
        if self.is_published:
            return
        self._retry_timer.start(self._retry_delay_seconds, self.start)
        self._retry_delay_seconds *= 2
        attributes = ClusterMemberAttrSetRequest(member_ID=self._local_member.id)
        attributes.member_attributes.name = self._local_member.name
        attributes.member_attributes.client_urls.extend(self._local_member.client_urls)
        self._propose_request(kinds.CLUSTER_MEMBER_ATTR_SET, attributes, self)

    def on_leader_changed(self) -> None:
        """Reset the backoff, because a proposal sent to the previous leader may be lost."""
        self._retry_delay_seconds = PUBLISH_RETRY_SECONDS
        if self._retry_timer.is_pending:
            self._retry_timer.start(PUBLISH_RETRY_SECONDS, self.start)

    def stop(self) -> None:
        """Stop retrying the proposal that publishes the member's attributes."""
        self._is_stopped = True
        self._retry_timer.stop()

    def reply(self, message: bytes) -> None:
        """
        Log, once, that this member's name and client URLs were published to the cluster.

        For a removed member, the proposal succeeds without effect.
        """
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
        if not self._is_stopped and not self.is_published:
            self._log.warn("failed to publish this member's name and client URLs: {reason}", reason=message)
