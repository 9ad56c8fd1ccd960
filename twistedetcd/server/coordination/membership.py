"""
Changes of membership: checked, proposed, carried out on every member, and reported to the client.

A change that would cost the quorum is refused before it is in any log (``--strict-reconfig-check``); one that
does not fit the membership is refused when it is applied, on all members alike.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Sequence

from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedetcd.cluster.members import Cluster, Member, member_id
from twistedetcd.cluster.reconfig import (
    STEADY_SECONDS,
    refuse_adding,
    refuse_lagging,
    refuse_promoting,
    refuse_removing,
)
from twistedetcd.errors import (
    BadAnswerError,
    EtcdError,
    MemberNotFoundError,
    MemberNotLearnerError,
    NoLeaderError,
    RequestTooLargeError,
    StoppedError,
    TooManyRequestsError,
)
from twistedetcd.raft.types import NOBODY, ConfChange, ConfChangeType, Role
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.server.coordination.peers import Peers, read_number
from twistedetcd.util.log_events import log_event

CHANGES_MAX = 100  # of membership that wait to be carried out
CONTEXT_BYTES_MAX = 64 * 1024  # of what describes a member: its peer URLs, nearly all of it
PROMOTE = "promote"
"""Asks the leader to promote a learner: its id in eight bytes; answered with all members, in JSON."""


_NAMES: dict[int, str] = {
    ConfChangeType.ADD_NODE: "ConfChangeAddNode",
    ConfChangeType.REMOVE_NODE: "ConfChangeRemoveNode",
    ConfChangeType.UPDATE_NODE: "ConfChangeUpdateNode",
    ConfChangeType.ADD_LEARNER_NODE: "ConfChangeAddLearnerNode",
}
"""What etcd calls the changes in its log."""


class Membership:
    """
    Changes the members of the cluster.

    Args:
        clock: For deadlines.
        cluster: The members.
        node: The raft node.
        peers: The connections to the other members.
        strict: ``--strict-reconfig-check``.
        timeout_seconds: How long a change may take.
        changed: Called when a change was carried out here.

    Attributes:
        promoted: How many learners were made voters while this member led.
        not_promoted: How many were not, by the reason.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        cluster: Cluster,
        node: RaftNode,
        peers: Peers,
        strict: bool,
        timeout_seconds: float,
        changed: Callable[[], None],
    ) -> None:
        self._clock = clock
        self._cluster = cluster
        self._id = node.raft.id
        self._peers = peers
        self._new_id = node.intake.new_id
        self._wake = node.intake.wake
        self._strict = strict
        self._timeout_seconds = timeout_seconds
        self._changed = changed
        self._node = node
        self._waiting: dict[int, tuple[float, Deferred[None]]] = {}
        self.promoted = 0
        self.not_promoted: Counter[str] = Counter()
        peers.answers[PROMOTE] = self._answer_promote

    # Called for clients.  Each returns a Deferred that fires once the change is in force here.

    def add(self, peer_urls: Sequence[str], learner: bool) -> tuple[Member, Deferred[None]]:
        """
        Add a member.

        Returns:
            The member, and a Deferred.

        Raises:
            EtcdError: The change is refused, now or when it is applied.
        """
        urls = tuple(sorted(peer_urls))
        number = member_id(urls, "", self._new_id())
        member = Member(number, urls, learner)
        if self._strict:
            self._check("added", refuse_adding(self._cluster.members, self._steady(), learner))
        kind = ConfChangeType.ADD_LEARNER_NODE if learner else ConfChangeType.ADD_NODE
        return member, self._propose(kind, number, member.to_context())

    def remove(self, number: int) -> Deferred[None]:
        """
        Remove a member.

        Raises:
            EtcdError: It is refused, now or when it is applied.
        """
        self._check_there(number)
        if self._strict:
            connected, steady = self._peers.connected(), self._steady()
            self._check("removed", refuse_removing(number, self._cluster.members, connected, steady))
        return self._propose(ConfChangeType.REMOVE_NODE, number, b"")

    def update(self, number: int, peer_urls: Sequence[str]) -> Deferred[None]:
        """
        Give a member other peer URLs.

        Raises:
            EtcdError: It is refused when it is applied.
        """
        self._check_there(number)
        member = Member(number, tuple(peer_urls))
        return self._propose(ConfChangeType.UPDATE_NODE, number, member.to_context())

    def promote(self, number: int) -> Deferred[list[Member]]:
        """
        Make a learner a voter; the leader knows whether it is ready.

        Returns:
            Fires with all members.

        Raises:
            EtcdError: It is refused, now or when it is applied.
        """
        return self._peers.ask_leader(PROMOTE, number.to_bytes(8, "big"), ask_once=True).addCallback(_members)

    def _answer_promote(self, body: bytes) -> Deferred[bytes]:
        try:
            return self._promote(body)
        except EtcdError as error:
            self.not_promoted[error.message] += 1
            raise

    def _promote(self, body: bytes) -> Deferred[bytes]:
        number = read_number(body)
        status = self._node.raft.status()
        if status.soft_state.role is not Role.LEADER:
            raise NoLeaderError
        member = self._cluster.member(number)
        if member is None:
            raise MemberNotFoundError
        if not member.is_learner:
            raise MemberNotLearnerError
        match = status.progress[number].match if number in status.progress else 0
        _raise(refuse_lagging(match, status.progress[self._id].match))
        if self._strict:
            _raise(refuse_promoting(self._cluster.members))
        context = member._replace(is_learner=False).to_context(is_promote=True)
        promoted = self._propose(ConfChangeType.ADD_NODE, number, context)
        return promoted.addCallback(self._answer_promoted)

    def _answer_promoted(self, _: None) -> bytes:
        self.promoted += 1
        return _encoded(self._cluster.members)

    def _check_there(self, number: int) -> None:
        """
        Raises:
            MemberNotFoundError: The id is 0, or that of a removed member: there will never be such a member.
        """
        if number == NOBODY or self._cluster.is_removed(number):
            raise MemberNotFoundError

    def _check(self, change: str, refusal: EtcdError | None) -> None:
        """Raise a refusal, once the log has said which members are missing for a quorum."""
        if refusal is not None:
            steady = self._steady()
            missing = [voter for voter in self._cluster.voters if voter.id not in steady]
            self._log.warn(
                "no member is {change} now: {refusal}; voters that stop, or were not connected all the time "
                "for {seconds:g} s: {missing}",
                change=change,
                refusal=refusal.message,
                seconds=STEADY_SECONDS,
                missing=", ".join(voter.name or f"{voter.id:x}" for voter in missing) or "none",
            )
            raise refusal

    def _steady(self) -> set[int]:
        return self._peers.connected(self._clock.seconds() - STEADY_SECONDS)

    def _propose(self, kind: ConfChangeType, number: int, context: bytes) -> Deferred[None]:
        if len(context) > CONTEXT_BYTES_MAX:
            return fail(RequestTooLargeError())
        if len(self._waiting) >= CHANGES_MAX:
            return fail(TooManyRequestsError())
        change = ConfChange(self._new_id(), kind, number, context)
        done: Deferred[None] = Deferred()
        self._waiting[change.id] = self._clock.seconds() + self._timeout_seconds, done
        self._node.intake.proposals.add_change(change)
        self._wake()
        return done

    def expire(self, now: float, error_of: Callable[[float], EtcdError]) -> None:
        """Fail the changes whose deadline has passed."""
        for number, (deadline, done) in list(self._waiting.items()):
            if deadline <= now:
                del self._waiting[number]
                done.errback(error_of(deadline))

    def fail_all(self) -> None:
        """Fail all changes, since the member stops."""
        waiting, self._waiting = self._waiting, {}
        for _, done in waiting.values():
            done.errback(StoppedError())

    # Applying.

    def apply(self, change: ConfChange) -> None:
        """
        Carry out a committed change, here and in raft, and report it to the client that asked for it.

        The client is told only once raft has advanced past this change, and takes the next one.
        """
        before = self._cluster.member(change.node_id)
        refused = self._cluster.apply(change)
        self._node.raft.apply_conf_change(change if refused is None else change._replace(node_id=NOBODY))
        if refused is None:
            self._tell(change, before)
            self._changed()
        waiting = self._waiting.pop(change.id, None)
        if waiting is not None:
            done, result = waiting[1], refused
            self._node.when_advanced(lambda: done.callback(None) if result is None else done.errback(result))

    def _tell(self, change: ConfChange, before: Member | None) -> None:
        """Log a change that was carried out."""
        ourselves = f"{self._id:x}"
        after = self._cluster.member(change.node_id)
        if before is None and after is not None:
            log_event(
                self._log.info,
                "added member",
                local_member_id=ourselves,
                added_peer_id=f"{after.id:x}",
                added_peer_peer_urls=list(after.peer_urls),
                added_peer_is_learner=after.is_learner,
            )
        elif before is not None and after is None:
            log_event(
                self._log.info,
                "removed member",
                local_member_id=ourselves,
                removed_remote_peer_id=f"{before.id:x}",
                removed_remote_peer_urls=list(before.peer_urls),
                removed_remote_peer_is_learner=before.is_learner,
            )
        elif before is not None and after is not None and before.is_learner and not after.is_learner:
            log_event(
                self._log.info,
                "promote member",
                local_member_id=ourselves,
                promoted_member_id=f"{after.id:x}",
            )
        log_event(
            self._log.info,
            "applied a configuration change through raft",
            local_member_id=ourselves,
            raft_conf_change=_NAMES[change.type],
            raft_conf_change_node_id=f"{change.node_id:x}",
        )


def _raise(error: EtcdError | None) -> None:
    if error is not None:
        raise error


def _encoded(members: Sequence[Member]) -> bytes:
    return b"[" + b",".join(member.to_json() for member in members) + b"]"


def _members(data: bytes) -> list[Member]:
    try:
        return [Member.from_fields(fields) for fields in json.loads(data)]
    except (ValueError, TypeError, RecursionError) as error:
        raise BadAnswerError from error
