"""Hands over leadership: because a client asks for it, or because the leader stops."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from twistedetcd.cluster.members import Cluster
from twistedetcd.errors import BadLeaderTransfereeError, NotLeaderError, TransferTooSlowError
from twistedetcd.server.consensus.raftnode import RaftNode

AGAIN_SECONDS = 0.1
"""A leader that stops looks this often whether the member that it hands over to is still there."""
LINGER_SECONDS = 0.2
"""
So long it still passes on requests after that.  Others send it theirs until they hear of the next leader, and
clients would wait for the lost ones until their time is up.
"""
_NOBODY = -1


class LeadershipTransfer:
    """
    Hands over one member's leadership.

    Args:
        clock: For the time limit.
        cluster: The members.
        ourselves: This member's id.
        active_since: Since when a member has been connected; ``None`` if it is not now.
        wake: Makes sure that what was asked of raft is done before this reactor turn ends.
    """

    def __init__(
        self,
        clock: IReactorTime,
        cluster: Cluster,
        ourselves: int,
        active_since: Callable[[int], float | None],
        wake: Callable[[], None],
    ) -> None:
        self._clock = clock
        self._cluster = cluster
        self._id = ourselves
        self._active_since = active_since
        self._wake = wake
        self._stopped = False
        self._waiting: list[tuple[int, Deferred[None], IDelayedCall]] = []

    def move(self, node: RaftNode, to: int, timeout_seconds: float) -> Deferred[None]:
        """
        Hand over to a member.

        Returns:
            Fires once this member knows that the other one leads.

        Raises:
            NotLeaderError: This member does not lead.
            BadLeaderTransfereeError: There is no such voter.
            TransferTooSlowError: The other member did not lead in time.
        """
        if not node.is_leader:
            return fail(NotLeaderError())
        member = self._cluster.member(to)
        if member is None or member.is_learner:
            return fail(BadLeaderTransfereeError())
        if to == self._id:
            return succeed(None)
        moved = self._wait_for(to, timeout_seconds)
        node.transfer_leader(to)
        self._wake()
        return moved

    def _wait_for(self, to: int, timeout_seconds: float) -> Deferred[None]:
        done: Deferred[None] = Deferred()
        timer = self._clock.callLater(timeout_seconds, self._too_slow, done)
        self._waiting.append((to, done, timer))
        return done

    def transfer_before_stop(self, node: RaftNode, timeout_seconds: float) -> Deferred[None]:
        """
        Hand over to the voter that has been connected for longest, if there is one and this member leads.

        If that one disconnects meanwhile, as when all are stopped one after the other, the next one is asked.

        Returns:
            Fires `LINGER_SECONDS` after another one leads, or when the time is up or no voter is connected.
        """
        return Deferred.fromCoroutine(self._hand_over(node, self._clock.seconds() + timeout_seconds))

    async def _hand_over(self, node: RaftNode, until: float) -> None:
        led = node.is_leader
        while node.is_leader and not self._stopped and (left := until - self._clock.seconds()) > 0:
            connected = [
                (since, voter.id)
                for voter in self._cluster.voters
                if voter.id != self._id and (since := self._active_since(voter.id)) is not None
            ]
            if not connected:
                return
            with suppress(TransferTooSlowError):
                await self.move(node, min(connected)[1], min(left, AGAIN_SECONDS))
        if led and not node.is_leader and not self._stopped:
            with suppress(TransferTooSlowError):
                await self._wait_for(_NOBODY, LINGER_SECONDS)

    def lead_changed(self, lead: int) -> None:
        """Finish the transfers to a member that leads now."""
        for waiting in [waiting for waiting in self._waiting if waiting[0] == lead]:
            self._waiting.remove(waiting)
            waiting[2].cancel()
            waiting[1].callback(None)

    def _too_slow(self, done: Deferred[None]) -> None:
        self._waiting = [waiting for waiting in self._waiting if waiting[1] is not done]
        done.errback(TransferTooSlowError())

    def stop(self) -> None:
        """Fail the transfers under way, since the member stops."""
        self._stopped = True
        waiting, self._waiting = self._waiting, []
        for _, done, timer in waiting:
            timer.cancel()
            done.errback(TransferTooSlowError())
