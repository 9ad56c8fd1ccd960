"""
The leader has the members agree on the cluster version: the lowest version that all of them know.  Each
member logs how it changes.

While the cluster is being downgraded it is the version before that, so that members can be replaced by
members of that version; once all are, the downgrade is over.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Any

from google.protobuf.message import Message
from twisted.internet.defer import Deferred, DeferredList, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

from twistedetcd.apply import request as kinds
from twistedetcd.cluster.members import Cluster
from twistedetcd.cluster.version import Version, decide, is_downgraded
from twistedetcd.errors import EtcdError
from twistedetcd.pb.membership_pb2 import ClusterVersionSetRequest, DowngradeInfoSetRequest
from twistedetcd.server.coordination.peers import Peers
from twistedetcd.server.wait import Waiter
from twistedetcd.util.log_events import log_event

LOOK_SECONDS = 4.0
ANSWER_SECONDS = 1.0
VERSION = "version"
"""Asks a member for the version of its server; answered as text."""


class Versions:
    """
    The leader's part in the cluster version.

    Args:
        clock: For looking at intervals.
        cluster: The members, and the version that they agreed on.
        ourselves: This member's id.
        own: The version of its server.
        peers: Asks the other members.
        propose: Proposes a request if this member leads; raises `EtcdError` if not.
        downgrade_seconds: How often to look whether a downgrade is over, at most; 0 for never.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        cluster: Cluster,
        ourselves: int,
        own: str,
        peers: Peers,
        propose: Callable[[str, Message, Waiter | None], None],
        downgrade_seconds: float = 5.0,
    ) -> None:
        self._clock = clock
        self._cluster = cluster
        self._id = ourselves
        self._own = own
        self._peers = peers
        self._propose = propose
        self._downgrade_seconds = downgrade_seconds
        self._downgrade_due = 0.0 if downgrade_seconds else inf
        self._timer: IDelayedCall | None = None
        self._term = 0  # of office: answers to questions of an earlier one are ignored
        self._known = (cluster.version, cluster.downgrade)
        peers.answers[VERSION] = lambda body: succeed(own.encode())

    def applied(self) -> None:
        """Log it if entries that were applied have changed the version."""
        known, cluster = self._known, self._cluster
        if known == (cluster.version, cluster.downgrade):
            return
        (version, target), self._known = known, (cluster.version, cluster.downgrade)
        if not version:
            log_event(self._log.info, "set initial cluster version", cluster_version=cluster.version)
        elif cluster.version != version:
            log_event(self._log.info, "updated cluster version", **{"from": version, "to": cluster.version})
        if cluster.downgrade == target:
            return
        if cluster.downgrade:
            log_event(self._log.info, "the cluster is to be downgraded", target_version=cluster.downgrade)
        elif cluster.version == target:
            log_event(self._log.info, "the cluster has been downgraded", cluster_version=target)
        else:
            log_event(self._log.info, "the downgrade was cancelled", target_version=target)

    def lead(self) -> None:
        """Begin, since the member leads."""
        self._term += 1
        if self._timer is None:
            self._look()

    def stop(self) -> None:
        """Stop, since the member does not lead, or not any more."""
        self._term += 1
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _look(self) -> None:
        self._timer = self._clock.callLater(LOOK_SECONDS, self._look)
        others = [member.id for member in self._cluster.members if member.id != self._id]
        asked = [self._ask(number) for number in others]
        DeferredList(asked).addCallback(self._answered, others, self._term)

    def _ask(self, number: int) -> Deferred[Version | None]:
        answer = self._peers.ask(number, VERSION, b"", ANSWER_SECONDS)
        return answer.addCallback(lambda text: Version.parse(text.decode())).addErrback(self._unknown)

    def _unknown(self, failure: Any) -> None:
        failure.trap(EtcdError, ValueError)

    def _answered(self, results: list[tuple[bool, Any]], others: list[int], term: int) -> None:
        if term != self._term:
            return
        servers: dict[int, Version | None] = {self._id: Version.parse(self._own)}
        servers.update(zip(others, (version for _, version in results), strict=True))
        current = Version.parse(self._cluster.version) if self._cluster.version else None
        target = Version.parse(self._cluster.downgrade) if self._cluster.downgrade else None
        decided = decide(servers, current, target)
        if decided is not None:
            self._want(kinds.CLUSTER_VERSION_SET, ClusterVersionSetRequest(ver=str(decided)))
        elif target is not None and self._clock.seconds() >= self._downgrade_due:
            self._downgrade_due = self._clock.seconds() + self._downgrade_seconds
            if is_downgraded(servers, target):
                self._want(kinds.DOWNGRADE_INFO_SET, DowngradeInfoSetRequest(enabled=False))

    def _want(self, kind: str, request: Any) -> None:
        """Propose a request; if that is refused, the next look proposes it again."""
        try:
            self._propose(kind, request, None)
        except EtcdError as error:
            self._log.debug("The cluster's version was not proposed: {error}", error=error)
