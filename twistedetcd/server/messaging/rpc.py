"""Peer RPCs: requests to another member, or to whichever member leads, and their handlers."""

from collections.abc import Callable
from math import inf

from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.errors import (
    BadAnswerError,
    EtcdError,
    NoLeaderError,
    StoppedError,
    UnsupportedError,
)
from twistedetcd.interfaces import (
    IPeerTransport,
)
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.types import (
    NO_MEMBER,
)
from twistedetcd.server.messaging.peer_rpcs import PeerRPCKind
from twistedetcd.server.requests.refusals import OverloadRejections
from twistedetcd.util.peer_timeouts import DEFAULT_ELECTION_SECONDS
from twistedetcd.util.tracebacks import drop_traceback
from twistedetcd.util.waiters import OneShotSignal

LEADER_RPCS_IN_FLIGHT_MAX = 1000  # concurrent peer RPCs to the leader
RPC_RETRY_SECONDS = 0.05

RPCHandler = Callable[[bytes], Deferred[bytes]]
"""Handles a peer RPC; rejects it by raising or failing with `EtcdError`."""
RPCHandlerWithSender = Callable[[bytes, int], Deferred[bytes]]
"""An `RPCHandler` that also gets the ``sender`` of `RPCDispatcher.answer`."""


class RPCDispatcher:
    """
    Sends peer RPCs, and passes the received ones to their handlers.

    Args:
        raft: Knows this member's ID and the leader's.
        request_timeout_seconds: How long `call_leader` keeps trying.
        election_seconds: The election timeout.

    Attributes:
        handlers: The peer RPC handlers, by the name of their kind.
        handlers_with_sender: The same, for those that need to know the sender.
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
        self._election_seconds = election_seconds
        self.overload_rejections = overload_rejections
        self.handlers: dict[str, RPCHandler] = {}
        self.handlers_with_sender: dict[str, RPCHandlerWithSender] = {}
        self._leader_rpcs_in_flight = 0
        self._stopped = OneShotSignal()

    def stop(self) -> None:
        """Reject further RPCs from and to peers, and stop retrying those to the leader."""
        self._stopped.fire()

    def answer(self, kind: str, body: bytes, sender: int = NO_MEMBER) -> Deferred[bytes]:
        """
        Dispatch a peer RPC to its handler and return a Deferred of the response body.

        Args:
            kind: The name of the RPC.
            body: The encoded request.
            sender: The peer that made it, if that peer may count toward a quorum; otherwise ``NO_MEMBER``.
        """
        if self._stopped.has_fired:
            return fail(StoppedError())
        try:
            if kind in self.handlers_with_sender:
                return self.handlers_with_sender[kind](body, sender)
            if kind in self.handlers:
                return self.handlers[kind](body)
        except EtcdError as error:
            return fail(error)
        return fail(UnsupportedError(f"this member does not support the peer RPC {kind!r}"))

    def timeout_seconds(self, kind: PeerRPCKind, wait_seconds: float = inf) -> float:
        """
        Return how long one attempt may take.

        ``wait_seconds`` is how long a client can wait. It never shortens the timeout below its default.
        """
        return min(
            kind.timeout.seconds(self._election_seconds), max(wait_seconds, kind.timeout.default_seconds)
        )

    def ask(self, member: int, kind: PeerRPCKind, body: bytes, seconds_max: float = inf) -> Deferred[bytes]:
        """Make one attempt at a peer RPC, locally if it is for this member. ``seconds_max`` shortens it."""
        if self._stopped.has_fired:
            return fail(StoppedError())
        if member == self._raft.id:
            return self.answer(kind.name, body)
        timeout_seconds = min(seconds_max, self.timeout_seconds(kind))
        response: Deferred[bytes] = self._transport.ask(member, kind.name, body, timeout_seconds)
        return response

    def call_leader(self, kind: PeerRPCKind, body: bytes, began_at: float | None = None) -> Deferred[bytes]:
        """
        Send a peer RPC to the leader, waiting while none is known, and repeating it as its kind allows.

        ``began_at`` is when the request timeout began, if that was before this call.

        Raises:
            EtcdError: The leader's error; `NoLeaderError` or ``TimeoutError`` if no leader was reached.
            TooManyRequestsError: Too many RPCs are in flight.
        """
        if self._leader_rpcs_in_flight >= LEADER_RPCS_IN_FLIGHT_MAX:
            return fail(self.overload_rejections.refuse("leader_queries"))
        self._leader_rpcs_in_flight += 1
        deadline = (self._clock.seconds() if began_at is None else began_at) + self._request_timeout_seconds
        calling = Deferred.fromCoroutine(self._call_leader_with_retries(kind, body, deadline))
        return calling.addBoth(self._on_leader_rpc_finished)

    def _on_leader_rpc_finished(self, result: bytes | Failure) -> bytes | Failure:
        self._leader_rpcs_in_flight -= 1
        return result

    async def _call_leader_with_retries(self, kind: PeerRPCKind, body: bytes, deadline: float) -> bytes:
        last_error: EtcdError = NoLeaderError()
        while (left := deadline - self._clock.seconds()) > 0 and not self._stopped.has_fired:
            leader = self._raft.lead
            if leader == NO_MEMBER:
                last_error = NoLeaderError()
            else:
                try:
                    return await self.ask(leader, kind, body, left)
                except EtcdError as error:
                    if not kind.repeat.allows(error):
                        raise
                    drop_traceback(error)
                    last_error = error
            # A stop ends the pause, so that no timer outlives the member.
            await self._stopped.wait().addTimeout(min(RPC_RETRY_SECONDS, left), self._clock, lambda *_: None)
        raise StoppedError if self._stopped.has_fired else last_error


def decode_uint64(data: bytes) -> int:
    """Decode an eight-byte unsigned integer from a peer RPC; raise `BadAnswerError` for other lengths."""
    if len(data) != 8:
        raise BadAnswerError
    return int.from_bytes(data, "big")
