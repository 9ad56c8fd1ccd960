"""Peer RPCs: requests to another member, or to whichever member leads, and their handlers."""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from twistedetcd.errors import (
    BadAnswerError,
    EtcdError,
    LeaderChangedError,
    NoLeaderError,
    NotPrimaryError,
    StoppedError,
    TimeoutError,
    UnsupportedError,
)
from twistedetcd.interfaces import (
    IPeerTransport,
)
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.types import (
    NO_MEMBER,
)
from twistedetcd.server.refusals import OverloadRejections
from twistedetcd.util.peer_timeouts import DEFAULT_ELECTION_SECONDS, scale_timeout
from twistedetcd.util.tracebacks import drop_traceback

LEADER_RPCS_IN_FLIGHT_MAX = 1000  # concurrent peer RPCs to the leader
RPC_TIMEOUT_SECONDS = 1.0  # timeout per attempt, before retrying with the current leader
RPC_RETRY_SECONDS = 0.05
_RETRYABLE_ERRORS = {
    error.message
    for error in (NoLeaderError, NotPrimaryError, LeaderChangedError, StoppedError, TimeoutError)
}

RPCHandler = Callable[[bytes], Deferred[bytes]]
"""Handles a peer RPC; rejects it by raising or failing with `EtcdError`."""


class RPCDispatcher:
    """
    Sends peer RPCs, and passes the received ones to their handlers.

    Args:
        raft: Knows this member's ID and the leader's.
        request_timeout_seconds: How long `call_leader` keeps trying.
        election_seconds: The election timeout.

    Attributes:
        handlers: The peer RPC handlers, by kind.
        leader_attempt_seconds: The timeout of one RPC to the leader, which may first have to ask a quorum.
    """

    def __init__(
        self,
        clock: IReactorTime,
        transport: IPeerTransport,
        raft: RawNode,
        request_timeout_seconds: float,
        overload_rejections: OverloadRejections,
        election_seconds: float = DEFAULT_ELECTION_SECONDS,
    ) -> None:
        self._clock = clock
        self._transport = IPeerTransport(transport)
        self._raft = raft
        self._request_timeout_seconds = request_timeout_seconds
        self.leader_attempt_seconds = scale_timeout(RPC_TIMEOUT_SECONDS, election_seconds)
        self.overload_rejections = overload_rejections
        self.handlers: dict[str, RPCHandler] = {}
        self._leader_rpcs_in_flight = 0
        self._is_stopped = False

    def stop(self) -> None:
        """Reject further RPCs from peers, and stop retrying those to the leader."""
        self._is_stopped = True

    def answer(self, kind: str, body: bytes) -> Deferred[bytes]:
        """Dispatch a peer RPC to its handler and return a Deferred of the response body."""
        if self._is_stopped:
            return fail(StoppedError())
        handler = self.handlers.get(kind)
        if handler is None:
            return fail(UnsupportedError(f"this member does not support the peer RPC {kind!r}"))
        try:
            return handler(body)
        except EtcdError as error:
            return fail(error)

    def ask(self, member: int, kind: str, body: bytes, timeout_seconds: float) -> Deferred[bytes]:
        """Send a peer RPC to a member, handling it locally if that is this member."""
        if member == self._raft.id:
            return self.answer(kind, body)
        response: Deferred[bytes] = self._transport.ask(member, kind, body, timeout_seconds)
        return response

    def call_leader(
        self, kind: str, body: bytes, at_most_once: bool = False, began_at: float | None = None
    ) -> Deferred[bytes]:
        """
        Send a peer RPC to the leader, retrying while the leader is unknown, deposed or unreachable.

        ``at_most_once`` prevents a retry after a timeout, when the RPC may already have taken effect.
        ``began_at`` is when the request timeout began, if that was before this call.

        Raises:
            EtcdError: The leader's error; `NoLeaderError` or `TimeoutError` if no leader was reached.
            TooManyRequestsError: Too many RPCs are in flight.
        """
        if self._leader_rpcs_in_flight >= LEADER_RPCS_IN_FLIGHT_MAX:
            return fail(self.overload_rejections.refuse("leader_queries"))
        self._leader_rpcs_in_flight += 1
        deadline = (self._clock.seconds() if began_at is None else began_at) + self._request_timeout_seconds
        return Deferred.fromCoroutine(
            self._call_leader_with_retries(kind, body, deadline, at_most_once)
        ).addBoth(self._on_leader_rpc_finished)

    def _on_leader_rpc_finished(self, result: bytes | Failure) -> bytes | Failure:
        self._leader_rpcs_in_flight -= 1
        return result

    async def _call_leader_with_retries(
        self, kind: str, body: bytes, deadline: float, at_most_once: bool
    ) -> bytes:
        last_error: EtcdError = NoLeaderError()
        while (left := deadline - self._clock.seconds()) > 0 and not self._is_stopped:
            leader = self._raft.lead
            if leader == NO_MEMBER:
                last_error = NoLeaderError()
            else:
                try:
                    return await self.ask(
                        leader, kind, body, left if at_most_once else min(left, self.leader_attempt_seconds)
                    )
                except EtcdError as error:
                    if error.message not in _RETRYABLE_ERRORS or (
                        at_most_once and error.message == TimeoutError.message
                    ):
                        raise
                    drop_traceback(error)
                    last_error = error
            await deferLater(self._clock, min(RPC_RETRY_SECONDS, left))
        raise StoppedError if self._is_stopped else last_error


def decode_uint64(data: bytes) -> int:
    """Decode an eight-byte unsigned integer from a peer RPC; raise `BadAnswerError` for other lengths."""
    if len(data) != 8:
        raise BadAnswerError
    return int.from_bytes(data, "big")
