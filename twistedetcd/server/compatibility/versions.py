"""
Negotiation of the cluster version: the lowest server version among the members.

During a downgrade the cluster version is the target version, so that older servers can replace the members.
The downgrade ends once all are replaced.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from math import inf
from typing import Any

from google.protobuf.message import DecodeError, Message
from twisted.internet.defer import Deferred, DeferredList, succeed
from twisted.internet.interfaces import IReactorTime

from twistedetcd.apply import request as kinds
from twistedetcd.cluster.members import Cluster
from twistedetcd.cluster.version import (
    Version,
    advertised_version,
    decide_cluster_version,
    is_downgrade_complete,
)
from twistedetcd.errors import EtcdError
from twistedetcd.pb.membership_pb2 import ClusterVersionSetRequest, DowngradeInfoSetRequest
from twistedetcd.raft.errors import LogCompactedError
from twistedetcd.raft.types import Entry
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.server.messaging.peer_rpcs import VERSION_RPC
from twistedetcd.server.messaging.peers import Peers
from twistedetcd.server.wait import Waiter
from twistedetcd.util.log_events import log_event
from twistedetcd.util.logger import Logger
from twistedetcd.util.timer import Timer

VERSION_POLL_SECONDS = 4.0


def has_version_entry(entries: Iterable[Entry]) -> bool:
    """Return whether one of the log entries sets the cluster version."""
    for entry in entries:
        with suppress(DecodeError, ValueError):  # The apply loop reports an entry that cannot be decoded.
            if entry.data and not entry.type and kinds.decode(entry.data).kind == kinds.CLUSTER_VERSION_SET:
                return True
    return False


def has_unapplied_version(node: RaftNode) -> bool:
    """Return whether a member's log may hold a cluster version that it has not applied."""
    try:
        return has_version_entry(node.raft.entries_after(node.applied_index))
    except LogCompactedError:
        return True  # The snapshot that is being installed may hold one.


class VersionMonitor:
    """
    Polls the members' versions from the leader, and proposes the cluster version.

    Args:
        local_version: The lowest version that this server reports.
        has_unapplied_version: Returns whether the log holds a cluster version that is not applied yet.
        downgrade_check_interval_seconds: Minimum time between checks for a finished downgrade; 0 for none.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        cluster: Cluster,
        local_id: int,
        local_version: str,
        peers: Peers,
        propose: Callable[[str, Message, Waiter | None], None],
        has_unapplied_version: Callable[[], bool],
        downgrade_check_interval_seconds: float = 5.0,
    ) -> None:
        self._clock = clock
        self._cluster = cluster
        self._local_id = local_id
        self._local_version = local_version
        self._peers = peers
        self._propose = propose
        self._downgrade_check_interval_seconds = downgrade_check_interval_seconds
        self._next_downgrade_check_at = 0.0 if downgrade_check_interval_seconds else inf
        self._poll_timer = Timer(clock)
        self._role_change_count = 0  # incremented on role changes, to ignore stale responses
        self._logged_versions = (cluster.version, cluster.downgrade)
        peers.rpc.handlers[VERSION_RPC.name] = lambda body: succeed(self.server_version.encode())
        self._has_unapplied_version = has_unapplied_version
        self._log_enabled_capabilities()

    @property
    def server_version(self) -> str:
        """The etcd version that this member reports to peers and clients."""
        return advertised_version(self._local_version, self._cluster.version or self._cluster.storage_version)

    def _log_enabled_capabilities(self) -> None:
        """Log etcd's ``enabled capabilities for version`` line, which some supervisors await at startup."""
        if self._cluster.version:
            minor = ".".join(self._cluster.version.split(".")[:2])
            log_event(self._log.info, "enabled capabilities for version", cluster_version=minor)

    def log_version_change(self) -> None:
        """Log any change of the cluster version or downgrade target."""
        known, cluster = self._logged_versions, self._cluster
        if known == (cluster.version, cluster.downgrade):
            return
        (version, target), self._logged_versions = known, (cluster.version, cluster.downgrade)
        if not version:
            log_event(self._log.info, "set initial cluster version", cluster_version=cluster.version)
        elif cluster.version != version:
            log_event(self._log.info, "updated cluster version", **{"from": version, "to": cluster.version})
        if cluster.version != version:
            self._log_enabled_capabilities()
        if cluster.downgrade == target:
            return
        if cluster.downgrade:
            log_event(self._log.info, "cluster downgrade enabled", target_version=cluster.downgrade)
        elif cluster.version == target:
            log_event(self._log.info, "the cluster has been downgraded", cluster_version=target)
        else:
            log_event(self._log.info, "the downgrade was cancelled", target_version=target)

    def start_as_leader(self) -> None:
        """Start polling the members' versions; called on becoming leader."""
        self._role_change_count += 1
        if not self._poll_timer.is_pending:
            self._poll_member_versions()

    def stop(self) -> None:
        """Stop polling the members' versions and ignore outstanding responses."""
        self._role_change_count += 1
        self._poll_timer.stop()

    def _poll_member_versions(self) -> None:
        self._poll_timer.start_aligned(VERSION_POLL_SECONDS, self._poll_member_versions)
        others = [member.id for member in self._cluster.members if member.id != self._local_id]
        queries = [self._query_member_version(member_id) for member_id in others]
        DeferredList(queries).addCallback(self._handle_version_responses, others, self._role_change_count)

    def _query_member_version(self, member_id: int) -> Deferred[Version | None]:
        response = self._peers.rpc.ask(member_id, VERSION_RPC, b"")
        return response.addCallback(lambda text: Version.parse(text.decode())).addErrback(
            self._on_version_query_failed
        )

    def _on_version_query_failed(self, failure: Any) -> None:
        failure.trap(EtcdError, ValueError)

    def _handle_version_responses(
        self, results: list[tuple[bool, Any]], others: list[int], generation: int
    ) -> None:
        if generation != self._role_change_count:
            return
        servers: dict[int, Version | None] = {self._local_id: Version.parse(self.server_version)}
        servers.update(zip(others, (version for _, version in results), strict=True))
        current = Version.parse(self._cluster.version) if self._cluster.version else None
        target = Version.parse(self._cluster.downgrade) if self._cluster.downgrade else None
        decided = decide_cluster_version(servers, current, target)
        if decided is not None:
            # After a crash the log can be ahead of the store. A proposal based on the store would undo a
            # newer version, for good, because this member's own version follows the cluster's.
            if self._has_unapplied_version():
                return
            self._try_propose_version_change(
                kinds.CLUSTER_VERSION_SET, ClusterVersionSetRequest(ver=str(decided))
            )
        elif target is not None and self._clock.seconds() >= self._next_downgrade_check_at:
            self._next_downgrade_check_at = self._clock.seconds() + self._downgrade_check_interval_seconds
            if is_downgrade_complete(servers, target):
                self._try_propose_version_change(
                    kinds.DOWNGRADE_INFO_SET, DowngradeInfoSetRequest(enabled=False)
                )

    def _try_propose_version_change(self, kind: str, request: Any) -> None:
        """Propose a cluster version or downgrade change; the next version poll retries a rejected one."""
        try:
            self._propose(kind, request, None)
        except EtcdError as error:
            self._log.debug("failed to propose the cluster version: {error}", error=error)
