"""
Promotes a learner that joined by itself.  The learner asks every second, and the leader decides.

The request carries the identity of the learner's data directory, from which the leader derives the member ID.
A learner that an operator added has no such ID, and so is never promoted automatically.
"""

from typing import NamedTuple

from twisted.internet.defer import Deferred, succeed

from twistedetcd.errors import Code, EtcdError
from twistedetcd.server.auto.leader import LeaderContext, MustWait
from twistedetcd.server.auto.seeds import Seeds, derive_member_id
from twistedetcd.server.messaging.peer_rpcs import AUTO_PROMOTE_RPC
from twistedetcd.server.messaging.rpc import decode_uint64
from twistedetcd.util.log_events import routine
from twistedetcd.util.logger import Logger
from twistedetcd.util.waiters import Waiters

STABLE_SECONDS_MIN = 10.0
REQUEST_GAP_SECONDS_MAX = 3.0
"""A longer pause between two requests starts the stable period again."""
LAG_ENTRIES_MAX = 1000
NOT_IN_AUTO_MODE = "the leader does not run with --initial-cluster-state=auto"
_NOT_STABLE = f"it must keep up with the leader for {STABLE_SECONDS_MIN:g} s"


class _Progress(NamedTuple):
    """What the leader saw at a learner's last request."""

    stable_since: float
    seen_at: float
    commit_index: int
    connection: tuple[int, float | None]
    """The leader's term, and when the learner connected."""


class PromotionHandler:
    """Handles `AUTO_PROMOTE_RPC` on the leader."""

    def __init__(self, leader: LeaderContext, seeds: Seeds) -> None:
        self._leader = leader
        self._seeds = seeds
        self._progress_by_learner: dict[int, _Progress] = {}
        leader.peers.rpc.handlers[AUTO_PROMOTE_RPC.name] = lambda body: Deferred.fromCoroutine(
            self._handle(body)
        )

    async def _handle(self, body: bytes) -> bytes:
        leader = self._leader
        leader.require_leadership()
        applied_index = decode_uint64(body[:8])
        learner = leader.cluster.member(derive_member_id(body[8:].decode("latin-1")))
        if learner is None or not learner.is_learner:
            return b""
        try:
            self._require_stable(learner.id, applied_index)
            async with leader.changing_membership():
                leader.require_no_etcd()
                if not self._seeds.may_vote(learner.peer_urls, leader.cluster.voters):
                    raise MustWait(
                        "the voters that are not seeds would be a quorum, so that the seeds could form a "
                        "second cluster after losing their data"
                    )
                await leader.membership.promote(learner.id)
        except MustWait as wait:
            return str(wait).encode()
        leader.actions.record("promote", f"promoted member {learner.id:x} to a voter")
        return b""

    def _require_stable(self, learner_id: int, applied_index: int) -> None:
        """
        Raise `MustWait` unless the learner has kept up for `STABLE_SECONDS_MIN`, and lags little now.

        A learner keeps up if, at each request, it has applied all that was committed at its previous request.
        A new term, a reconnection or a long pause between requests starts the period again.
        """
        leader = self._leader
        now, status = leader.clock.seconds(), leader.node.raft.status()
        connection = status.hard_state.term, leader.peers.active_since(learner_id)
        last = self._progress_by_learner.get(learner_id)
        stable_since = now
        if (
            last is not None
            and last.connection == connection
            and now - last.seen_at <= REQUEST_GAP_SECONDS_MAX
            and applied_index >= last.commit_index
        ):
            stable_since = last.stable_since
        self._progress_by_learner = {
            learner.id: self._progress_by_learner[learner.id]
            for learner in leader.cluster.learners
            if learner.id in self._progress_by_learner
        } | {learner_id: _Progress(stable_since, now, status.hard_state.commit, connection)}
        if (
            now - stable_since < STABLE_SECONDS_MIN
            or status.hard_state.commit - status.progress[learner_id].match > LAG_ENTRIES_MAX
        ):
            raise MustWait(_NOT_STABLE)


class PromotionRequester:
    """Asks for this member's promotion while it is a learner that joined by itself."""

    _log = Logger()

    def __init__(self, context: LeaderContext, identity: str) -> None:
        self._context = context
        self._identity = identity
        self._is_asking = False
        self._waiters: Waiters[None] = Waiters()

    @property
    def _is_waiting(self) -> bool:
        local_id = self._context.peers.member_id
        local = self._context.cluster.member(local_id)
        return local is not None and local.is_learner and local_id == derive_member_id(self._identity)

    def when_promoted(self) -> Deferred[None]:
        """Fire once this ready member is promoted, or at once if it is no learner that joined by itself."""
        if not self._is_waiting:
            return succeed(None)
        return self._waiters.wait()

    def poll(self) -> None:
        """Ask the leader, unless a request is in flight or none is needed."""
        if self._is_waiting:
            if not self._is_asking:
                Deferred.fromCoroutine(self._ask())
        elif not self._context.cluster.is_removed(self._context.peers.member_id):
            self._context.actions.clear_pending("promote")
            self._waiters.notify(None)

    async def _ask(self) -> None:
        context = self._context
        body = context.node.applied_index.to_bytes(8, "big") + self._identity.encode()
        self._is_asking = True
        try:
            response = await context.peers.rpc.call_leader(AUTO_PROMOTE_RPC, body)
            reason = response.decode(errors="replace")
        except EtcdError as error:
            reason = NOT_IN_AUTO_MODE if error.code is Code.UNIMPLEMENTED else error.message
        finally:
            self._is_asking = False
        if reason and context.actions.set_pending("promote", f"This learner cannot vote yet: {reason}."):
            routine(self._log.warn)("this learner cannot be promoted yet: {reason}", reason=reason)
