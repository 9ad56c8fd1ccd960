"""
What a running member does once it knows that its store is damaged.

It warns, creates no snapshot, and transfers leadership, because only a leader can send the others a snapshot.
A self-managing member also stops, in order to be replaced, once the cluster can do without it.

Two damaged members never leave together:

1. A member reports `Health.LEAVING` from before it asks the others until it has stopped or decided to stay.
2. It stays if another member reports that, and counts only the members that respond.
3. So of two that decide at the same time, at least one sees the other.  If both do, they retry with jitter.
"""

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, DeferredList, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.cluster.members import Cluster
from twistedetcd.errors import Code, EtcdError
from twistedetcd.server.clustering import Clustering
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.server.leader_change.successor import Departure, Reason, choose_successor
from twistedetcd.server.messaging.peer_rpcs import STORE_HEALTH_RPC
from twistedetcd.server.messaging.storage_reports import Health
from twistedetcd.server.storage.snapshot_transfer import SnapshotTransfer
from twistedetcd.server.warning_list import MemberWarning, WarningKind
from twistedetcd.util.logger import Logger
from twistedetcd.util.timer import Timer

RETRY_SECONDS = 5.0
"""The least time between two decisions; jitter adds up to as much again."""


class DamageContext(NamedTuple):
    """The components that a `DamageHandler` acts on."""

    cluster: Cluster
    node: RaftNode
    clustering: Clustering
    snapshot_transfer: SnapshotTransfer
    stop_member: Callable[[Failure], None]


class DamageHandler:
    """
    Keeps damage from spreading, and decides when the member may leave.

    Args:
        jitter: Returns a random number in [0, 1).
        is_self_managing: Whether the member is replaced after it has stopped.
        learners_max: ``--max-learners``.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        context: DamageContext,
        jitter: Callable[[], float],
        is_self_managing: bool,
        learners_max: int,
    ) -> None:
        self._cluster = context.cluster
        self._node = context.node
        self._clustering = context.clustering
        self._snapshot_transfer = context.snapshot_transfer
        self._stop_member = context.stop_member
        self._jitter, self._is_self_managing, self._learners_max = jitter, is_self_managing, learners_max
        self._timer = Timer(clock)
        self._damage: BaseException | None = None
        self._obstacle = "the other members have responded"
        self._is_deciding = self._is_running = False
        self._clustering.peers.rpc.handlers[STORE_HEALTH_RPC.name] = lambda body: succeed(self._health.value)

    def start(self) -> None:
        """Begin to act on damage."""
        self._is_running = True

    def stop(self) -> None:
        """Take no further decision."""
        self._is_running = False
        self._timer.stop()

    def set_damage(self, damage: BaseException | None) -> None:
        """Record that the store is damaged, or with `None` that all of it has been found intact."""
        is_new = self._damage is None
        self._damage = damage
        self._snapshot_transfer.on_damage_changed(damage)
        if damage is None:
            self._timer.stop()
        elif is_new and self._is_running and not self._is_deciding:
            self._timer.start(0, self._begin_decision)

    def warnings(self) -> Iterator[MemberWarning]:
        """Warn while the store is damaged."""
        if self._damage is not None:
            text = str(self._damage)
            plan = f"; it replaces itself once {self._obstacle}" if self._is_self_managing else ""
            yield MemberWarning(
                WarningKind.DAMAGE,
                f"{text[:1].upper()}{text[1:]}. This member sends no snapshot, may return wrong values, "
                f"and cannot be restarted on this data{plan}.",
            )

    @property
    def _health(self) -> Health:
        if self._damage is None:
            return Health.INTACT
        is_leaving = self._is_self_managing and (self._is_deciding or not self._is_running)
        return Health.LEAVING if is_leaving else Health.DAMAGED

    def _begin_decision(self) -> None:
        if self._is_self_managing or self._node.is_leader:
            self._is_deciding = True
            Deferred.fromCoroutine(self._decide()).addBoth(self._schedule_decision)
        else:
            self._schedule_decision(None)

    def _schedule_decision(self, failure: Failure | None) -> Failure | None:
        self._is_deciding = False
        if self._is_running and self._damage is not None:
            self._timer.start(RETRY_SECONDS * (1 + self._jitter()), self._begin_decision)
        return failure

    async def _decide(self) -> None:
        if self._node.is_leader:
            await self._transfer_leadership()
        if not self._is_self_managing:
            return
        try:  # The member list must be current.
            await self._node.reads.wait_for_read_index(for_learners=True)
        except EtcdError:
            self._obstacle = "the cluster has a quorum"
            return
        if obstacle := self._find_obstacle(await self._ask_peers()):
            self._obstacle = obstacle
        elif self._is_running and self._damage is not None:
            self._stop_member(Failure(self._damage))

    def _find_obstacle(self, health_by_peer: dict[int, Health]) -> str:
        """Return what the member must wait for, or an empty string if it may leave."""
        voters, local_id = self._cluster.voters, self._clustering.peers.member_id
        others = [health_by_peer[voter.id] for voter in voters if voter.id in health_by_peer]
        if len(others) <= len(voters) // 2:
            return "the other active voters are a quorum"
        if Health.INTACT not in others:
            return "an active voter has an intact store"
        if Health.LEAVING in health_by_peer.values():
            return "no other damaged member is leaving"
        if sum(learner.id != local_id for learner in self._cluster.learners) >= self._learners_max:
            return "the cluster has room for another learner"
        if any(map(self._clustering.capabilities.is_etcd, self._clustering.peer_ids())):
            return "no member runs Go etcd"
        return ""

    async def _transfer_leadership(self) -> None:
        successor = choose_successor(Departure(Reason.DAMAGE), await self._clustering.survey.ask_voters())
        if successor is None or not (self._is_running and self._node.is_leader):
            return
        self._log.warn("transferring leadership to member {to}: the store is damaged", to=f"{successor.id:x}")
        try:
            await self._clustering.move_leader(successor.id)
        except EtcdError as error:
            self._log.warn("failed to transfer leadership: {error}", error=error.message)

    async def _ask_peers(self) -> dict[int, Health]:
        """Return the health of the other members that respond and are not shutting down."""
        peers = self._clustering.peers
        members = sorted(peers.connected() - {peers.member_id}) if self._is_running else []
        requests = [peers.rpc.ask(member, STORE_HEALTH_RPC, b"") for member in members]
        results: list[tuple[bool, Any]] = await DeferredList(requests, consumeErrors=True)
        known, health_by_peer = {health.value: health for health in Health}, {}
        for member, (responded, result) in zip(members, results, strict=True):
            if responded:
                health_by_peer[member] = known.get(result, Health.DAMAGED)
            elif result.trap(EtcdError) and result.value.code is Code.UNIMPLEMENTED:
                health_by_peer[member] = Health.INTACT
        return health_by_peer
