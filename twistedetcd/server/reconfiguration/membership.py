"""
Validation, proposal and application of membership changes.

A change that would lose the quorum is rejected before it is proposed (``--strict-reconfig-check``). One that
conflicts with the membership is rejected by every member when it is applied.
"""

import json
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from twisted.internet.defer import CancelledError, Deferred, fail
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.cluster.members import Cluster, Member, member_id
from twistedetcd.cluster.reconfig import (
    PEER_CONNECTED_SECONDS_MIN,
    check_add_member,
    check_learner_caught_up,
    check_promote_learner,
    check_remove_member,
)
from twistedetcd.errors import (
    BadAnswerError,
    Code,
    EtcdError,
    MemberNotFoundError,
    MemberNotLearnerError,
    NoLeaderError,
    RequestTooLargeError,
    StoppedError,
)
from twistedetcd.raft.types import NO_MEMBER, ConfChange, ConfChangeType, Role
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.server.identity.notes import AUTOMATIC_REMOVAL_CONTEXT, encode_self_joined_context
from twistedetcd.server.messaging.peer_rpcs import PROMOTE_RPC, PROMOTE_WITH_TOKEN_RPC
from twistedetcd.server.messaging.peers import Peers
from twistedetcd.server.messaging.rpc import decode_uint64
from twistedetcd.util.log_events import log_event
from twistedetcd.util.logger import Logger

PENDING_CONF_CHANGES_MAX = 100  # membership changes in flight
CONF_CHANGE_CONTEXT_BYTES_MAX = 64 * 1024  # size of an encoded member, mostly its peer URLs
AUTH_TOKEN_LENGTH_MAX = 8192  # keeps that RPC within a transport's request limit


_CHANGE_TYPE_NAMES: dict[int, str] = {
    ConfChangeType.ADD_NODE: "ConfChangeAddNode",
    ConfChangeType.REMOVE_NODE: "ConfChangeRemoveNode",
    ConfChangeType.UPDATE_NODE: "ConfChangeUpdateNode",
    ConfChangeType.ADD_LEARNER_NODE: "ConfChangeAddLearnerNode",
}
"""The names of membership changes in etcd's log messages."""


class _PendingChange(NamedTuple):
    deadline: float
    done: Deferred[None]


class Membership:
    """
    Adds, removes, updates and promotes members.

    These operations return a Deferred that fires once the change is applied locally. A rejection is an
    `EtcdError`, either raised immediately or delivered through the Deferred.

    Args:
        is_strict_reconfig_enabled: ``--strict-reconfig-check``.
        check_promotion: Awaited with a learner before its promotion; may raise `EtcdError`.

    Attributes:
        promotion_count: Number of learners promoted while this member was the leader.
        promotion_failures: Number of rejected promotions, by reason.
        on_applied: Called with each change that is applied, and not rejected.
        on_changed: Called after a change is applied.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        cluster: Cluster,
        node: RaftNode,
        peers: Peers,
        is_strict_reconfig_enabled: bool,
        change_timeout_seconds: float,
        check_promotion: Callable[[Member], Awaitable[None]],
    ) -> None:
        self._clock = clock
        self._cluster = cluster
        self._local_id = node.raft.id
        self._peers = peers
        self._intake = node.intake
        self._conf_changes = node.conf_changes
        self._is_strict_reconfig_enabled = is_strict_reconfig_enabled
        self._change_timeout_seconds = change_timeout_seconds
        self._check_promotion = check_promotion
        self._node = node
        self._conf_change_waiters: dict[int, _PendingChange] = {}
        self.promotion_count = 0
        self.promotion_failures: Counter[str] = Counter()
        self.on_applied: list[Callable[[ConfChange], None]] = []
        self.on_changed: list[Callable[[], None]] = []
        peers.rpc.handlers[PROMOTE_RPC.name] = lambda body: Deferred.fromCoroutine(
            self._handle_promote_rpc(body)
        )

    def add(self, peer_urls: Sequence[str], learner: bool) -> tuple[Member, Deferred[None]]:
        """Propose adding a member; return the new member and a Deferred for the outcome."""
        urls = tuple(sorted(peer_urls))
        target_id = member_id(urls, "", self._intake.new_request_id())
        member = Member(target_id, urls, learner)
        if self._is_strict_reconfig_enabled:
            self._raise_if_change_rejected(
                "added", check_add_member(self._cluster.members, self._stably_connected_members(), learner)
            )
        kind = ConfChangeType.ADD_LEARNER_NODE if learner else ConfChangeType.ADD_NODE
        return member, self._propose_conf_change(kind, target_id, member.to_conf_change_context())

    def add_learner(self, learner: Member) -> Deferred[None]:
        """
        Propose adding a learner that joins by itself, whatever the voters' health.

        A learner does not affect the quorum, and it may be the one that restores the cluster's health.
        """
        return self._propose_conf_change(
            ConfChangeType.ADD_LEARNER_NODE, learner.id, encode_self_joined_context(learner)
        )

    def remove(self, target_id: int, is_automatic: bool = False) -> Deferred[None]:
        """Propose removing a member.  If no operator has asked for it, the member may join again."""
        self._reject_zero_or_removed_id(target_id)
        if self._is_strict_reconfig_enabled:
            connected, stable_ids = self._peers.connected(), self._stably_connected_members()
            self._raise_if_change_rejected(
                "removed", check_remove_member(target_id, self._cluster.members, connected, stable_ids)
            )
        context = AUTOMATIC_REMOVAL_CONTEXT if is_automatic else b""
        return self._propose_conf_change(ConfChangeType.REMOVE_NODE, target_id, context)

    def update(self, target_id: int, peer_urls: Sequence[str]) -> Deferred[None]:
        """Propose changing a member's peer URLs."""
        self._reject_zero_or_removed_id(target_id)
        member = Member(target_id, tuple(peer_urls))
        return self._propose_conf_change(
            ConfChangeType.UPDATE_NODE, target_id, member.to_conf_change_context()
        )

    def promote(self, target_id: int, token: str | None = None) -> Deferred[list[Member]]:
        """
        Ask the leader to promote a learner, and return a Deferred of the member list.

        ``token`` is the client's auth token, which a Go etcd leader requires.
        """
        return Deferred.fromCoroutine(self._forward_promotion_to_leader(target_id.to_bytes(8, "big"), token))

    async def _forward_promotion_to_leader(self, body: bytes, token: str | None) -> list[Member]:
        ask = self._peers.rpc.call_leader
        if token and len(token) <= AUTH_TOKEN_LENGTH_MAX:
            try:
                return _decode_members(await ask(PROMOTE_WITH_TOKEN_RPC, body + token.encode()))
            except EtcdError as error:
                if error.code is not Code.UNIMPLEMENTED:
                    raise
        return _decode_members(await ask(PROMOTE_RPC, body))

    async def _handle_promote_rpc(self, body: bytes) -> bytes:
        try:
            target_id = decode_uint64(body)
            await self._check_promotion(self._get_promotable_learner(target_id))
            member = self._get_promotable_learner(target_id)  # the cluster may have changed during the check
        except EtcdError as error:
            self.promotion_failures[error.message] += 1
            raise
        context = member._replace(is_learner=False).to_conf_change_context(is_promote=True)
        await self._propose_conf_change(ConfChangeType.ADD_NODE, target_id, context)
        self.promotion_count += 1
        return _encode_members(self._cluster.members)

    def _get_promotable_learner(self, target_id: int) -> Member:
        """Return the learner with this id, or raise the reason why this member cannot promote it now."""
        status = self._node.raft.status()
        if status.soft_state.role is not Role.LEADER:
            raise NoLeaderError
        member = self._cluster.member(target_id)
        if member is None:
            raise MemberNotFoundError
        if not member.is_learner:
            raise MemberNotLearnerError
        match = status.progress[target_id].match if target_id in status.progress else 0
        _raise_if_error(check_learner_caught_up(match, status.progress[self._local_id].match))
        if self._is_strict_reconfig_enabled:
            _raise_if_error(check_promote_learner(self._cluster.members))
        return member

    def _reject_zero_or_removed_id(self, target_id: int) -> None:
        """Raise `MemberNotFoundError` for an id that can never be valid: 0, or a removed member's."""
        if target_id == NO_MEMBER or self._cluster.is_removed(target_id):
            raise MemberNotFoundError

    def _raise_if_change_rejected(self, change: str, refusal: EtcdError | None) -> None:
        """If a membership change was rejected, log the unavailable voters and raise the error ``refusal``."""
        if refusal is not None:
            stable_ids = self._stably_connected_members()
            missing = [voter for voter in self._cluster.voters if voter.id not in stable_ids]
            self._log.warn(
                "member cannot be {change}: {refusal}; voters that are stopping or have not been connected "
                "for {seconds:g} s: {missing}",
                change=change,
                refusal=refusal.message,
                seconds=PEER_CONNECTED_SECONDS_MIN,
                missing=", ".join(voter.name or f"{voter.id:x}" for voter in missing) or "none",
            )
            raise refusal

    def _stably_connected_members(self) -> set[int]:
        return self._peers.connected(self._clock.seconds() - PEER_CONNECTED_SECONDS_MIN)

    def _propose_conf_change(self, kind: ConfChangeType, target_id: int, context: bytes) -> Deferred[None]:
        if len(context) > CONF_CHANGE_CONTEXT_BYTES_MAX:
            return fail(RequestTooLargeError())
        if len(self._conf_change_waiters) >= PENDING_CONF_CHANGES_MAX:
            return fail(self._peers.rpc.overload_rejections.refuse("membership_changes"))
        change = ConfChange(self._intake.new_request_id(), kind, target_id, context)
        done: Deferred[None] = Deferred()
        self._conf_change_waiters[change.id] = _PendingChange(
            self._clock.seconds() + self._change_timeout_seconds, done
        )
        self._conf_changes.add(change)
        return done.addErrback(self._withdraw_if_cancelled, change.id)

    def _withdraw_if_cancelled(self, failure: Failure, change_id: int) -> Failure:
        if failure.check(CancelledError):
            self._conf_changes.cancel(change_id)
        return failure

    def expire(self, now: float, error_for_deadline: Callable[[float], EtcdError]) -> None:
        """Fail the pending membership changes whose deadline has passed."""
        for change_id, (deadline, done) in list(self._conf_change_waiters.items()):
            if deadline <= now:
                del self._conf_change_waiters[change_id]
                self._conf_changes.withdraw(change_id)
                done.errback(error_for_deadline(deadline))

    def fail_all(self) -> None:
        """Fail all pending membership changes, because this member is stopping."""
        waiting, self._conf_change_waiters = self._conf_change_waiters, {}
        for _, done in waiting.values():
            done.errback(StoppedError())

    # Applying.

    def apply(self, change: ConfChange) -> None:
        """
        Apply a committed membership change to the cluster state and to raft.

        The client gets its response only once raft has advanced and accepts the next change.
        """
        before = self._cluster.member(change.node_id)
        rejection = self._cluster.apply(change)
        self._node.raft.apply_conf_change(change if rejection is None else change._replace(node_id=NO_MEMBER))
        if rejection is None:
            if self._conf_changes.is_leader_catching_up:
                for change_id in self._conf_change_waiters:  # They were checked without this change.
                    self._conf_changes.withdraw(change_id)
            self._log_membership_change(change, before)
            for applied in self.on_applied:
                applied(change)
            for changed in self.on_changed:
                changed()
        waiting = self._conf_change_waiters.pop(change.id, None)
        if waiting is not None:
            done, result = waiting.done, rejection
            self._node.call_after_raft_advance(
                lambda: done.callback(None) if result is None else done.errback(result)
            )

    def _log_membership_change(self, change: ConfChange, before: Member | None) -> None:
        local_id = f"{self._local_id:x}"
        after = self._cluster.member(change.node_id)
        if before is None and after is not None:
            log_event(
                self._log.info,
                "added member",
                local_member_id=local_id,
                added_peer_id=f"{after.id:x}",
                added_peer_peer_urls=list(after.peer_urls),
                added_peer_is_learner=after.is_learner,
            )
        elif before is not None and after is None:
            log_event(
                self._log.info,
                "removed member",
                local_member_id=local_id,
                removed_remote_peer_id=f"{before.id:x}",
                removed_remote_peer_urls=list(before.peer_urls),
                removed_remote_peer_is_learner=before.is_learner,
            )
        elif before is not None and after is not None and before.is_learner and not after.is_learner:
            log_event(
                self._log.info,
                "promote member",
                local_member_id=local_id,
                promoted_member_id=f"{after.id:x}",
            )
        log_event(
            self._log.info,
            "applied a configuration change through raft",
            local_member_id=local_id,
            raft_conf_change=_CHANGE_TYPE_NAMES[change.type],
            raft_conf_change_node_id=f"{change.node_id:x}",
        )


def _raise_if_error(error: EtcdError | None) -> None:
    if error is not None:
        raise error


def _encode_members(members: Sequence[Member]) -> bytes:
    return b"[" + b",".join(member.to_json() for member in members) + b"]"


def _decode_members(data: bytes) -> list[Member]:
    try:
        return [Member.from_json_fields(fields) for fields in json.loads(data)]
    except (ValueError, TypeError, RecursionError) as error:
        raise BadAnswerError from error
